/**
 * Services of type LoadBalancer on the cluster of kubeadm.test.ts. The Service `cluster` has one
 * pod, on the control-plane node n2. The Service `local` has that pod and one on the worker n4.
 * Each scenario builds on the previous one.
 */
import assert from 'node:assert/strict';
import { lasting, monotonicMs, until } from '../lab/harness/clock.ts';
import type { KubernetesCluster } from './cluster.ts';
import { ExposedPods, localPolicy, pool, ports } from './exposed-pods.ts';
import { ServiceOperator } from './service-operator.ts';
import { harm, ServiceTraffic } from './service-traffic.ts';

type Scenario = (cluster: KubernetesCluster) => Promise<void>;
type ProxyMode = 'iptables' | 'nftables';

const KUBELET_PORT = 10_250;
/** Several times what the leader needs to declare a node dead. */
const BEYOND_DEAD_NODE_VERDICT_MS = 4_000;
const listRules: Readonly<Record<ProxyMode, readonly string[]>> = {
  iptables: ['iptables-save', '-t', 'nat'],
  nftables: ['nft', 'list', 'table', 'ip', 'kube-proxy'],
};

let pods: ExposedPods;
let operator: ServiceOperator;
let clusterVip: string;
let localVip: string;

/** The holder's own pod must reply, and must see the client's address. */
async function untilLocalServed({ lab }: KubernetesCluster, holder: string): Promise<void> {
  await pods.observer.waitForTenure(localVip, holder);
  await pods.untilReply(localVip, new RegExp(`^${holder} ${lab.client.address}$`));
  await pods.assertNeverTwoHolders();
}

async function untilServed(
  cluster: KubernetesCluster,
  by: 'worker' | 'control plane',
): Promise<void> {
  await pods.observer.waitForHolder(clusterVip, (name) => (name === 'n4') === (by === 'worker'));
  await pods.untilReply(clusterVip, /^n2 /);
  await untilLocalServed(cluster, by === 'worker' ? 'n4' : 'n2');
}

/**
 * Waits until every node has rules for both VIPs in this mode, and none in the other. An earlier
 * SYN would leave a conntrack entry without DNAT, which breaks its source port for two minutes.
 */
async function untilProxyMode(
  { controlPlane, worker }: KubernetesCluster,
  wanted: ProxyMode,
): Promise<void> {
  for (const { name, system } of [...controlPlane, worker]) {
    for (const [mode, argv] of Object.entries(listRules)) {
      await until(
        async () => {
          const { stdout } = await system.exec(argv);
          return [clusterVip, localVip].every((vip) => stdout.includes(vip) === (mode === wanted));
        },
        { everyMs: 500, what: `only ${wanted} rules on ${name}` },
      );
    }
  }
}

async function assertKubeletHidden({ lab }: KubernetesCluster): Promise<void> {
  const checks = [clusterVip, localVip].map(async (vip) => {
    const { address } = lab.host(await pods.observer.waitForHolder(vip));
    await until(() => pods.accepts({ host: address, port: KUBELET_PORT }), { what: 'the kubelet' });
    assert.equal(await pods.accepts({ host: vip, port: KUBELET_PORT }), false);
  });
  await Promise.all(checks);
}

/** A holder cannot resolve its own VIP by ARP, so this relies on kube-proxy's output rules. */
async function untilNodesReachVips({ controlPlane, worker }: KubernetesCluster): Promise<void> {
  for (const { name, system } of [...controlPlane, worker]) {
    for (const vip of [clusterVip, localVip]) {
      const read = `timeout 2 bash -c 'head -c 3 </dev/tcp/${vip}/${ports.tcp}'`;
      await until(async () => /^n[24] /.test(await system.sh(read)), {
        what: `${name} to reach ${vip}`,
      });
    }
  }
}

function isNotWorker(name: string): boolean {
  return name !== 'n4';
}

