/**
 * A node of a spread Service that cannot serve, and whose agent does not say so. The API server and
 * kube-proxy are real. test/unit/services/probe.test.ts checks how soon such a node is left out.
 */
import assert from 'node:assert/strict';
import { after, before, type TestContext, test } from 'node:test';
import { defined } from '../../../src/base/assert.ts';
import { harm, ServiceTraffic } from '../../kubernetes/service-traffic.ts';
import { patienceMs, until } from '../harness/clock.ts';
import type { Host } from '../harness/host.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { shell } from '../harness/proxied-cluster.ts';
import { Sampler } from '../harness/sampler.ts';
import { untilStatus, untilWarning } from '../harness/service.ts';
import { SpreadCluster } from '../harness/spread-cluster.ts';

const web = ['10.77.0.230', 'fd77::230'];
const all = 'n2,n3,n4';

let lab: Lab;
let cluster: SpreadCluster;
let client: Sampler;
/** A node with a pod, which holds neither VIP. */
let victim: Host;

before(async () => {
  lab = await createLab({ hosts: 4, ipv6: true });
  cluster = await SpreadCluster.form(lab);
  client = await Sampler.start(lab.client);
  // A CNI has such a rule. It keeps the kernel translating open connections without kube-proxy.
  const masquerade = 'type nat hook postrouting priority 0; oifname "none" masquerade;';
  for (const host of cluster.workers)
    await shell(host, `nft 'table inet cni { chain c { ${masquerade} }; }'`);
  await cluster.expose('web', web);
});
after(() => lab?.close());

async function chooseVictim(): Promise<void> {
  await client.untilNodes(web, all);
  const holders = await Promise.all(web.map((vip) => cluster.holderOf(vip)));
  victim = defined(
    cluster.workers.findLast((host) => !holders.includes(host)),
    'a node without a VIP',
  );
}

async function startTraffic(): Promise<ServiceTraffic> {
  const options = { keptAtOnce: 30, silenceTimeoutMs: patienceMs };
  const traffic = await ServiceTraffic.start(lab, web, options);
  await traffic.served(30);
  return traffic;
}

async function stopProxy(): Promise<void> {
  await defined(cluster.base.proxies.get(victim), 'its kube-proxy').stop();
}

/** Each fault fails the victim's new connections, and returns the function that repairs it. */
const faults = {
  async 'drops forwarded packets'() {
    const chain = 'chain c { type filter hook forward priority 0; ct state new drop; }';
    await shell(victim, `nft 'table inet broken { ${chain}; }'`);
    return () => shell(victim, 'nft delete table inet broken');
  },
  async 'loses kube-proxy and its rules'() {
    await stopProxy();
    await shell(
      victim,
      'nft delete table ip kube-proxy || true; ' +
        'nft delete table ip6 kube-proxy || true; iptables -t nat -F; ip6tables -t nat -F',
    );
    return async () => cluster.base.startProxy(victim);
  },
};

async function assertLeftOut(t: TestContext, fault: keyof typeof faults): Promise<void> {
  await using traffic = await startTraffic();
  const repair = await faults[fault]();
  const startedAt = performance.now();
  try {
    const reason = new RegExp(`${victim.name} is left out of spread Services: .* answer probes`);
    await untilWarning(lab.host('n1'), reason);
    t.diagnostic(`status named it after ${Math.round(performance.now() - startedAt)} ms`);
    const others = cluster.workers.filter((host) => host !== victim).map(({ name }) => name);
    await client.untilNodes(web, others.join());
    await traffic.settled();
    for (const vip of web) {
      const { lost, established } = await traffic.report(vip);
      assert.deepEqual(lost, [], vip);
      assert.ok(established.some(({ node }) => node === victim.name));
    }
  } finally {
    await repair();
  }
  await client.untilNodes(web, all);
}

