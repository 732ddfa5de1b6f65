/**
 * Services on networks that drop forwarded packets, in both families, with a real API server and
 * kube-proxy. The tests run in order: each begins on the network that the previous one has left.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { REBALANCE_EVERY_MS } from '../../../src/cluster/grants/auto-rebalance.ts';
import { ApiServer } from '../harness/api-server.ts';
import { lasting, until } from '../harness/clock.ts';
import { Held } from '../harness/held.ts';
import type { Host } from '../harness/host.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { Networks } from '../harness/networks.ts';
import { shell } from '../harness/proxied-cluster.ts';
import { nodesIn, Sampler } from '../harness/sampler.ts';
import { untilStatus, untilWarning } from '../harness/service.ts';
import { untilAnswered } from '../harness/service-cluster.ts';
import { HTTP_PORT, podOf, SpreadCluster } from '../harness/spread-cluster.ts';

const web = ['10.77.0.230', 'fd77::230'];
const plain = ['10.77.0.201', 'fd77::201'];
const vips = [...web, ...plain];
const STREAMS = 6;

let lab: Lab;
let n1: Host;
let networks: Networks;
let cluster: SpreadCluster;
let client: Sampler;

before(async () => {
  lab = await createLab({ hosts: 4, ipv6: true });
  n1 = lab.host('n1');
  networks = new Networks(lab);
  await networks.addHypervisors();
  await networks.statefulFirewall(lab.hosts);
  cluster = await SpreadCluster.form(lab);
  const pods = cluster.workers.map((host) => ({
    ...host,
    ...podOf(host),
    adopt: host.adopt.bind(host),
  }));
  await ApiServer.startAll(pods as unknown as Host[], HTTP_PORT);
  client = await Sampler.start(lab.client);
});
after(() => lab?.close());

async function assertServedByHolder(some: readonly string[]): Promise<void> {
  for (const vip of some) {
    const { name } = await cluster.holderOf(vip);
    assert.equal(nodesIn(await client.replies(vip)), name, vip);
  }
}

let nextPort = 10_000;

function holdConnections(): Promise<readonly Held[]> {
  return Promise.all(
    vips.map((address) => {
      nextPort += 100;
      const config = { address, port: HTTP_PORT, count: STREAMS, firstPort: nextPort };
      return Held.open(lab.client, config);
    }),
  );
}

async function assertOutcome(clients: readonly Held[], outcome: 'kept' | 'reset'): Promise<void> {
  const ended = outcome === 'reset' ? { ECONNRESET: STREAMS } : {};
  const expected = { answered: outcome === 'kept' ? STREAMS : 0, ended, silent: 0 };
  const reports = await Promise.all(clients.map((held) => held.speak()));
  assert.deepEqual(reports, Array(clients.length).fill(expected));
}

/** Leaves this worker as the only one that may hold VIPs, and waits until it holds them. */
async function moveTo(name: string, some: readonly string[]): Promise<void> {
  await n1.must(['member', 'undrain', name]);
  for (const host of cluster.workers)
    if (host.name !== name) await n1.must(['member', 'drain', host.name]);
  await untilAnswered(lab, some, new RegExp(`^${name}$`));
}

/** Waits until each pool's only problem is this one. */
function untilProblem(pattern: RegExp): Promise<unknown> {
  return untilStatus(n1, `only ${pattern}`, ({ services: { network = [] } = {} }) => {
    return network.length > 0 && network.every(({ message }) => pattern.test(message));
  });
}

test('behind a stateful firewall, the holder serves a new spread Service alone', async () => {
  await cluster.expose('web', web);
  await assertServedByHolder(web);
  const cause = /a stateful firewall drops the connections forwarded by n1, .* pool wide/;
  assert.equal((await untilWarning(n1, cause)).verdict, 'healthy');
  await assertServedByHolder(web);

  const { verdict, steps } = await cluster.base.check('web');
  const explained = steps.filter(({ step, message }) => step === 'network' && cause.test(message));
  assert.deepEqual([verdict, explained.map(({ address }) => address).sort()], ['warn', web]);
  assert.match(explained[0]?.hint ?? '', /accept invalid packets/);
  const { stdout } = await lab.host('n2').cli(['doctor']);
  assert.match(stdout, /service-network.*a stateful firewall/);
  assert.doesNotMatch(stdout, /service-bridge/);
});

