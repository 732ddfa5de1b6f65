/** The Service probe and `service check`, with real kube-proxy and a client, in IPv4 and IPv6. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import type { DoctorDocument } from '../../../src/cli/doctor/check.ts';
import type { CheckStep, ServiceCheck } from '../../../src/cluster/service-probes.ts';
import { askStatus } from '../harness/agent-view.ts';
import { lasting, until } from '../harness/clock.ts';
import type { Host } from '../harness/host.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { ProxiedCluster, shell } from '../harness/proxied-cluster.ts';
import { addRouter, type Router } from '../harness/router.ts';
import { addSecondNetwork } from '../harness/second-network.ts';
import { untilHealthy, untilStatus, untilWarning } from '../harness/service.ts';

const plain = ['a', 'b', 'c'];
const local = { externalTrafficPolicy: 'Local' };
const inSecondPool = { annotations: { 'holdfast/pool': 'second' } };

let lab: Lab;
let cluster: ProxiedCluster;
let router: Router;
let [n1, n2, n3] = [] as unknown as [Host, Host, Host];

before(async () => {
  lab = await createLab({ hosts: 4, ipv6: true });
  [n1, n2, n3] = [lab.host('n1'), lab.host('n2'), lab.host('n3')];
  router = await addRouter(lab);
  await addSecondNetwork(lab, router);
  const noFilter = ['all', 'eth0', 'eth1']
    .map((link) => `net.ipv4.conf.${link}.rp_filter=0`)
    .join(' ');
  await shell(router, 'for link in all near; do sysctl net.ipv4.conf.$link.rp_filter=0; done');
  for (const host of lab.hosts) {
    await shell(host, `sysctl ${noFilter}; ip route replace default via ${router.address}`);
    await shell(host, `ip -6 route replace default via ${router.address6}`);
  }
  cluster = await ProxiedCluster.form(lab);
});
after(() => lab?.close());

function onSwitch(script: string): Promise<string> {
  return shell({ namespace: lab.switchNamespace }, script);
}

function untilImpaired(...hosts: Host[]): Promise<unknown> {
  const names = hosts.map(({ name }) => name).join();
  return untilStatus(
    n1,
    `impaired members: ${names}`,
    ({ services }) => `${services?.impaired?.map(({ name }) => name).sort()}` === names,
  );
}

/** Returns the first step that fails, or else the first with a warning. */
async function untilCheck(name: string, pattern: RegExp): Promise<CheckStep | undefined> {
  let check: ServiceCheck | undefined;
  const first = (): CheckStep | undefined =>
    check?.firstFailure ?? check?.steps.find(({ status }) => status === 'warn');
  await until(
    async () => {
      check = await cluster.check(name);
      return pattern.test(`${check.verdict} ${first()?.step}: ${first()?.message}`);
    },
    { everyMs: 500, what: `a check of ${name} like ${pattern}`, saw: () => JSON.stringify(check) },
  );
  return first();
}

async function holders(names: readonly string[], from?: Router['client']): Promise<string[]> {
  return (await cluster.served(names, from)).map(({ holder }) => holder ?? '');
}

/** Runs `action` while only `host` can get VIPs. */
async function onlyOn(host: Host, action: () => Promise<unknown>): Promise<void> {
  const label = async (value: string | null): Promise<void> => {
    for (const { name } of cluster.members.filter((it) => it !== host)) {
      const labels = { 'node.kubernetes.io/exclude-from-external-load-balancers': value };
      await cluster.api.call('PATCH', `/api/v1/nodes/${name}`, { metadata: { labels } });
    }
  };
  await label('');
  await action();
  await label(null);
}

async function moveTo(host: Host, names: readonly string[]): Promise<void> {
  const isThere = async (): Promise<boolean> => {
    await n1.cli(['service', 'rebalance']);
    return (
      (await cluster.vips(...names)).filter(({ holder }) => holder === host.name).length ===
      2 * names.length
    );
  };
  await onlyOn(host, () => until(isThere, { what: `${names} on ${host.name}` }));
}

test('a holder that is not a Kubernetes node is DEGRADED until it becomes one', async () => {
  await cluster.expose('a', [4]);
  for (const host of cluster.members) {
    assert.equal(
      (await untilWarning(host, /holds it, but it is not a Kubernetes node/)).verdict,
      'degraded',
    );
  }
  assert.equal(await cluster.get('10.77.0.200'), null);
  await untilCheck('a', /^fail holder: n\d matches no Kubernetes Node/);
  await cluster.addNodes();
  for (const name of ['b', 'c']) await cluster.expose(name, [4]);
  await cluster.served(plain);
  await untilImpaired();
  await untilHealthy(cluster.members);
});

