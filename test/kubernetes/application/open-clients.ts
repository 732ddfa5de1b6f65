/** Runs the clients of open-client-child.ts on the LAN, and in a pod behind n2's bridge. */
import { monotonicMs, until } from '../../lab/harness/clock.ts';
import { must } from '../../lab/harness/shell.ts';
import { Station } from '../../lab/harness/station.ts';
import { pidInPod } from '../power-loss.ts';
import type { ApplicationCluster, Balancer } from './cluster.ts';
import { openServices } from './manifests.ts';
import type { Call, Group, GroupRecord, OpenConfig } from './open-client-child.ts';

function groupsTo(route: string, http1: string, http2 = http1): Group[] {
  const path = `/${openServices.http1.name}`;
  const groups = [
    { kind: 'keep-alive', address: http1, path },
    { kind: 'HTTP/2', address: http2, path },
    { kind: 'long poll', address: http1, path: `${path}/poll` },
  ] as const;
  return groups.map((it) => ({ ...it, name: `${it.kind}, ${route}` }));
}

function outsideGroups({ vips, steadyVip }: Balancer): Group[] {
  const bypassing = [
    ...groupsTo("LAN to the victim's VIP", vips[0]),
    ...groupsTo('LAN to the Local VIP', vips[1]),
  ];
  return [
    ...groupsTo('LAN to a VIP', steadyVip),
    {
      name: 'HTTP/2, Traefik to pods',
      kind: 'HTTP/2',
      address: steadyVip,
      path: `/${openServices.http2.name}`,
    },
    ...bypassing
      .filter(({ kind }) => kind === 'long poll')
      .map((it): Group => ({ ...it, bypassesSurvivors: true })),
  ];
}

export class OpenClients implements AsyncDisposable {
  readonly #stations: Station[] = [];

  /** Resolves when every client has had a response. */
  static async start(
    application: ApplicationCluster,
    timeoutMs: number | null,
  ): Promise<OpenClients> {
    const { lab } = application.cluster;
    const clients = new OpenClients();
    const add = async (namespace: string, groups: readonly Group[]): Promise<void> => {
      const station = await Station.start({
        namespace,
        program: new URL('open-client-child.ts', import.meta.url),
        config: { groups, timeoutMs } satisfies OpenConfig,
        logFile: lab.logFile('open-clients'),
      });
      lab.client.adopt(station.child);
      clients.#stations.push(station);
    };
    const node = application.cluster.node('n2');
    const pod = `${node.host.namespace}pod`;
    await must(['ip', 'netns', 'attach', pod, await pidInPod(node, 'server-pod[.]mjs.*backend')]);
    try {
      const { http1, http2 } = openServices;
      await add(pod, groupsTo('pod to a cluster IP', http1.clusterIP, http2.clusterIP));
      await add(lab.client.namespace, outsideGroups(application.balancer));
      await clients.untilNoneHangs();
      return clients;
    } catch (error) {
      await clients[Symbol.asyncDispose]();
      throw error;
    } finally {
      await must(['ip', 'netns', 'del', pod]);
    }
  }

  async records(): Promise<readonly GroupRecord[]> {
    const replies = await Promise.all(this.#stations.map((it) => it.request('records', null)));
    return replies.flat() as GroupRecord[];
  }

  /** Waits until all calls so far have ended, and every client has succeeded with a later one. */
  async untilNoneHangs(): Promise<void> {
    const since = monotonicMs();
    const hangs = (calls: readonly Call[]): boolean =>
      calls.some((it) => it.startedAt <= since && it.endedAt === null) ||
      !calls.some((it) => it.startedAt > since && it.endedAt !== null && it.error === null);
    let hanging: readonly string[] = [];
    const isDone = async (): Promise<boolean> => {
      hanging = (await this.records()).flatMap(({ name, clients }) => {
        const found = clients.filter(hangs);
        return found.length === 0
          ? []
          : `${name}: ${found.length} (${found[0]?.at(-1)?.error ?? 'waiting'})`;
      });
      return hanging.length === 0;
    };
    await until(isDone, { everyMs: 1_000, what: 'no client to hang', saw: () => hanging });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all(this.#stations.map((it) => it.stop()));
  }
}

export function failedCalls({ clients }: GroupRecord): readonly Call[] {
  return clients.flat().filter(({ error }) => error !== null);
}
