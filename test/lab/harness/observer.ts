/**
 * The observer on the wire, from the test's side: who claimed the VIP when, whether two hosts ever
 * did at once, and a way to wait for the next holder.
 */
import { lasting, until } from './clock.ts';
import type { Lab } from './lab.ts';
import type { ObserverConfig, Record } from './programs/observer-child.ts';
import { Station } from './station.ts';
import {
  DEFAULT_SILENCE_MS,
  describeTenures,
  type Overlap,
  overlapsOf,
  type Seen,
  type Tenure,
  tenuresOf,
} from './tenures.ts';

export interface HolderChange {
  readonly vip: string;
  readonly host: string | null;
  readonly at: number;
}

export interface WireReport {
  readonly records: readonly Record[];
  readonly tenures: readonly Tenure[];
  readonly overlaps: readonly Overlap[];
}

/** The probe interval for each VIP, which is the observer's time resolution. */
const QUESTION_EVERY_MS = 5;

/** The same holder for this long counts as stable. */
const QUIET_MS = 700;

export class Observer {
  readonly #station: Station;
  readonly #holders = new Map<string, string | null>();
  readonly #changes: HolderChange[] = [];
  readonly #silenceMs: number;

  private constructor(station: Station, everyMs: number) {
    this.#station = station;
    this.#silenceMs = DEFAULT_SILENCE_MS * (everyMs / QUESTION_EVERY_MS);
  }

  /** Watches `vips` (the lab's own by default) until the lab is closed. */
  static async start(
    lab: Lab,
    vips: readonly string[] = lab.vips,
    everyMs = QUESTION_EVERY_MS,
  ): Promise<Observer> {
    const post = await lab.observationPost();
    const config: ObserverConfig = { vips, questionEveryMs: everyMs, ...post };
    let observer: Observer | undefined;
    // The first holder can be reported together with the station's readiness.
    const early: HolderChange[] = [];
    const station = await Station.start({
      namespace: lab.switchNamespace,
      program: new URL('programs/observer-child.ts', import.meta.url),
      config,
      logFile: lab.logFile('observer'),
      onEvent: (_name, value) => {
        if (observer === undefined) early.push(value as HolderChange);
        else observer.note(value as HolderChange);
      },
    });
    observer = new Observer(station, everyMs);
    for (const change of early) observer.note(change);
    return observer;
  }

  /** The host that last claimed the VIP; null if it has no holder now. */
  holder(vip: string): string | null {
    return this.#holders.get(vip) ?? null;
  }

  /** Every change of holder, in order. */
  get changes(): readonly HolderChange[] {
    return this.#changes;
  }

  /**
   * Resolves when, after the given instant, a host claims a VIP that had no holder for `silenceMs`.
   * Shorter gaps do not count, because a busy machine causes some.
   */
  async waitForReturn(vip: string, silenceMs: number, since: number): Promise<void> {
    await until(
      () => {
        const changes = this.#changes.filter((change) => change.vip === vip);
        return changes.some(({ host, at }, i) => {
          const former = changes[i - 1];
          if (former?.host !== null || host === null) return false;
          return at >= since && at - former.at > silenceMs;
        });
      },
      { what: `${vip} to come back after ${silenceMs} ms`, saw: () => this.#changes.slice(-6) },
    );
  }

  note(change: HolderChange): void {
    this.#holders.set(change.vip, change.host);
    this.#changes.push(change);
  }

  /** Resolves with the holder as soon as it is a host that `accept` wants (default: any host). */
  waitForHolder(vip: string, accept: (host: string) => boolean = () => true): Promise<string> {
    return until(
      () => {
        const host = this.holder(vip);
        return host !== null && accept(host) ? host : undefined;
      },
      { everyMs: 5, what: `another holder of ${vip}`, saw: () => this.holder(vip) ?? 'nobody' },
    );
  }

  /**
   * Resolves once `host` has held the VIP for longer than the silence that ends a tenure. If a test
   * moves the VIP back sooner, the former holder's two tenures count as one, which overlaps.
   */
  async waitForTenure(vip: string, host: string): Promise<void> {
    await until(
      async () => {
        const last = (await this.report(vip)).tenures.at(-1);
        return last?.host === host && last.to - last.from > this.#silenceMs;
      },
      { everyMs: 100, what: `${host} to keep ${vip}`, saw: () => this.holder(vip) ?? 'nobody' },
    );
  }

  /** The holder, once no other has been seen for a while. Discards earlier observations. */
  waitForQuiet(vip: string): Promise<string> {
    return until(
      async () => {
        await this.forget();
        await lasting(QUIET_MS);
        const { tenures } = await this.report(vip);
        return tenures.length === 1 ? tenures[0]?.host : undefined;
      },
      { what: `a single holder of ${vip}` },
    );
  }

  /** All observations of one VIP since the observer started or was reset. */
  async report(vip: string): Promise<WireReport> {
    const all = (await this.#station.request('records', null)) as readonly Record[];
    const records = all.filter((record) => record.vip === vip);
    const tenures = tenuresOf(records, this.#silenceMs);
    return { records, tenures, overlaps: overlapsOf(tenures) };
  }

  async forget(): Promise<void> {
    await this.#station.request('forget', null);
  }

  async stop(): Promise<void> {
    await this.#station.stop();
  }
}

/** Throws with the full history when two hosts held the VIP at one instant. */
export function assertNeverTwo(report: WireReport): void {
  if (report.overlaps.length === 0) return;
  const origin = report.tenures[0]?.from ?? 0;
  const first = report.overlaps[0];
  const near = report.records.filter(
    ({ at }: Seen) => first !== undefined && Math.abs(at - first.from) < 250,
  );
  const story = near.map(
    ({ at, host, kind }) => `${((at - origin) / 1e3).toFixed(4)} ${host} ${kind}`,
  );
  throw new Error(
    `two holders at once: ${JSON.stringify(report.overlaps)}\n` +
      `${describeTenures(report.tenures, origin)}\n${story.join('\n')}`,
  );
}
