/** Connections held open and silent, from the test's side. */

import { patienceMs } from './clock.ts';
import type { Pod } from './pods.ts';
import type { HeldConfig, HeldReport, SpeakReport } from './programs/held-child.ts';
import { Station } from './station.ts';

export class Held {
  readonly #station: Station;

  private constructor(station: Station) {
    this.#station = station;
  }

  /** Resolves when all of them have been served once. */
  static async open(from: Pod, config: HeldConfig): Promise<Held> {
    const station = await Station.start({
      namespace: from.namespace,
      program: new URL('programs/held-child.ts', import.meta.url),
      config,
      logFile: `${from.directory}/held.log`,
    });
    from.adopt(station.child);
    return new Held(station);
  }

  /** Sends a line on each, and waits for its answer or the connection's end. */
  async speak(waitMs = patienceMs / 4): Promise<SpeakReport> {
    return (await this.#station.request('speak', waitMs)) as SpeakReport;
  }

  async report(): Promise<HeldReport> {
    return (await this.#station.request('report', null)) as HeldReport;
  }

  /** The errors after which it tried the next port. */
  async failedAttempts(): Promise<readonly string[]> {
    return (await this.#station.request('failedAttempts', null)) as string[];
  }

  stop(): Promise<void> {
    return this.#station.stop();
  }
}
