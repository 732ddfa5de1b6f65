/** The benchmark's end of arp-monitor-child.ts. */
import { until } from '../../test/lab/harness/clock.ts';
import { tally } from '../../test/lab/harness/gaps.ts';
import type { Lab } from '../../test/lab/harness/lab.ts';
import { Station } from '../../test/lab/harness/station.ts';
import type { MonitorConfig, VipRecord } from './arp-monitor-child.ts';

export type Records = readonly VipRecord[];

export class ArpMonitor {
  readonly #station: Station;

  private constructor(station: Station) {
    this.#station = station;
  }

  static async start(lab: Lab, addresses: readonly string[]): Promise<ArpMonitor> {
    const station = await Station.start({
      namespace: lab.switchNamespace,
      program: new URL('arp-monitor-child.ts', import.meta.url),
      config: { ...(await lab.observationPost()), addresses } satisfies MonitorConfig,
      logFile: lab.logFile('arp-monitor'),
    });
    return new ArpMonitor(station);
  }

  async records(): Promise<Records> {
    return (await this.#station.request('records', null)) as Records;
  }

  /** Frames carry kernel timestamps, so slow polling costs no accuracy. */
  until(what: string, matches: (records: Records) => boolean): Promise<Records> {
    let records: Records = [];
    return until(
      async () => {
        records = await this.records();
        return matches(records) && records;
      },
      { everyMs: 250, what, saw: () => [...tally(records.map(({ holder }) => holder))] },
    );
  }

  async probe(vips: readonly string[]): Promise<void> {
    await this.#station.request('probe', vips);
  }

  /** Returns the VIPs that left a probe unanswered. */
  async stopProbing(): Promise<readonly string[]> {
    return (await this.#station.request('stopProbing', null)) as readonly string[];
  }
}