test('service check passes for a working Service, whose application sees no probe', async (t) => {
  const accepted = async (): Promise<number> =>
    Number(await cluster.get('10.77.0.200', lab.client, 30));
  const first = await accepted();
  await untilCheck('default/a', /^ok/);
  const text = await n2.must(['service', 'check', '-n', 'default', 'a']);
  t.diagnostic(text);
  assert.match(text, /^arp +fd77::200 +OK +NDP requests from n\d.* are answered$/m);
  assert.match(text, /^endpoints +10.77.0.200 +OK +the pods accept connections to port 80$/m);
  assert.equal(await accepted(), first + 1);
});

test('a holder without a pod network loses its VIPs, also if it is the leader', async () => {
  await moveTo(n1, plain);
  await cluster.podRoutes(n1, 'del');
  assert.ok(!(await holders(plain)).includes('n1'));
  await untilWarning(n3, /n1 cannot forward Service traffic: it does not answer probes/);
  await untilHealthy(cluster.members);
  assert.match(await n1.must(['events']), /n1 fails the Service probe/);
  await cluster.podRoutes(n1, 'add');
  await untilImpaired();
});

test('a node that returns without a pod network gets no VIP in a failover', async () => {
  await moveTo(n2, plain);
  await n3.killAgent();
  await cluster.podRoutes(n3, 'del');
  await n3.startAgent();
  await untilWarning(n1, /n3 cannot forward Service traffic: it does not answer probes/);
  await n2.stopAgent();
  assert.deepEqual(new Set(await holders(plain)), new Set(['n1']));
  await n2.startAgent();
  await cluster.podRoutes(n3, 'add');
  await untilImpaired();
});

test('a Local VIP leaves a node that cannot reach its own pod', async () => {
  await cluster.expose('local', [2, 3], { spec: local });
  await moveTo(n2, ['local']);
  await shell(n2, 'ip route add blackhole 10.244.2.2; ip route add blackhole fd44:2::2');
  assert.deepEqual(await holders(['local']), ['n3', 'n3']);
  await shell(n2, 'ip route del blackhole 10.244.2.2; ip route del blackhole fd44:2::2');
  await untilImpaired();
  await cluster.remove('local');
});

test('source ranges, network policies and broken pods move nothing', async (t) => {
  const ranges = (...hosts: Host[]): object => ({
    loadBalancerSourceRanges: hosts.flatMap((it) => [`${it.address}/32`, `${it.address6}/128`]),
  });
  await cluster.expose('ranges', [4], { spec: ranges(lab.client) });
  await cluster.expose('one-member', [4], { spec: ranges(lab.client, n2) });
  await cluster.expose('policy', [2, 3], { spec: local });
  await cluster.expose('half', [1, 4]);
  await cluster.expose('hung', [1]);
  await cluster.expose('closed', [4], { targetPort: 8081 });
  await cluster.expose('empty', []);
  const names = ['ranges', 'one-member', 'policy', 'half', 'hung', 'closed', 'empty'];
  await cluster.served(names.slice(0, 5));
  await untilImpaired();
  const failures = (): number => n1.agentLog.split('services.probe-failed').length;
  const [vips, failuresBefore] = [await cluster.vips(...names), failures()];

  const filter = (host: Host, rules: string): Promise<string> =>
    shell(
      { namespace: `${host.namespace}pod` },
      `nft 'table inet isolation { chain in { type filter hook input priority 0
        ${rules} tcp dport 8080 drop; }; }'`,
    );
  const onlyClient =
    `ip saddr ${lab.client.address} accept; ` + `ip6 saddr ${lab.client.address6} accept;`;
  await Promise.all([filter(n1, ''), filter(n2, onlyClient), filter(n3, onlyClient)]);
  const silent = (await cluster.vips('policy', 'hung')).map(({ address }) => address).sort();
  await untilStatus(
    n1,
    `silence of ${silent}`,
    ({ services }) => `${services?.silent?.toSorted()}` === `${silent}`,
  );
  await untilCheck('ranges', /^warn endpoints: .*loadBalancerSourceRanges/);
  await untilCheck('half', /^warn endpoints: the pods accept only/);
  await untilCheck('hung', /^fail endpoints: a SYN to port 80 gets no answer/);
  await untilCheck('closed', /^fail endpoints: the pods refuse connections to port 80/);
  await untilCheck('empty', /^fail endpoints: no ready IPv4 endpoint/);
  t.diagnostic((await n1.cli(['service', 'check', 'closed'])).stdout);
  await lasting(5_000);

  await cluster.served([...plain, 'ranges', 'one-member', 'policy']);
  assert.deepEqual([await cluster.vips(...names), failures()], [vips, failuresBefore]);
  assert.equal((await askStatus(n1)).verdict, 'healthy');
  await cluster.remove(...names);
  for (const { namespace } of cluster.members)
    await shell({ namespace: `${namespace}pod` }, 'nft flush ruleset');
});

