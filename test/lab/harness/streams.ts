/** Chatty, idle and bulk connections from several places, from the test's side. */
import assert from 'node:assert/strict';
import { tally } from './gaps.ts';
import type { Pod } from './pods.ts';
import type { OpenRequest } from './programs/streams-child.ts';
import { Station } from './station.ts';

export class Streams implements AsyncDisposable {
  readonly #stations = new Map<string, Station>();

  /** @param places by a name for messages */
  static async start(places: Readonly<Record<string, Pod>>): Promise<Streams> {
    const streams = new Streams();
    for (const [name, from] of Object.entries(places)) {
      const station = await Station.start({
        namespace: from.namespace,
        program: new URL('programs/streams-child.ts', import.meta.url),
        config: null,
        logFile: `${from.directory}/streams.log`,
      });
      from.adopt(station.child);
      streams.#stations.set(name, station);
    }
    return streams;
  }

  /** Adds `count` of each kind, from each place to each address. Resolves when all are served. */
  async open(addresses: readonly string[], port: number, count: number): Promise<void> {
    const requests = addresses.map((address): OpenRequest => ({ address, port, count }));
    await Promise.all(
      [...this.#stations.values()].flatMap((station) =>
        requests.map((it) => station.request('open', it)),
      ),
    );
  }

  async assertAlive(when: string): Promise<void> {
    const byPlace = [...this.#stations].map(async ([place, station]) => {
      const failures = (await station.request('failures', null)) as string[];
      return failures.map((failure) => `${when}: ${place}, ${failure}`);
    });
    assert.deepEqual(Object.fromEntries(tally((await Promise.all(byPlace)).flat())), {});
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all([...this.#stations.values()].map((station) => station.stop()));
  }
}
