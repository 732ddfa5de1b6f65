/** What the agents conclude from a real kube-proxy when its mode or its Node changes. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { kubernetesMinor } from '../../kubernetes/binaries.ts';
import { until } from '../harness/clock.ts';
import { untilCleared, untilFinding } from '../harness/findings.ts';
import type { Host } from '../harness/host.ts';
import { startKubeProxy } from '../harness/kube-node.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { ProxiedCluster, shell } from '../harness/proxied-cluster.ts';
import { untilHealthy, untilStatus } from '../harness/service.ts';

const local = { externalTrafficPolicy: 'Local' };
const web = '10.77.0.210';
const nodePath = '/api/v1/nodes/n2';

let lab: Lab;
let cluster: ProxiedCluster;
/** Its kube-proxy starts in iptables mode. */
let n2: Host;

before(async () => {
  lab = await createLab({ hosts: 4, ipv6: true });
  n2 = lab.host('n2');
  cluster = await ProxiedCluster.form(lab);
  await cluster.addNodes();
  await cluster.expose('web', [2], { spec: local, annotations: { 'holdfast/addresses': web } });
  await cluster.served(['web']);
  await untilHealthy(cluster.members);
});
after(() => lab?.close());

async function restartProxy(flags: readonly string[]): Promise<void> {
  await cluster.proxies.get(n2)?.stop();
  cluster.proxies.set(n2, startKubeProxy(cluster.api, n2, flags));
}

const curl = (options: string, url: string): Promise<string> =>
  shell(n2, `curl -s --noproxy '*' ${options} ${url} || true`);

/** Counts the agent's connections to a port on its own host, and waits for this many more. */
async function untilProbed(port: number, count: number): Promise<void> {
  const rule = `tcp dport ${port} tcp flags == syn counter`;
  const chain = `chain c { type filter hook output priority -300; ${rule}; }`;
  await shell(n2, `nft 'table inet probes { ${chain}; }'`);
  const counted = async (): Promise<number> =>
    Number(/packets (\d+)/.exec(await shell(n2, 'nft list table inet probes'))?.[1]);
  await until(async () => (await counted()) >= count, {
    everyMs: 500,
    what: `${count} probes of port ${port}`,
  });
  await shell(n2, 'nft delete table inet probes');
}

async function assertNoneImpaired(): Promise<void> {
  const { services, verdict, warnings } = await untilStatus(lab.host('n1'), 'a status', () => true);
  assert.deepEqual([services?.impaired, verdict], [[], 'healthy'], warnings.join('\n'));
}

test('the remedy for a device that IPVS mode has left is to delete it', async () => {
  // Without a flag, kube-proxy chooses iptables mode itself.
  await restartProxy([]);
  await shell(n2, `ip link add kube-ipvs0 type bridge; ip addr add ${web} dev kube-ipvs0`);
  try {
    const remedy = /has left IPVS mode.*`ip link delete kube-ipvs0`/s;
    await untilFinding(cluster.members, 'degraded', 'kube-proxy-strict-arp', remedy);
    assert.match((await n2.cli(['doctor'])).stdout, remedy);

    // Only kube-proxy can tell that the mode has changed.
    await restartProxy(['--metrics-bind-address=127.0.0.1:10250']);
    const both = /without strictARP.*ipvs.strictARP.*delete the device kube-ipvs0/;
    await untilFinding(cluster.members, 'degraded', 'kube-proxy-strict-arp', both);
  } finally {
    await shell(n2, 'ip link delete kube-ipvs0');
    await restartProxy([]);
  }
  await untilCleared(cluster.members, 'kube-proxy-strict-arp');
});

test('health check ports that move to another address are no fault', async () => {
  // The Node's address becomes another than the member's, as on a host with two networks.
  const address = '10.78.0.12';
  await shell(n2, `ip addr add ${address}/32 dev lo`);
  const addresses = [address, n2.address6].map((it) => ({ type: 'InternalIP', address: it }));
  await cluster.api.call('PATCH', `${nodePath}/status`, { status: { addresses } });
  // Before Kubernetes 1.31, nftables mode is switched off, but this flag has the same effect. It
  // must name both families. Otherwise the IPv6 half of kube-proxy races for each port on 0.0.0.0.
  const onlyNodeAddresses = `--nodeport-addresses=${address}/32,${n2.address6}/128`;
  await restartProxy([kubernetesMinor < 31 ? onlyNodeAddresses : '--proxy-mode=nftables']);
  const healthCheckNodePort = 30_100;
  await cluster.expose('late', [2], { spec: { ...local, healthCheckNodePort } });
  try {
    const answerAt = (host: string): Promise<string> =>
      curl('', `http://${host}:${healthCheckNodePort}/healthz`);
    await until(async () => (await answerAt(address)).includes('localEndpoints'), {
      everyMs: 300,
      what: "an answer at the Node's address",
    });
    assert.equal(await answerAt(n2.address), '');
    await untilProbed(healthCheckNodePort, 8);
    await cluster.served(['late']);
    await assertNoneImpaired();
  } finally {
    await cluster.remove('late');
  }
});

const removals = {
  'the autoscaler has marked': async (): Promise<void> => {
    const taints = [{ key: 'ToBeDeletedByClusterAutoscaler', effect: 'NoSchedule' }];
    await cluster.api.call('PATCH', nodePath, { spec: { taints } });
  },
  'only a finalizer keeps': async (): Promise<void> => {
    await cluster.api.call('PATCH', nodePath, { metadata: { finalizers: ['example.com/keep'] } });
    await cluster.api.call('DELETE', nodePath);
  },
};

for (const [at, [how, remove]] of Object.entries(removals).entries()) {
  test(`a Node that ${how} gives up its VIPs, and its kube-proxy counts as healthy`, async () => {
    const name = `spread-${at}`;
    const untilReason = (expected: string): Promise<unknown> => {
      let reason: string | undefined;
      const matches = async (): Promise<boolean> => {
        const [vip] = await cluster.vips(name);
        reason = vip?.spread?.find((it) => it.name === 'n2')?.reason;
        return reason === expected;
      };
      return until(matches, { everyMs: 300, what: `the reason "${expected}"`, saw: () => reason });
    };
    await cluster.api.call('PATCH', nodePath, { spec: { taints: null } });
    await cluster.expose(name, [2, 3], {
      spec: { ...local, ports: [{ name: 'http', port: 80 }] },
      annotations: { 'holdfast/spread': 'true' },
    });
    await untilReason('');
    // A cordon alone would not move this Service, because it has a UDP port.
    const udp = `udp-${at}`;
    await cluster.expose(udp, [2], { spec: local });
    await cluster.served([udp]);
    await cluster.api.call('PATCH', `/api/v1/namespaces/default/services/${udp}`, {
      spec: { externalTrafficPolicy: 'Cluster' },
    });
    await remove();
    // Before Kubernetes 1.30, kube-proxy's health does not depend on its Node.
    const expected = kubernetesMinor < 30 ? '200' : '503';
    const health = (): Promise<string> =>
      curl("-o /dev/null -w '%{http_code}'", 'http://127.0.0.1:10256/healthz');
    await until(async () => (await health()) === expected, { everyMs: 300, what: expected });
    await untilProbed(10_256, 4);
    await assertNoneImpaired();
    await untilReason('its Node is cordoned');
    await until(async () => (await cluster.vips(udp)).every(({ holder }) => holder !== 'n2'), {
      everyMs: 300,
      what: 'the VIPs with a UDP port to leave n2',
    });
    await cluster.served(['web', name, udp]);
  });
}
