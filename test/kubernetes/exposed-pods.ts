/** Pods behind LoadBalancer Services, with an outside client and a wire observer for the pool. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { until } from '../lab/harness/clock.ts';
import { assertNeverTwo, Observer } from '../lab/harness/observer.ts';
import { Station } from '../lab/harness/station.ts';
import type { KubernetesCluster } from './cluster.ts';
import { pauseImage } from './image.ts';
import type { KubernetesNode } from './node.ts';
import type { Target } from './service-client-child.ts';

export const pool = ['10.77.0.200', '10.77.0.201', '10.77.0.202'];
export const ports = { tcp: 8080, udp: 8081 } as const;

const podProgram = '/usr/local/lib/service-pod.mts';

export class ExposedPods {
  readonly observer: Observer;
  readonly #cluster: KubernetesCluster;
  readonly #client: Station;

  private constructor(cluster: KubernetesCluster, observer: Observer, client: Station) {
    this.observer = observer;
    this.#cluster = cluster;
    this.#client = client;
  }

  /** Starts a pod `web-NODE` on each of `nodes`, labelled `app=web` and `node=NODE`. */
  static async start(
    cluster: KubernetesCluster,
    nodes: readonly KubernetesNode[],
  ): Promise<ExposedPods> {
    const { lab } = cluster;
    await Promise.all(nodes.map((node) => runPod(cluster, node)));
    const client = await Station.start({
      namespace: lab.client.namespace,
      program: new URL('service-client-child.ts', import.meta.url),
      config: null,
      logFile: lab.logFile('service-client'),
    });
    return new ExposedPods(cluster, await Observer.start(lab, pool, 20), client);
  }

  /** Runs `kubectl expose`, and returns the address that appears in the Service's status. */
  async expose(pod: string, policy: 'Cluster' | 'Local', selector: string): Promise<string> {
    const name = policy.toLowerCase();
    const overrides = JSON.stringify({ spec: { externalTrafficPolicy: policy } });
    const flags = [`--name=${name}`, `--selector=${selector}`, `--overrides=${overrides}`];
    await this.#cluster.kubectl('expose', 'pod', pod, '--type=LoadBalancer', ...flags);
    const ingress = '--output=jsonpath={.status.loadBalancer.ingress[*].ip}';
    const address = await until(
      async () => (await this.#cluster.kubectl('get', 'service', name, ingress)) || false,
      { everyMs: 500, what: `an address for the Service ${name}` },
    );
    assert.ok(pool.includes(address), address);
    return address;
  }

  /** Waits until the client gets a matching reply, `NODE CLIENT-ADDRESS`, by TCP and by UDP. */
  async untilReply(host: string, expected: RegExp): Promise<void> {
    for (const [protocol, port] of Object.entries(ports)) {
      let reply = '';
      await until(
        async () => {
          reply = (await this.#client.request(protocol, { host, port } satisfies Target)) as string;
          return expected.test(reply);
        },
        { everyMs: 200, what: `${expected} from ${host} by ${protocol}`, saw: () => reply },
      );
    }
  }

  async accepts(target: Target): Promise<boolean> {
    return (await this.#client.request('connect', target)) === 'connect';
  }

  async assertNeverTwoHolders(): Promise<void> {
    for (const vip of pool) assertNeverTwo(await this.observer.report(vip));
  }
}

async function runPod(cluster: KubernetesCluster, node: KubernetesNode): Promise<void> {
  await node.write(podProgram, readFileSync(new URL('service-pod.ts', import.meta.url), 'utf8'));
  const container = {
    name: 'web',
    image: pauseImage,
    // Containers see their node's /usr, which has the Node.js of the Holdfast package.
    command: [
      '/usr/lib/holdfast/current/bin/node',
      podProgram,
      node.name,
      `${ports.tcp}`,
      `${ports.udp}`,
    ],
    ports: [{ containerPort: ports.tcp }, { containerPort: ports.udp, protocol: 'UDP' }],
  };
  const overrides = JSON.stringify({ spec: { nodeName: node.name, containers: [container] } });
  const flags = [`--labels=app=web,node=${node.name}`, `--overrides=${overrides}`];
  await cluster.kubectl('run', `web-${node.name}`, `--image=${pauseImage}`, ...flags);
}
