/**
 * Tracks *unmanaged* VIPs: those that another program, or an operator, has configured on this host.
 *
 * Suppose that a netplan file on n2 still lists the VIP, while n1 is the holder. Only the closed
 * fence on n2 keeps n2 from answering too. So `status` warns, and the fence on n2 stays in place
 * even when its agent stops.
 *
 * If n2 becomes the holder and later releases the VIP, the release deletes netplan's copy as well.
 * But netplan will add the address again, so the VIP counts as unmanaged for as long as a network
 * configuration file names it.
 */
import type { Alarm } from '../../base/alarm.ts';
import type { Link, VipPlacement } from '../ports.ts';
import { type UnmanagedVip, unmanagedOf, unmanagedRemedy } from '../unmanaged.ts';

export interface UnmanagedDeps {
  /** The network configuration files that name an address. */
  readonly filesNaming: (address: string) => readonly string[];
  /**
   * Writes the list of unmanaged VIPs to disk. The cleanup that runs after the agent's exit then
   * knows that it must leave the fence in place.
   */
  readonly note: (unmanaged: readonly UnmanagedVip[]) => void;
}

export class UnmanagedVips {
  readonly #deps: UnmanagedDeps;
  /** The unmanaged VIPs that are on an interface now. Each {@link update} replaces the list. */
  #present: readonly UnmanagedVip[] = [];
  /**
   * Unmanaged VIPs that Holdfast has deleted or taken over, but that a configuration file may bring
   * back. An entry ends when the address is back, when no file names it, or when it is no VIP.
   */
  #removed: readonly UnmanagedVip[] = [];
  /** The list as last written to disk, as JSON, so that only a change is written. */
  #stored: string | null = null;

  constructor(deps: UnmanagedDeps) {
    this.#deps = deps;
  }

  /** @param ours the addresses that Holdfast itself has added */
  update(vips: readonly string[], links: readonly Link[], ours: readonly VipPlacement[]): void {
    const before = this.#present;
    this.#present = unmanagedOf(vips, links, ours);
    // Suppose that another program has added a VIP with the prefix length that Holdfast uses too.
    // When this host claims that VIP, the address becomes Holdfast's own, and no longer looks
    // unmanaged. It is still tracked, because a network configuration file can bring it back after
    // a release.
    const adopted = before.filter(
      (unmanaged) =>
        ours.some(({ address }) => address === unmanaged.address) &&
        !this.#present.some(({ address }) => address === unmanaged.address),
    );
    this.#removed = [...this.#removed, ...adopted].filter(({ address }) => vips.includes(address));
    this.settle();
  }

  /**
   * Call when this host has released a VIP, which also deletes unmanaged copies of the address. The
   * next holder is waiting at that moment, so reading and writing files is left to {@link settle}.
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

  /** Forgets deleted addresses that no file will bring back, and writes the list if it changed. */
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
