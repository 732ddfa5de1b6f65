/** A single pod behind a Service with egress, and the partner that it keeps calling. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { defaultImage } from '../../src/cli/manifest/image.ts';
import { EGRESS_TABLE } from '../../src/linux/responder/egress-rules.ts';
import { until } from '../lab/harness/clock.ts';
import { inNamespace } from '../lab/harness/namespace.ts';
import { CALLER_PORT, callerProgram, Partner } from '../lab/harness/partner.ts';
import { run } from '../lab/harness/shell.ts';
import type { PlainCluster } from './plain-cluster.ts';

const name = 'sip';
const directory = '/srv/sip';
const path = `${directory}/caller.mts`;
const [gate, signal] = [`${directory}/gate.mjs`, `${directory}/go`];
/** Holds the calls back until the egress rule exists, so that they begin with the VIP. */
const waitForSignal = `import { existsSync } from 'node:fs';
import { setTimeout } from 'node:timers/promises';
while (!existsSync('${signal}')) await setTimeout(100);`;

export class EgressPod {
  readonly #cluster: PlainCluster;
  readonly #partner: Partner;
  readonly #vip: string;

  private constructor(cluster: PlainCluster, partner: Partner, vip: string) {
    this.#cluster = cluster;
    this.#partner = partner;
    this.#vip = vip;
  }

  static async start(cluster: PlainCluster, nodeName: string, vip: string): Promise<EgressPod> {
    const partner = await Partner.start(cluster.lab, [cluster.lab.client.address]);
    const node = cluster.node(nodeName);
    await node.write(path, readFileSync(callerProgram, 'utf8'));
    await node.write(gate, waitForSignal);
    const labels = { app: name };
    const container = {
      name,
      image: defaultImage,
      command: [
        '/usr/lib/holdfast/bin/node',
        '--import',
        gate,
        path,
        ...partner.callerArguments(name),
      ],
      volumeMounts: [{ name: 'program', mountPath: directory }],
    };
    const pod = {
      kind: 'Pod',
      metadata: { name, labels },
      spec: {
        nodeName,
        containers: [container],
        volumes: [{ name: 'program', hostPath: { path: directory } }],
      },
    };
    const annotations = {
      'holdfast/egress': 'true',
      'holdfast/addresses': vip,
      // The README's pool spreads, which rules out egress.
      'holdfast/spread': 'false',
    };
    const service = {
      kind: 'Service',
      metadata: { name, annotations },
      spec: {
        type: 'LoadBalancer',
        externalTrafficPolicy: 'Local',
        selector: labels,
        ports: [{ protocol: 'UDP', port: CALLER_PORT }],
      },
    };
    for (const object of [service, pod])
      await cluster.apply(JSON.stringify({ apiVersion: 'v1', ...object }));
    await cluster.untilKubectl(`wait --for=condition=Ready pod/${name}`);
    const listRules = ['nft', 'list', 'table', 'inet', EGRESS_TABLE];
    const { namespace } = cluster.lab.host(nodeName);
    await until(async () => (await run(inNamespace(namespace, listRules))).stdout.includes(vip), {
      everyMs: 500,
      what: 'the egress rule',
    });
    await node.write(signal, '');
    return new EgressPod(cluster, partner, vip);
  }

  /**
   * Waits until the UDP flow has the VIP, and then has the partner end a TCP connection that began
   * with another source.
   */
  async untilTranslated(): Promise<void> {
    await this.#partner.untilFrom(name, [this.#vip], ['udp']);
    await this.#partner.refuseOthers([this.#vip]);
    await this.#partner.untilFrom(name, [this.#vip]);
  }

  /** Resolves with the result of `act`, which must cost the UDP flow and the connection nothing. */
  async undisturbedBy<T>(act: () => Promise<T>): Promise<T> {
    return this.#partner.assertUndisturbed(name, [this.#vip], act);
  }

  /** The UDP flow's source port. */
  async port(): Promise<number | undefined> {
    const [flow] = await this.#partner.untilFrom(name, [this.#vip], ['udp']);
    return flow?.sources.at(-1)?.port;
  }

  /** Asserts that no host answers for the VIP, and that the pod has its node's address again. */
  async assertReleased(nodeName: string): Promise<void> {
    const { lab } = this.#cluster;
    await this.#partner.untilFrom(name, [lab.host(nodeName).address], ['udp']);
    const ping = await run(inNamespace(lab.client.namespace, ['ping', '-c1', '-W1', this.#vip]));
    assert.notEqual(ping.code, 0, ping.stdout);
  }
}