/** The worker is the preferred holder, but only a command moves a VIP from a working one. */
async function moveToWorker(): Promise<void> {
  await until(
    async () => {
      await operator.untilComplete();
      await operator.holdfast('service rebalance');
      const holders = await Promise.all([clusterVip, localVip].map((it) => operator.holderOf(it)));
      return !holders.some(isNotWorker);
    },
    { everyMs: 500, what: 'the worker to hold the VIPs' },
  );
}

/** No new connection has failed and no established one was lost, since the traffic started. */
async function assertUnharmed(traffic: ServiceTraffic, vips: readonly string[]): Promise<void> {
  await traffic.served();
  await traffic.settled();
  for (const vip of vips) {
    const report = await traffic.report(vip);
    assert.ok(report.established.length > 0);
    assert.deepEqual({ vip, ...harm(report) }, { vip });
  }
}

/** The status of a pod's Ready condition, and its reason if there is one. */
async function readiness(cluster: KubernetesCluster, pod: string): Promise<string> {
  const ready = '.status.conditions[?(@.type=="Ready")]';
  const output = `--output=jsonpath={${ready}.status} {${ready}.reason}`;
  return (await cluster.kubectl('get', 'pod', pod, output)).trim();
}

export const serviceScenarios: Readonly<Record<string, Scenario>> = {
  async 'kubectl expose gets a VIP that serves TCP and UDP, and no other port'(cluster) {
    pods = await ExposedPods.start(cluster);
    operator = new ServiceOperator(cluster);
    await Promise.all([
      pods.run('web', cluster.node('n2')),
      pods.run('web', cluster.worker),
      pods.run('solo', cluster.worker),
      operator.addPool().then(() => operator.connect()),
    ]);
    clusterVip = await pods.expose('cluster', 'pod=web-n2');
    localVip = await pods.expose('local', 'app=web', localPolicy);
    await untilProxyMode(cluster, 'iptables');
    await untilServed(cluster, 'control plane');
    await untilNodesReachVips(cluster);
    await assertKubeletHidden(cluster);
    for (const name of ['cluster', 'local']) {
      const check = await operator.holdfast(`service check ${name}`);
      assert.match(check, /^endpoints .* OK +the pods accept connections/m);
    }
  },

  async 'rebalancing moves the VIPs from the excluded control-plane nodes to a speaker'(cluster) {
    await operator.joinSpeaker();
    await moveToWorker();
    await untilServed(cluster, 'worker');
  },

  async 'a VIP with the Local policy follows the ready endpoints'(cluster) {
    await cluster.kubectl('label', 'pod', 'web-n4', 'app-');
    await untilLocalServed(cluster, 'n2');
    await cluster.kubectl('label', 'pod', 'web-n4', 'app=web');
    await cluster.kubectl('label', 'pod', 'web-n2', 'app-');
    await untilLocalServed(cluster, 'n4');
    await cluster.kubectl('label', 'pod', 'web-n2', 'app=web');
  },

  async 'connections survive a drain and a rolling restart of all agents'(cluster) {
    const vips = [clusterVip, localVip];
    await using traffic = await ServiceTraffic.start(cluster.lab, vips);
    await operator.holdfast('member drain n4');
    const holders = await Promise.all(vips.map((it) => operator.holderOf(it, isNotWorker)));
    await assertUnharmed(traffic, vips);

    // Neither a returning member nor another Service moves a VIP.
    await operator.holdfast('member undrain n4');
    await operator.holderOf(await pods.expose('other', 'pod=web-n2'));
    await cluster.kubectl('delete', 'service', 'other');
    await assertUnharmed(traffic, vips);
    assert.deepEqual(await Promise.all(vips.map((it) => operator.holderOf(it))), holders);

    // Starting with the holder makes the VIPs move more than once.
    const first = cluster.node(holders[0] ?? '');
    await operator.restartAgents([first, ...cluster.nodes.filter((node) => node !== first)]);
    await assertUnharmed(traffic, vips);
    await pods.assertNeverTwoHolders();
  },

  async 'connections to a Local pod survive its termination grace period'(cluster) {
    const holder = await operator.holderOf(localVip);
    {
      await using traffic = await ServiceTraffic.start(cluster.lab, [localVip]);
      await cluster.kubectl('delete', 'pod', `web-${holder}`, '--grace-period=600', '--wait=false');
      await untilLocalServed(cluster, holder === 'n4' ? 'n2' : 'n4');
      await assertUnharmed(traffic, [localVip]);
      const { established } = await traffic.report(localVip);
      assert.ok(established.some(({ node }) => node === holder));
    }
    await until(
      async () =>
        !(await cluster.kubectl('get', 'pods', '--output=name')).includes(`web-${holder}`),
      { everyMs: 500, what: 'the pod to exit after its last client' },
    );
    await pods.run('web', cluster.node(holder));
  },

  async 'a rebooted holder gets no VIP that others can serve until it forwards'(cluster) {
    const { worker, lab } = cluster;
    // Only the worker can hold this one, and its endpoint stays ready whatever the node does.
    const spec = { ...localPolicy, publishNotReadyAddresses: true };
    const soloVip = await pods.expose('solo', 'app=solo', spec);
    const vips = [clusterVip, localVip];
    await moveToWorker();
    await untilServed(cluster, 'worker');
    await worker.powerOff();
    await untilServed(cluster, 'control plane');

    await using traffic = await ServiceTraffic.start(lab, vips);
    await worker.powerOn({ kubelet: false });
    for (const node of cluster.nodes) {
      await operator.untilStatus(
        `${node.name} to report that ${soloVip} is not forwarded`,
        ({ verdict, services }) =>
          verdict !== 'healthy' &&
          services?.vips.find(({ address }) => address === soloVip)?.state === 'not-forwarded',
        node,
      );
    }
    // As the only node without the exclusion label, the worker would otherwise be the first choice.
    const former = await operator.holderOf(clusterVip);
    await operator.holdfast(`member drain ${former}`);
    assert.notEqual(await operator.holderOf(clusterVip, (name) => name !== former), 'n4');
    await operator.holdfast(`member undrain ${former}`);
    await assertUnharmed(traffic, [clusterVip]);

    await worker.startKubelet();
    await pods.untilReply(soloVip, /^n4 /);
    await operator.untilComplete();
    await assertUnharmed(traffic, [clusterVip]);
    await pods.assertNeverTwoHolders();
    await cluster.kubectl('delete', 'service', 'solo');
  },

  async 'with --mark-dead-pods, clients leave the pods of a dead node'(cluster) {
    const { worker, lab } = cluster;
    // With `keep`, a node that is cut off would go on answering the observer.
    await operator.setOnQuorumLoss('release');
    await operator.connect('--mark-dead-pods');
    await cluster.kubectl('expose', 'pod', 'solo-n4', '--name=solo');
    const vip = await pods.expose('spread', 'app=web');
    await cluster.waitUntilReady('pods', '--all');
    await pods.untilReply(vip, /^n4 /);
    await using traffic = await ServiceTraffic.start(lab, [vip], { connectTimeoutMs: 3_000 });

    await worker.system.sh('systemctl stop holdfast');
    await lasting(BEYOND_DEAD_NODE_VERDICT_MS);
    assert.equal(await readiness(cluster, 'web-n4'), 'True');

    await lab.switch.cut('n4');
    const marked = await until(
      async () => {
        const found = await readiness(cluster, 'web-n4');
        return found !== 'True' && found;
      },
      { everyMs: 500, what: 'the pod on the dead node to be not ready' },
    );
    // Kubernetes' own node controller gives no reason.
    assert.equal(marked, 'False NodeUnreachable');
    await traffic.served(40);
    const dead = await until(
      async () => (await operator.kubernetesStatus()).controller.deadNodes?.[0],
      { everyMs: 500, what: 'the status to name the dead node' },
    );
    assert.partialDeepStrictEqual(dead, { name: 'n4', keptPods: 1, keptBecause: 'last-endpoints' });

    // The kubelet undoes the mark.
    await lab.switch.heal();
    await cluster.waitUntilReady('pods', '--all');
    await pods.untilReply(vip, /^n4 /);
    await worker.system.sh('systemctl start holdfast');
    await cluster.kubectl('delete', 'service', 'solo', 'spread');
    await operator.connect('--no-mark-dead-pods');
  },

  async 'Service VIPs work with kube-proxy in nftables mode'(cluster) {
    const kubectl = (...args: readonly string[]): Promise<string> =>
      cluster.kubectl('--namespace=kube-system', ...args);
    const config = await kubectl(
      'get',
      'configmap/kube-proxy',
      '-o=jsonpath={.data.config\\.conf}',
    );
    const data = { 'config.conf': config.replace(/^mode: .*/m, 'mode: nftables') };
    await kubectl('patch', 'configmap/kube-proxy', '--patch', JSON.stringify({ data }));
    await kubectl('delete', 'pods', '--selector=k8s-app=kube-proxy', '--wait=false');
    await untilProxyMode(cluster, 'nftables');
    await moveToWorker();
    await untilServed(cluster, 'worker');
    await untilNodesReachVips(cluster);
    await assertKubeletHidden(cluster);
    // The control-plane VIP works in this mode too.
    await kubectl('rollout', 'status', 'daemonset/kube-proxy');
  },

  async 'without API servers, Service VIPs fail over and return after all agents restart'(cluster) {
    const { controlPlane, lab } = cluster;
    const onControlPlane = (line: string): Promise<unknown> =>
      Promise.all(controlPlane.map(({ system }) => system.sh(line)));
    await moveToWorker();
    await untilServed(cluster, 'worker');
    await onControlPlane('systemctl stop kubelet && kill -KILL $(pidof kube-apiserver)');
    await lab.switch.cut('n4');
    await untilServed(cluster, 'control plane');

    await onControlPlane('systemctl stop holdfast');
    await until(() => pool.every((vip) => pods.observer.holder(vip) === null), {
      what: 'all Service VIPs to be released',
    });
    await lab.switch.heal();
    await onControlPlane('systemctl start holdfast');
    await pods.untilReply(clusterVip, /^n2 /);
    await untilLocalServed(cluster, await operator.holderOf(localVip));
    await onControlPlane('! pidof kube-apiserver');
  },
};

