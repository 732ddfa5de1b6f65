/**
 * A process with its own API server, in which scenarios run one after another. It starts with the
 * first, and is replaced after an error, so that the next scenario inherits nothing.
 */
import { mkdirSync } from 'node:fs';
import { join } from 'node:path';
import { root } from '../../../packaging/bundle.ts';
import { launcher } from '../harness/host.ts';
import { buildRelease, type Release, releases } from '../harness/released-build.ts';
import { Station } from '../harness/station.ts';
import type { Job, Result } from './play.ts';
import type { Scenario } from './scenario.ts';

export const outputDirectory = join(root, '.cache/scenarios');

const latest = releases.at(-1) as Release;

export class Lane implements AsyncDisposable {
  readonly #release: Release | null;
  #station: Station | null = null;

  /** @param release the build under test; null for this checkout's */
  constructor(release: Release | null) {
    this.#release = release;
  }

  /** A scenario that cannot be played has an `error`. */
  async play(scenario: Scenario): Promise<Result> {
    const result = await this.#play(scenario).catch((error: unknown): Result => {
      const nothing = {
        findings: [],
        excused: {},
        seconds: 0,
        cpuSeconds: 0,
        timeline: '',
        logs: {},
      };
      return { ...nothing, error: String(error) };
    });
    if (result.error !== null) await this[Symbol.asyncDispose]();
    return result;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    // On SIGTERM it removes its labs.
    await this.#station?.child.stop(60_000);
    this.#station = null;
  }

  async #play(scenario: Scenario): Promise<Result> {
    const program = this.#release === null ? launcher : await buildRelease(this.#release);
    const upgrades = this.#release === null && scenario.steps.some((it) => it.kind === 'upgrade');
    const olderProgram = upgrades ? await buildRelease(latest) : program;
    mkdirSync(outputDirectory, { recursive: true });
    this.#station ??= await Station.start({
      namespace: null,
      program: new URL('lane-child.ts', import.meta.url),
      config: null,
      logFile: join(outputDirectory, `lanes-${process.pid}.log`),
    });
    const job: Job = { scenario, program, olderProgram };
    return (await this.#station.request('play', job)) as Result;
  }
}