test('without the firewall it is spread, and the self-test stays on the link', async () => {
  const n2 = lab.host('n2');
  const rules = ['ip daddr 203.0.113.0/24', 'ip6 daddr 2001:db8:4846::/48'].flatMap((match) =>
    ['arriving', 'leaving'].map((chain) => `add rule inet watch ${chain} ${match} counter`),
  );
  await shell(
    n2,
    `ip route add default via ${lab.client.address}
    ip route add default via ${lab.client.address6}
    nft 'table inet watch { chain arriving { type filter hook prerouting priority 0; }
      chain leaving { type filter hook postrouting priority 0; }; }; ${rules.join('; ')}'`,
  );
  await networks.statefulFirewall([]);
  await client.untilNodes(web, 'n2,n3,n4');
  await untilStatus(n1, 'no network problem', ({ services }) => services?.network === undefined);
  const counters = (await shell(n2, 'nft list table inet watch')).matchAll(/packets (\d+)/g);
  const isCounted = [...counters].map(([, packets]) => packets !== '0');
  assert.deepEqual(isCounted, [true, true, false, false]);
});

test('an anti-spoofing filter on one port affects only that node', async () => {
  const holders = await Promise.all(web.map((vip) => cluster.holderOf(vip)));
  const filtered = cluster.workers.find((host) => !holders.includes(host));
  assert.ok(filtered !== undefined);
  await networks.antiSpoofing([filtered]);
  await untilProblem(new RegExp(`^an anti-spoofing filter .* forwarded by ${filtered.name}, so`));
  const others = cluster.workers.filter((host) => host !== filtered).map(({ name }) => name);
  await client.untilNodes(web, others.join());
});

test('with the filter on all ports, nothing is rebalanced, and a drain resets', async () => {
  await networks.antiSpoofing(lab.hosts);
  await untilProblem(/^an anti-spoofing filter .* forwarded by n1, n2, n3 and 1 more, so/);
  await client.untilNodes(web, /^n\d$/);
  await assertServedByHolder(web);
  await moveTo('n2', web);
  await cluster.expose('plain', plain, { spec: { ports: [{ name: 'http', port: HTTP_PORT }] } });
  await untilAnswered(lab, vips, /^n2$/);
  await untilWarning(n1, /pool (main, wide|wide, main) are not spread or rebalanced/);
  const clients = await holdConnections();

  for (const name of ['n3', 'n4']) await n1.must(['member', 'undrain', name]);
  // A move takes two rounds.
  await lasting(3 * REBALANCE_EVERY_MS);
  await assertOutcome(clients, 'kept');
  const holders = await untilAnswered(lab, vips, /^n\d$/);
  assert.deepEqual(new Set(holders.values()), new Set(['n2']));

  await moveTo('n3', vips);
  await assertOutcome(clients, 'reset');
  await assertServedByHolder(web);
});

test('behind a stateful firewall, a drain keeps the connections', async () => {
  await networks.statefulFirewall(lab.hosts);
  await networks.antiSpoofing([]);
  await untilProblem(/^a stateful firewall/);
  const clients = await holdConnections();
  await moveTo('n4', vips);
  await assertOutcome(clients, 'kept');
  await assertServedByHolder(web);
});

test('a smaller MTU is reported, and rebalancing resumes toward the larger one', async () => {
  await networks.smallMtu([lab.host('n4')], 1_300, 'host');
  await networks.statefulFirewall([]);
  for (const name of ['n2', 'n3']) await n1.must(['member', 'undrain', name]);
  await untilProblem(/^full-size packets cannot be forwarded from n4 to n1, n2, n3/);
  const clients = await holdConnections();
  await until(
    async () => {
      const holders = await untilAnswered(lab, vips, /^n\d$/);
      return new Set(holders.values()).size > 1;
    },
    { everyMs: 1_000, what: 'a VIP to be rebalanced' },
  );
  await assertOutcome(clients, 'kept');
});
