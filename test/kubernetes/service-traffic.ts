/** Starts service-traffic-child.ts on the lab's client host and reports what it saw. */
import { monotonicMs, patienceMs, until } from '../lab/harness/clock.ts';
import { longestGap, tally } from '../lab/harness/gaps.ts';
import type { Lab } from '../lab/harness/lab.ts';
import type { Pod } from '../lab/harness/pods.ts';
import { Station } from '../lab/harness/station.ts';
import { ports } from './exposed-pods.ts';
import type { Attempt, Established, TrafficConfig, VipTraffic } from './service-traffic-child.ts';

export interface TrafficReport {
  readonly attempts: readonly Attempt[];
  /** The new connections that failed. */
  readonly failed: readonly Attempt[];
  /** The longest time in which no new connection succeeded. */
  readonly longestGapMs: number;
  readonly established: readonly Established[];
  /** The established connections that were reset or timed out. */
  readonly lost: readonly Established[];
}

/** Failed and lost connections, counted by reason; empty if the client noticed nothing. */
export function harm({ failed, lost }: TrafficReport): Readonly<Record<string, number>> {
  const reasons = [
    ...failed.map(({ outcome }) => `new: ${outcome}`),
    ...lost.map((connection) => `established: ${connection.lost}`),
  ];
  return Object.fromEntries(tally(reasons));
}

export class ServiceTraffic implements AsyncDisposable {
  readonly #station: Station;
  readonly #startedAt = monotonicMs();

  private constructor(station: Station) {
    this.#station = station;
  }

  /** Resolves once every VIP is served. The default timeouts are beyond a slow machine's delays. */
  static async start(
    lab: Pick<Lab, 'logFile'> & { readonly client: Pod },
    vips: readonly string[],
    options: Partial<TrafficConfig> = {},
  ): Promise<ServiceTraffic> {
    const config: TrafficConfig = {
      vips,
      port: ports.tcp,
      everyMs: 50,
      connectTimeoutMs: patienceMs / 8,
      silenceTimeoutMs: patienceMs / 4,
      ...options,
    };
    const station = await Station.start({
      namespace: lab.client.namespace,
      program: new URL('service-traffic-child.ts', import.meta.url),
      config,
      logFile: lab.logFile('service-traffic'),
    });
    lab.client.adopt(station.child);
    const traffic = new ServiceTraffic(station);
    await traffic.served().catch(async (error: unknown) => {
      await station.stop();
      throw error;
    });
    return traffic;
  }

  async #read(): Promise<Readonly<Record<string, VipTraffic>>> {
    return (await this.#station.request('report', null)) as Record<string, VipTraffic>;
  }

  /** Waits until, counting from now, `streak` new connections in a row to each VIP succeeded. */
  async served(streak = 20): Promise<void> {
    const since = monotonicMs();
    let seen: readonly unknown[] = [];
    await until(
      async () => {
        const all = Object.entries(await this.#read());
        seen = all.map(([vip, { attempts }]) => [vip, attempts.at(-1)]);
        return all.every(([, traffic]) => longestStreak(traffic, since) >= streak);
      },
      { everyMs: 250, what: 'new connections to succeed', saw: () => seen },
    );
  }

  /**
   * Waits until every connection that exists now has had an answer or has failed, so that a
   * following report misses no harm.
   */
  async settled(): Promise<void> {
    const now = monotonicMs();
    await until(
      async () =>
        Object.values(await this.#read()).every(
          ({ pending, established }) =>
            pending.every((startedAt) => startedAt > now) &&
            established.every(({ answeredAt, lost }) => lost !== null || answeredAt > now),
        ),
      { everyMs: 250, what: 'an outcome on every connection' },
    );
  }

  /** New connections count from `since`, an instant of `monotonicMs()`; established ones all do. */
  async report(vip: string, since = this.#startedAt): Promise<TrafficReport> {
    const traffic = (await this.#read())[vip];
    if (traffic === undefined) throw new Error(`no traffic is sent to ${vip}`);
    const attempts = traffic.attempts.filter(({ startedAt }) => startedAt >= since);
    const successes = attempts.filter(({ outcome }) => outcome === 'ok');
    const span = { from: since, to: monotonicMs() };
    return {
      attempts,
      failed: attempts.filter(({ outcome }) => outcome !== 'ok'),
      longestGapMs: longestGap(
        successes.map(({ endedAt }) => endedAt),
        span,
      ).lengthMs,
      established: traffic.established,
      lost: traffic.established.filter(({ lost }) => lost !== null),
    };
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#station.stop();
  }
}

/** In the order of their start. An attempt without an outcome ends a streak. */
function longestStreak({ attempts, pending }: VipTraffic, since: number): number {
  const started = [...attempts, ...pending.map((startedAt) => ({ startedAt, outcome: 'pending' }))]
    .filter(({ startedAt }) => startedAt >= since)
    .sort((a, b) => a.startedAt - b.startedAt);
  let [current, longest] = [0, 0];
  for (const { outcome } of started) {
    current = outcome === 'ok' ? current + 1 : 0;
    longest = Math.max(longest, current);
  }
  return longest;
}
