/** Starts client-child.ts on the lab's client host and reports what it saw. */
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { defined } from '../../src/base/assert.ts';
import { monotonicMs, patienceMs, until } from '../lab/harness/clock.ts';
import { tally } from '../lab/harness/gaps.ts';
import type { Lab } from '../lab/harness/lab.ts';
import { Station } from '../lab/harness/station.ts';
import type { ClientConfig, ClientReport, Sample } from './client-child.ts';
import type { KubernetesCluster } from './cluster.ts';
import type { KubernetesNode } from './node.ts';

export type Credentials = Pick<ClientConfig, 'caFile' | 'tokenFile'>;

/** Creates a service account that may read ConfigMaps. */
export async function createReader(
  cluster: Pick<KubernetesCluster, 'lab' | 'kubectl'> & {
    readonly controlPlane: readonly Pick<KubernetesNode, 'system'>[];
  },
  caOnNode = '/etc/kubernetes/pki/ca.crt',
): Promise<Credentials> {
  const caFile = join(cluster.lab.directory, 'ca.crt');
  const tokenFile = join(cluster.lab.directory, 'reader.token');
  const create = (args: string): Promise<string> => cluster.kubectl('create', ...args.split(' '));
  await create('serviceaccount reader');
  await create('role reader --verb get --resource configmaps');
  await create('rolebinding reader --role reader --serviceaccount default:reader');
  writeFileSync(tokenFile, await create('token reader --duration 24h'), { mode: 0o600 });
  const { system } = defined(cluster.controlPlane[0], 'a control-plane node');
  writeFileSync(caFile, await system.must(['cat', caOnNode]));
  return { caFile, tokenFile };
}

/** The requests that did not succeed, counted by outcome. */
export function failures(samples: readonly Sample[]): Readonly<Record<string, number>> {
  const outcomes = samples.map(({ outcome }) => outcome).filter((outcome) => outcome !== 'ok');
  return Object.fromEntries(tally(outcomes));
}

export class ApiClient implements AsyncDisposable {
  readonly #station: Station;
  readonly #longLived: number;

  private constructor(station: Station, longLived: number) {
    this.#station = station;
    this.#longLived = longLived;
  }

  /** By default through the VIP, with a timeout that a slow machine does not reach. */
  static async start(lab: Lab, options: Credentials & Partial<ClientConfig>): Promise<ApiClient> {
    const config: ClientConfig = {
      endpoint: `${lab.vip}:6443`,
      longLived: 12,
      timeoutMs: patienceMs / 4,
      ...options,
    };
    const station = await Station.start({
      namespace: lab.client.namespace,
      program: new URL('client-child.ts', import.meta.url),
      config,
      logFile: lab.logFile('api-client'),
    });
    lab.client.adopt(station.child);
    return new ApiClient(station, config.longLived);
  }

  /**
   * Waits until, counting from now, every long-lived connection has had an answer and `streak` new
   * connections in a row have succeeded. With one of three servers broken but still in use, a
   * streak of 40 has a chance of one in ten million.
   */
  async served(streak = 40): Promise<void> {
    const since = monotonicMs();
    let recent: readonly Sample[] = [];
    await until(
      async () => {
        const { samples } = (await this.#station.request('report', null)) as ClientReport;
        recent = samples.filter(({ startedAt }) => startedAt >= since);
        const answered = new Set<number>();
        let run = 0;
        for (const { connection, outcome } of recent) {
          if (connection === null && run < streak) run = outcome === 'ok' ? run + 1 : 0;
          if (connection !== null && outcome === 'ok') answered.add(connection);
        }
        return run === streak && answered.size === this.#longLived;
      },
      { everyMs: 250, what: 'answers on all connections', saw: () => failures(recent) },
    );
  }

  /** Stops sending and waits for the requests in flight. */
  async finish(): Promise<ClientReport> {
    return (await this.#station.request('finish', null)) as ClientReport;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#station.stop();
  }
}
