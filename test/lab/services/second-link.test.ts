/**
 * A pool on a second link on which the hosts have no address, with kube-proxy's `strictARP`, as a
 * routed client sees it in both families. The agents have the unit's capabilities.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { asUnit } from '../harness/as-unit.ts';
import { lasting, until } from '../harness/clock.ts';
import type { Cluster } from '../harness/cluster.ts';
import { Held } from '../harness/held.ts';
import type { Host } from '../harness/host.ts';
import { createLab, type Lab, logTails } from '../harness/lab.ts';
import { shell } from '../harness/proxied-cluster.ts';
import { addRouter, defaultRoute, type Router } from '../harness/router.ts';
import {
  addSecondNetwork,
  recreateSecondLink,
  secondMac,
  setStrictArp,
} from '../harness/second-network.ts';
import { formSeeded } from '../harness/seeded-services.ts';
import { untilStatus } from '../harness/service.ts';
import { SERVICE_PORT, seededPool, serveOnEachHost } from '../harness/service-cluster.ts';

const vips = ['10.78.0.200', 'fd78::200'];
const COUNT = 3;

let lab: Lab;
let router: Router;
let cluster: Cluster;
let [n1, n2, n3] = [] as unknown as [Host, Host, Host];
let nextPort = 10_000;

before(async () => {
  lab = await createLab({ hosts: 3, ipv6: true });
  [n1, n2, n3] = [lab.host('n1'), lab.host('n2'), lab.host('n3')];
  router = await addRouter(lab);
  await addSecondNetwork(lab, router, { hasAddresses: false });
  await setStrictArp(lab.hosts);
  for (const host of lab.hosts) {
    host.agentWrapper = asUnit([host.directory]);
    await defaultRoute(host, router);
  }
  await serveOnEachHost(lab);
  const { pools, allocations } = seededPool('dmz', vips, 'keep');
  cluster = await formSeeded(lab, {
    timing: 'wan',
    balances: true,
    pools: pools.map((pool) => ({ ...pool, interface: 'eth1' })),
    allocations,
  });
});
after(() => lab?.close());

/** Drains the other hosts, and waits until the router sends to this one. */
async function moveTo(host: Host): Promise<void> {
  await n1.must(['member', 'undrain', host.name]);
  const { services } = await untilStatus(n1, 'holders', (it) => it.services !== undefined);
  const isHolder = ({ name }: Host): boolean =>
    services?.vips.some(({ holder }) => holder === name) === true;
  const others = lab.hosts.filter((it) => it !== host);
  for (const other of others.sort((a, b) => Number(isHolder(a)) - Number(isHolder(b))))
    await n1.must(['member', 'drain', other.name, '--force']);
  const mac = await secondMac(host);
  for (const vip of vips) {
    const isSentThere = async (): Promise<boolean> =>
      (await shell(router, `ping -c1 -W1 ${vip} && ip neigh show ${vip} || :`)).includes(mac);
    await until(isSentThere, { what: `${vip} on ${host.name}`, saw: () => logTails(lab) });
  }
}

async function assertSurvive(move: () => Promise<void>): Promise<void> {
  const all: Held[] = [];
  try {
    for (const address of vips) {
      nextPort += 100;
      const config = { address, port: SERVICE_PORT, count: COUNT, firstPort: nextPort };
      all.push(await Held.open(router.client, config));
    }
    await move();
    assert.deepEqual(
      await Promise.all(all.map((held) => held.speak())),
      vips.map(() => ({ answered: COUNT, ended: {}, silent: 0 })),
    );
  } finally {
    await Promise.all(all.map((held) => held.stop()));
  }
}

test('the control plane keeps the relay, and no device of an agent lowers the MTU', async () => {
  for (const host of lab.hosts) {
    await untilStatus(host, 'the relay', ({ frontends }) => frontends[0]?.dataPath === 'relay');
  }
  await shell(lab.client, `curl -ksf --noproxy '*' https://${lab.vip}:6443/readyz`);
  const devices = await until(
    async () => {
      const texts = await Promise.all(lab.hosts.map((it) => shell(it, 'ip addr show type tun')));
      return texts.join('').includes('holdfast-src') && texts.join('');
    },
    { what: 'the device of the holder' },
  );
  assert.deepEqual(new Set(devices.match(/mtu \d+/g)), new Set(['mtu 65535']));
  assert.doesNotMatch(devices, /fe80:/);
});

test('connections survive a drain without link-local addresses', async () => {
  for (const host of lab.hosts) await shell(host, 'ip -6 addr flush dev eth1');
  await moveTo(n1);
  await assertSurvive(() => moveTo(n2));
});

test('they survive a drain and a stopped agent where only a link-local ping passes', async (t) => {
  for (const [at, host] of lab.hosts.entries()) {
    await shell(
      host,
      `ip addr add fe80::${at + 1}/64 dev eth1 nodad
      nft 'table ip filter { chain input { type filter hook input priority 0
        iifname eth1 icmp type echo-request drop; }; }'`,
    );
  }
  t.after(async () => {
    if (!n2.agentRuns) await n2.startAgent();
    await untilStatus(n2, 'all members', ({ members }) => members.every((it) => it.reachable));
  });
  await assertSurvive(async () => {
    await moveTo(n3);
    await n2.stopAgent(60_000);
    // A host is skipped after 1.5 s without an answer.
    await lasting(3_000);
  });
});

for (const keepsMac of [true, false]) {
  test(`a former holder's recreated interface, with ${keepsMac ? 'its' : 'a new'} MAC`, async () => {
    for (const host of [n1, n2, n3]) await moveTo(host);
    const mac = keepsMac ? await secondMac(n2) : '02:00:00:78:00:02';
    await recreateSecondLink(lab, n2, { hasAddresses: false, mac });
    const hasLinkLocal = async (): Promise<boolean> =>
      (await shell(n2, 'ip -6 addr show dev eth1 -tentative')).includes('fe80:');
    await until(hasLinkLocal, { what: 'a link-local address' });
    await assertSurvive(() => moveTo(n2));
    await assertSurvive(() => moveTo(n1));
  });
}

test('connections survive a drain where the hosts have addresses on the link', async () => {
  for (const host of lab.hosts) {
    await shell(host, 'nft flush table ip filter');
    await recreateSecondLink(lab, host, { mac: await secondMac(host) });
  }
  await moveTo(n1);
  await assertSurvive(() => moveTo(n3));
});

test('the cluster is healthy afterwards', async () => {
  for (const host of lab.hosts) await n1.must(['member', 'undrain', host.name]);
  await cluster.settled();
  await untilStatus(n1, 'HEALTHY', ({ verdict }) => verdict === 'healthy');
});
