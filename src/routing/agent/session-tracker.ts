/** Keeps the state of each BGP session across restarts of the BGP process, and logs its changes. */
import type { Clock } from '../../base/clock.ts';
import type { Logger } from '../../base/log.ts';
import type { BgpDownReason, BgpPeer, BgpSessionStatus } from '../bgp/ports.ts';
import { connecting, type SessionReport } from '../bgp/protocol.ts';

interface Entry {
  status: BgpSessionStatus;
  /** Each reason is logged once per outage, however often the connection is retried. */
  readonly logged: Set<BgpDownReason>;
}

export class SessionTracker {
  readonly #clock: Clock;
  readonly #log: Logger;
  #entries = new Map<string, Entry>();

  constructor(clock: Clock, log: Logger) {
    this.#clock = clock;
    this.#log = log;
  }

  list(): readonly BgpSessionStatus[] {
    return [...this.#entries.values()].map(({ status }) => status);
  }

  setPeers(peers: readonly BgpPeer[]): void {
    const entries = peers.map(({ address, localAsn, peerAsn, bfd }): [string, Entry] => {
      const known = this.#entries.get(address)?.status ?? {
        peer: address,
        state: 'down',
        sinceWallMs: this.#clock.wallNow(),
        ...connecting,
        families: [],
        bfd: bfd ? 'down' : 'off',
        prefixes: 0,
        drops: 0,
      };
      return [address, { status: { ...known, localAsn, peerAsn }, logged: new Set() }];
    });
    this.#entries = new Map(entries);
  }

  /** Returns whether anything but the number of prefixes has changed. */
  update(reports: readonly SessionReport[]): boolean {
    return reports.map((report) => this.#updateOne(report)).includes(true);
  }

  failAll(detail: string): void {
    for (const { peer, bfd } of this.list()) {
      const down = { peer, reason: 'local-error', detail, families: [], prefixes: 0 } as const;
      this.#updateOne({ ...down, bfd: bfd === 'off' ? 'off' : 'down' });
    }
  }

  #updateOne(report: SessionReport): boolean {
    const { peer, reason, detail, bfd, families } = report;
    const entry = this.#entries.get(peer);
    if (entry === undefined) return false;
    const { gracefulRestart: _, ...before } = entry.status;
    const { logged } = entry;
    const state = reason === null ? 'established' : 'down';
    const isNewState = state !== before.state;
    entry.status = {
      ...before,
      ...report,
      state,
      sinceWallMs: isNewState ? this.#clock.wallNow() : before.sinceWallMs,
      drops: before.drops + Number(isNewState && state === 'down'),
    };
    if (reason === null) {
      logged.clear();
      if (isNewState) this.#log.info('bgp.session-up', { peer });
      if (bfd === 'down' && before.bfd === 'up') this.#log.warn('bgp.bfd-down', { peer });
    } else if (reason !== 'connecting' && !logged.has(reason)) {
      logged.add(reason);
      this.#log.warn('bgp.session-down', { peer, reason, detail });
    }
    if (bfd === 'up' && before.bfd !== 'up') this.#log.info('bgp.bfd-up', { peer });
    return reason !== before.reason || bfd !== before.bfd || `${families}` !== `${before.families}`;
  }
}
