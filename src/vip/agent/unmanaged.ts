/**
 * Tracks VIPs that were configured on this host outside Holdfast, including those that a release
 * removed but a configuration file will restore. While there are any, the fence outlives the agent,
 * because nothing else would block them.
 */
import type { Alarm } from '../../base/alarm.ts';
import type { Link, VipPlacement } from '../ports.ts';
import { type UnmanagedVip, unmanagedOf, unmanagedRemedy } from '../unmanaged.ts';

export interface UnmanagedDeps {
  /** The network configuration files that name an address. */
  readonly filesNaming: (address: string) => readonly string[];
  /** Stores the list for the cleanup after this process. */
  readonly note: (unmanaged: readonly UnmanagedVip[]) => void;
}

export class UnmanagedVips {
  readonly #deps: UnmanagedDeps;
  #present: readonly UnmanagedVip[] = [];
  /** Removed by a release, but restored when their configuration file is next read. */
  #removed: readonly UnmanagedVip[] = [];
  #stored: string | null = null;

  constructor(deps: UnmanagedDeps) {
    this.#deps = deps;
  }

  update(vips: readonly string[], links: readonly Link[], ours: readonly VipPlacement[]): void {
    const before = this.#present;
    this.#present = unmanagedOf(vips, links, ours);
    // A claim adopts an address with the same prefix length, and the release removes it.
    const adopted = before.filter(
      (unmanaged) =>
        ours.some(({ address }) => address === unmanaged.address) &&
        !this.#present.some(({ address }) => address === unmanaged.address),
    );
    this.#removed = [...this.#removed, ...adopted].filter(({ address }) => vips.includes(address));
    this.settle();
  }

  /**
   * Releasing a VIP has also removed unmanaged copies of it. A successor is waiting, so this does
   * no I/O.
   */
  released(address: string): void {
    const [gone, left] = [true, false].map((isIt) =>
      this.#present.filter((unmanaged) => (unmanaged.address === address) === isIt),
    ) as [UnmanagedVip[], UnmanagedVip[]];
    if (gone.length === 0) return;
    this.#removed = [
      ...this.#removed.filter((unmanaged) => unmanaged.address !== address),
      ...gone,
    ];
    this.#present = left;
  }

  /** Forgets addresses that will not come back, and updates the stored list. */
  settle(): void {
    const isBack = (address: string): boolean =>
      this.#present.some((unmanaged) => unmanaged.address === address);
    this.#removed = this.#removed.filter(
      ({ address }) => !isBack(address) && this.#deps.filesNaming(address).length > 0,
    );
    const unmanaged = [...this.#present, ...this.#removed];
    const text = JSON.stringify(unmanaged);
    if (text === this.#stored) return;
    this.#stored = text;
    this.#deps.note(unmanaged);
  }

  /** Whether this host would, or may soon, answer for a VIP without a fence. */
  any(): boolean {
    return this.#present.length + this.#removed.length > 0;
  }

  /** Warnings for `status`. */
  alarms(): readonly Alarm<'vip-unmanaged' | 'vip-in-network-file'>[] {
    if (!this.any()) return [];
    this.settle();
    const { filesNaming } = this.#deps;
    return [
      ...this.#present.map((unmanaged) => {
        const { address, prefixLength, interface: link } = unmanaged;
        const here = `${address}/${prefixLength} is configured on ${link} outside Holdfast`;
        const remedy = unmanagedRemedy(unmanaged, filesNaming(address));
        const message = `${here}: clients on this host may not reach the holder`;
        return {
          code: 'vip-unmanaged',
          subject: `${address} on ${link}`,
          message,
          remedy,
        } as const;
      }),
      ...this.#removed.map(({ address, interface: link }) => {
        const files = filesNaming(address).join(' and ');
        const effect = 'in conflict with the holder';
        const message = `${files} will add ${address} to ${link} again, ${effect}`;
        return { code: 'vip-in-network-file', subject: address, message } as const;
      }),
    ];
  }
}
