/** Long-lived connections to a VIP from outside, from the holder, and from a pod on it. */
import assert from 'node:assert/strict';
import { statusOf } from './agent-view.ts';
import { apiServerPort } from './api-server.ts';
import { until } from './clock.ts';
import { addFirewallShapes } from './cni-rules.ts';
import { Held } from './held.ts';
import type { Host } from './host.ts';
import type { Lab } from './lab.ts';
import { inNamespace } from './namespace.ts';
import { addPod, type Pod } from './pods.ts';
import type { Scene } from './scene.ts';
import { must } from './shell.ts';

const COUNT = 12;
const pods = new WeakMap<Host, Pod>();
let nextPort = 10_000;

/** Gives each host a CNI's firewall rules and a pod. As is common, only IPv4 is masqueraded. */
export async function addPodNetwork({ lab }: { readonly lab: Lab }): Promise<void> {
  const masquerade = 'iptables -t nat -A POSTROUTING -s 10.244.0.0/16 -o eth0 -j MASQUERADE';
  for (const [index, host] of lab.hosts.entries()) {
    pods.set(host, await addPod(lab, host, index + 1));
    await must(inNamespace(host.namespace, ['sh', '-ec', `${masquerade}\n${addFirewallShapes}`]));
  }
}

/** Needs {@link addPodNetwork}. */
export function podOn(host: Host): Pod {
  const pod = pods.get(host);
  assert.ok(pod !== undefined, `${host.name} has no pod`);
  return pod;
}

/** Waits until all members use this data path for the VIP, with every backend up. */
export async function untilDataPath(
  { cluster, lab }: Scene,
  dataPath: string,
  vip = lab.vip,
): Promise<void> {
  let pending: readonly unknown[] = [];
  await until(
    async () => {
      const statuses = await Promise.all(cluster.running().map((host) => statusOf(host)));
      const frontends = statuses.flatMap((it) => it.frontends).filter((it) => it.address === vip);
      pending = frontends.filter(
        (it) => it.dataPath !== dataPath || it.backends.some(({ state }) => state !== 'up'),
      );
      return frontends.length > 0 && pending.length === 0;
    },
    { everyMs: 200, what: `${dataPath} for ${vip}`, saw: () => pending },
  );
}

type Place = 'outside' | 'holder' | 'pod';

export class ThreeClients implements AsyncDisposable {
  readonly #all: { readonly place: Place; readonly label: string; readonly held: Held }[] = [];

  /** Needs {@link addPodNetwork}. */
  static async open(lab: Lab, holder: Host, address = lab.vip): Promise<ThreeClients> {
    const clients = new ThreeClients();
    const places = [
      ['outside', lab.client],
      ['holder', holder],
      ['pod', podOn(holder)],
    ] as const;
    await Promise.all(
      places.map(async ([place, from]) => {
        nextPort += 50;
        const held = await Held.open(from, {
          address,
          port: apiServerPort,
          count: COUNT,
          firstPort: nextPort,
        });
        clients.#all.push({ place, label: `${place} to ${address}`, held });
      }),
    );
    return clients;
  }

  async assertAlive(): Promise<void> {
    assert.deepEqual(await this.#failures(({ answered }) => answered === COUNT), []);
  }

  /** Each connection has ended, or its next packet gets a reply or a reset. */
  async assertNoneHangs(): Promise<void> {
    assert.deepEqual(await this.#failures(({ silent }) => silent === 0), []);
  }

  /** Waits, without sending, until the connections from one place have ended. */
  async untilEnded(where: Place): Promise<void> {
    for (const { label, held } of this.#all.filter(({ place }) => place === where)) {
      await until(async () => (await held.report()).open === 0, { what: `the end of ${label}` });
    }
  }

  async #failures(
    passes: (report: Awaited<ReturnType<Held['speak']>>) => boolean,
  ): Promise<readonly string[]> {
    const results = this.#all.map(async ({ label, held }) => {
      const report = await held.speak();
      return passes(report) ? [] : [`${label}: ${JSON.stringify(report)}`];
    });
    return (await Promise.all(results)).flat();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all(this.#all.map(({ held }) => held.stop()));
  }
}