test('service check explains a Service without an address', async () => {
  await cluster.expose('pending', [4], inSecondPool);
  await cluster.api.createService('foreign', { loadBalancerClass: 'example.com/other' });
  await cluster.api.createService('taken', { loadBalancerIP: '10.77.0.200' });
  assert.match((await untilCheck('pending', /^fail pool/))?.hint ?? '', /add a pool/);
  await untilCheck('foreign', /^fail pool: Holdfast does not manage/);
  await untilCheck('taken', /^fail address: .*10.77.0.200/);
  assert.equal((await n1.cli(['service', 'check', 'taken'])).code, 1);
  assert.match((await n1.cli(['service', 'check', 'typo'])).stderr, /there is no Service typo/);
  await cluster.remove('pending', 'foreign', 'taken');
});

test('a new Service leaves a node whose kube-proxy misses it, and older ones stay', async () => {
  await moveTo(n3, plain);
  const cut = `ip saddr ${lab.client.address} tcp sport 6443 drop`;
  await shell(
    n3,
    `nft 'table inet stale { chain in { type filter hook input priority 0; ${cut}; }; }'`,
  );
  await onlyOn(n3, async () => {
    await cluster.expose('new', [4]);
    assert.ok(!(await holders(['new'])).includes('n3'));
    await untilWarning(n1, /n3 cannot forward Service traffic: it does not answer probes/);
    assert.deepEqual(new Set(await holders(plain)), new Set(['n3']));
  });
  await shell(n3, 'nft delete table inet stale');
  await untilImpaired();
  await cluster.remove('new');
});

for (const hasAddresses of [true, false]) {
  const link = `a second link ${hasAddresses ? 'with' : 'without'} host addresses`;

  test(`on ${link}, a holder whose switch port lacks the VLAN loses its VIPs`, async () => {
    if (hasAddresses) {
      const ranges = ['10.78.0.200-10.78.0.220', 'fd78::200-fd78::220'];
      await n1.must([
        'pool',
        'add',
        'second',
        ...ranges,
        '--interface',
        'eth1',
        '--no-auto-assign',
      ]);
      await cluster.expose('far', [4], inSecondPool);
      await cluster.expose('pinned', [2], { ...inSecondPool, spec: local });
    } else
      for (const host of cluster.members) await shell(host, 'ip addr flush dev eth1 scope global');
    await moveTo(n2, ['far']);
    await cluster.served(['far', 'pinned'], router.client);
    await onSwitch('ip link set second12 nomaster');
    assert.ok(!(await holders(['far'], router.client)).includes('n2'));
    // No other node can take this one.
    assert.equal(
      (await untilWarning(n3, /pinned\) is not forwarded: n2 holds it/)).verdict,
      'degraded',
    );
    assert.match(
      (await untilCheck('pinned', /^fail arp/))?.hint ?? '',
      /port of n2 carries the pool's VLAN/,
    );
    await onSwitch('ip link set second12 master br1');
    await untilImpaired();
    await untilHealthy(cluster.members);
  });

  test(`on ${link}, service check and doctor find the rp_filter that drops a routed client`, async () => {
    const set = (value: number): Promise<unknown> =>
      Promise.all(
        cluster.members.map((host) =>
          shell(host, `sysctl net.ipv4.conf.eth1.rp_filter=${value}; ip route flush cache`),
        ),
      );
    const doctor = async (): Promise<string | null | undefined> => {
      const { checks } = JSON.parse(
        (await n2.cli(['doctor', '-o', 'json'])).stdout,
      ) as DoctorDocument;
      return checks.find(({ name }) => name === 'service-rp-filter')?.hint;
    };
    const [dropping, passing] = hasAddresses ? [1, 2] : [2, 0];
    const remedy = new RegExp(`set net.ipv4.conf.eth1.rp_filter .*to ${passing}`);
    await set(dropping);
    assert.equal(await cluster.get('10.78.0.200', router.client), null);
    assert.match((await untilCheck('far', /^fail return-route/))?.hint ?? '', remedy);
    assert.match((await doctor()) ?? '', remedy);
    await set(passing);
    await cluster.served(['far'], router.client);
    await untilCheck('far', /^warn return-route: .* leave through eth0/);
    assert.equal(await doctor(), undefined);
    await set(0);
  });
}

test('a holder that receives no ARP or NDP requests for its VIPs loses them', async () => {
  await moveTo(n2, plain);
  await onSwitch(`nft 'table bridge firmware { chain out { type filter hook forward priority 0
    oifname n2 arp operation request arp daddr ip != ${n2.address} drop
    oifname n2 ip6 daddr ff02::1:ff00:200/120 drop
  }; }'`);
  await untilWarning(n1, /n2 cannot forward Service traffic: it did not answer (ARP|NDP) requests/);
  await until(async () => !(await holders(plain)).includes('n2'), { what: 'the VIPs to leave n2' });
  await untilHealthy(cluster.members);
});