/** These follow the others, which leave the API servers stopped. */
export const scenariosWithoutApi: Readonly<Record<string, Scenario>> = {
  async 'with two of three voters off, live holders keep their VIPs and adopt the others'(cluster) {
    const { lab } = cluster;
    const victims = [cluster.node('n1'), cluster.node('n3')];
    await operator.setOnQuorumLoss('keep');
    await operator.move(clusterVip, ['n1', 'n3']);
    await operator.untilComplete();
    const survivor = await operator.holderOf(localVip);
    await untilLocalServed(cluster, survivor);
    await using traffic = await ServiceTraffic.start(lab, [clusterVip, localVip]);

    await Promise.all(victims.map((node) => node.powerOff()));
    await pods.observer.waitForHolder(clusterVip, (name) => ['n2', 'n4'].includes(name));
    await traffic.served();
    const adoptedAt = monotonicMs();
    await assertUnharmed(traffic, [localVip]);
    assert.equal(pods.observer.holder(localVip), survivor);

    // The quorum returns with two nodes that cannot forward.
    await Promise.all(victims.map((node) => node.powerOn({ kubelet: false })));
    await operator.holderOf(clusterVip, (name) => ['n2', 'n4'].includes(name));
    await operator.untilStatus('a quorum', ({ services }) => services?.impaired?.length === 2);
    await assertUnharmed(traffic, [localVip]);
    assert.deepEqual((await traffic.report(clusterVip, adoptedAt)).failed, []);
    const claims = pods.observer.changes.filter(({ at }) => at > adoptedAt);
    assert.deepEqual(
      claims.filter(({ host }) => host === 'n1' || host === 'n3'),
      [],
    );
  },
};