for (const fault of ['drops forwarded packets', 'loses kube-proxy and its rules'] as const) {
  test(`a node whose agent is stopped is left out while it ${fault}`, async (t) => {
    await chooseVictim();
    await victim.stopAgent(60_000);
    try {
      await assertLeftOut(t, fault);
    } finally {
      await victim.startAgent();
    }
  });
}

test('a node whose agent runs is left out when it loses kube-proxy and its rules', async (t) => {
  await chooseVictim();
  await assertLeftOut(t, 'loses kube-proxy and its rules');
});

test('a holder whose agent is killed passes the probe, and keeps its share', async () => {
  const [n1, holder] = [lab.host('n1'), await cluster.holderOf('10.77.0.230')];
  await holder.killAgent();
  try {
    const probes = `ip saddr ${n1.address} tcp flags == syn counter`;
    const chain = `chain c { type filter hook forward priority 0; ${probes}; }`;
    await shell(holder, `nft 'table inet probes { ${chain}; }'`);
    const hasTen = async (): Promise<boolean> =>
      /packets \d\d/.test(await shell(holder, 'nft list table inet probes'));
    await until(hasTen, { everyMs: 500, what: 'ten forwarded probes' });
    const { services } = await untilStatus(n1, 'a status', () => true);
    assert.deepEqual([services?.impaired, services?.spread?.leftOut], [[], []]);
    await client.untilNodes(web, all);
  } finally {
    await holder.startAgent();
  }
});

test('a node whose agent hangs is left out until the agent continues', async () => {
  await chooseVictim();
  const others = cluster.workers.filter((host) => host !== victim).map(({ name }) => name);
  victim.pauseAgent();
  try {
    await client.untilNodes(web, others.join());
  } finally {
    victim.resumeAgent();
  }
  await client.untilNodes(web, all);
});

test('a node whose agent is stopped keeps its share although a firewall drops its port', async () => {
  await chooseVictim();
  const holder = await cluster.holderOf('10.77.0.230');
  await victim.stopAgent(60_000);
  const rules = `ip saddr ${holder.address} tcp dport 7443 counter; tcp dport 7443 drop`;
  const chain = `chain c { type filter hook input priority 0; ${rules}; }`;
  await shell(victim, `nft 'table inet closed { ${chain}; }'`);
  try {
    const hasTen = async (): Promise<boolean> =>
      /packets \d\d/.test(await shell(victim, 'nft list table inet closed'));
    await until(hasTen, { everyMs: 500, what: 'ten probes of the port' });
    await client.untilNodes(web, all);
  } finally {
    await shell(victim, 'nft delete table inet closed');
    await victim.startAgent();
  }
});

test('a running agent responds to the probe that tells it from a hung one', async () => {
  await chooseVictim();
  const code = `import { systemClock } from '${import.meta.resolve('../../../src/base/clock.ts')}';
    import { programAnswer } from '${import.meta.resolve('../../../src/base/tcp-probe.ts')}';
    const target = { address: '${victim.address}', port: 7443 };
    console.log(await programAnswer(systemClock(), target, ${patienceMs}));`;
  const command = `${process.execPath} --input-type=module -e "${code}"`;
  assert.equal((await shell(await cluster.holderOf('10.77.0.230'), command)).trim(), 'responds');
});

test('a restart of kube-proxy costs no connection', async () => {
  await chooseVictim();
  const n1 = lab.host('n1');
  const untilImpaired = (count: number): Promise<unknown> =>
    untilStatus(n1, `${count} impaired`, ({ services }) => services?.impaired?.length === count);
  await untilImpaired(0);
  await using traffic = await startTraffic();
  await stopProxy();
  await untilImpaired(1);
  await client.untilNodes(web, all);
  cluster.base.startProxy(victim);
  await untilImpaired(0);
  await traffic.served(10);
  await traffic.settled();
  for (const vip of web) assert.deepEqual(harm(await traffic.report(vip)), {}, vip);
});
