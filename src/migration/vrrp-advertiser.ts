/**
 * Takes part in keepalived's VRRP election by advertising the highest priority. Every keepalived
 * that hears this stays or becomes a backup, and releases the VIP.
 */

import type { Clock, Millis, Timer } from '../base/clock.ts';
import { ipFamily } from '../base/ip.ts';
import type { ElectionSocket } from '../linux/sockets/election-socket.ts';
import type { VrrpInstance } from './keepalived.ts';
import { encodeAdvertisement, vrrpGroup } from './vrrp.ts';

/** The instance settings needed to advertise, including its password. */
export type Election = Pick<
  VrrpInstance,
  'interface' | 'version' | 'routerId' | 'advertMs' | 'password' | 'source' | 'peers'
> & { readonly addresses: readonly string[]; readonly group?: string | undefined };

export type OpenElectionSocket = (election: Election) => ElectionSocket;

/** The highest priority, which normally configured routers do not use. */
const HIGHEST = 255;
/**
 * When the VRRP master resigns, a backup keepalived takes over in as little as 1% of the
 * advertisement interval, unless it hears another master first. So while the old master may resign,
 * Holdfast advertises at this much shorter interval.
 */
export const FAST_ADVERT_MS: Millis = 10;

export function electionsOf(instances: readonly VrrpInstance[]): readonly Election[] {
  return instances
    .filter(({ isSealed, addresses }) => !isSealed && addresses.length > 0)
    .map(({ interface: link, version, routerId, advertMs, password, source, peers, ...rest }) => ({
      interface: link,
      version,
      routerId,
      advertMs,
      password,
      source,
      peers,
      ...(rest.group !== undefined && { group: rest.group }),
      addresses: rest.addresses.map(({ address }) => address),
    }));
}

export class VrrpAdvertiser {
  readonly #clock: Clock;
  readonly #sockets: (readonly [Election, ElectionSocket])[] = [];
  #timer: Timer | null = null;
  #everyMs: Millis = FAST_ADVERT_MS;
  #isStopped = false;
  #problem: string | null = null;

  constructor(clock: Clock, elections: readonly Election[], open: OpenElectionSocket) {
    this.#clock = clock;
    try {
      for (const election of elections) this.#sockets.push([election, open(election)]);
    } catch (error) {
      this.close();
      throw error;
    }
  }

  /** Why the last message could not be sent, or null. */
  get problem(): string | null {
    return this.#problem;
  }

  /**
   * Starts advertising every `everyMs`. With null, it uses the interval that keepalived is
   * configured with, but at most a second.
   */
  speak(everyMs: Millis | null): void {
    const usual = Math.min(...this.#sockets.map(([{ advertMs }]) => advertMs), 1_000);
    this.#everyMs = everyMs ?? usual;
    this.#timer?.cancel();
    this.#round();
  }

  /** Stops advertising. The keepaliveds notice when their wait for an advertisement times out. */
  close(): void {
    if (this.#isStopped) return;
    this.#isStopped = true;
    this.#timer?.cancel();
    for (const [, socket] of this.#sockets) socket.close();
  }

  #round(): void {
    if (this.#isStopped || this.#sockets.length === 0) return;
    this.#problem = null;
    for (const [election, socket] of this.#sockets) {
      const family = ipFamily(election.addresses[0] ?? '') ?? 4;
      const { peers, group = vrrpGroup[family] } = election;
      const targets = peers.length > 0 ? peers : [group];
      for (const to of targets) {
        const message = encodeAdvertisement({ ...election, priority: HIGHEST }, socket.source, to);
        const problem = socket.send(to, message);
        this.#problem ??= problem;
      }
    }
    this.#timer = this.#clock.after(this.#everyMs, () => this.#round());
  }
}
