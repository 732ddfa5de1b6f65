/**
 * Silent hosts, queues and a late router end no connection to a Service, in both families. The API
 * server and kube-proxy are real, and the agents have the unit's capabilities.
 */
import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { DEFAULT_GRPC_PORT } from '../../../src/config/endpoint.ts';
import { ApiServer } from '../harness/api-server.ts';
import { lasting, monotonicMs, until } from '../harness/clock.ts';
import { Held } from '../harness/held.ts';
import type { Host } from '../harness/host.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { pauseHost } from '../harness/pause.ts';
import { shell } from '../harness/proxied-cluster.ts';
import { Sampler } from '../harness/sampler.ts';
import { untilStatus } from '../harness/service.ts';
import { HTTP_PORT, podOf, SpreadCluster } from '../harness/spread-cluster.ts';
import { Streams } from '../harness/streams.ts';

const SILENCE_MS = 2_300;
/** Longer than a grant and the grace together. */
const STALL_MS = 8_000;
/** Longer than a grant, and than the leader's wait for a member that is connecting. */
const LATE_MS = 5_000;
const plain = ['10.77.0.201', 'fd77::201'];
/** Of a `Cluster` Service, whose holder forwards to the pods on other nodes. */
const anywhere = ['10.77.0.202', 'fd77::202'];
const spread = ['10.77.0.230', 'fd77::230'];

let lab: Lab;
let cluster: SpreadCluster;
let voter: Host;
let sampler: Sampler;

before(async () => {
  lab = await createLab({ hosts: 4, ipv6: true });
  cluster = await SpreadCluster.form(lab);
  voter = lab.host('n1');
  await ApiServer.startAll(cluster.workers, HTTP_PORT, undefined, (it) => podOf(it).namespace);
  for (const host of cluster.workers) {
    for (const { name, address, address6 } of cluster.workers.filter((it) => it !== host)) {
      await shell(host, `ip route replace 10.244.${name[1]}.0/24 via ${address}`);
      await shell(host, `ip route replace fd44:${name[1]}::/64 via ${address6}`);
    }
  }
  await cluster.expose('plain', plain);
  await cluster.expose('spread', spread);
  await cluster.expose('anywhere', anywhere, { spec: { externalTrafficPolicy: 'Cluster' } });
  sampler = await Sampler.start(lab.client);
  await sampler.untilNodes(plain, /^n\d$/);
  // With the lab's own timing, no VIP would move in so short a silence.
  await setTiming('balanced');
});
after(() => lab?.close());

async function setTiming(timing: string | object): Promise<void> {
  const { spec, ...rest } = (await voter.json(['get', 'spec'])) as { spec: object };
  const file = join(lab.directory, 'spec.json');
  writeFileSync(file, JSON.stringify({ ...rest, spec: { ...spec, timing } }));
  await voter.must(['apply', '-f', file, '--yes']);
}

async function settled(): Promise<void> {
  await untilStatus(voter, 'HEALTHY', ({ verdict }) => verdict === 'healthy');
}

async function streamsTo(vips: readonly string[]): Promise<Streams> {
  await settled();
  const streams = await Streams.start({ outside: lab.client });
  await streams.open(vips, HTTP_PORT, 6);
  return streams;
}

/** Repeats the silence until it has moved the VIP, which a slow leader may not do at once. */
async function silenceHolder(vip: string, streams: Streams): Promise<void> {
  const holder = await cluster.holderOf(vip);
  const openings: Promise<void>[] = [];
  const moves = async (): Promise<boolean> => {
    const silence = lab.switch.silence(SILENCE_MS, [holder.name]);
    // These begin on the new holder, and must outlast the return of the former one.
    openings.push(lasting(SILENCE_MS - 500).then(() => streams.open([vip], HTTP_PORT, 2)));
    await Promise.allSettled([silence, ...openings]);
    await settled();
    return (await cluster.holderOf(vip)) !== holder;
  };
  await until(moves, { what: `${vip} to leave ${holder.name}` });
  await Promise.all(openings);
}

test('a silent holder loses its VIP, and keeps its connections', async () => {
  await using streams = await streamsTo(plain);
  for (const vip of [...plain, ...plain]) {
    await silenceHolder(vip, streams);
    await streams.assertAlive(`after a move of ${vip}`);
  }
});

test('a pause of 5 s costs no connection: of a holder, a backend or a spread node', async () => {
  await sampler.untilNodes(spread, 'n2,n3,n4');
  await sampler.untilNodes(anywhere, 'n2,n3,n4');
  await using streams = await streamsTo([...plain, ...anywhere, ...spread]);
  // Each worker has pods of all three Services, and each VIP is on one of the workers.
  for (const host of lab.hosts.toReversed()) {
    await pauseHost(lab, host);
    await settled();
    await streams.assertAlive(`after a pause of ${host.name}`);
  }
});

test('agents that stall, as on an overloaded host, keep their connections', async () => {
  await using streams = await streamsTo(plain);
  for (const vip of plain) {
    const holder = await cluster.holderOf(vip);
    const stalled = new Set(vip === plain[0] ? [holder] : [holder, voter]);
    for (const host of stalled) host.pauseAgent();
    await lasting(STALL_MS);
    for (const host of stalled) host.resumeAgent();
    await settled();
    await streams.assertAlive(`after a stall of the holder of ${vip}`);
  }
});

test('speakers that connect late to a restarted voter keep their VIPs', async (t) => {
  // A grant then leaves the voter time to connect, but ends before the speakers can.
  await setTiming({ heartbeat: '100ms', promise: '1200ms', jitter: '400ms' });
  t.after(() => setTiming('balanced'));
  await settled();
  const lapses = async (): Promise<unknown> =>
    (await voter.must(['events'])).match(/^.*: n\d is unreachable/gm)?.at(-1);
  const before = await lapses();
  await voter.stopAgent();
  const rule = `tcp dport ${DEFAULT_GRPC_PORT} reject with tcp reset`;
  await shell(
    voter,
    `nft 'table inet late { chain in { type filter hook input priority 0; ${rule}; }; }'`,
  );
  await voter.startAgent();
  await lasting(LATE_MS);
  await shell(voter, 'nft delete table inet late');
  await settled();
  assert.equal(await lapses(), before);
});

test('a drained holder keeps its connections behind a queue, and through a stall', async () => {
  await using streams = await streamsTo(plain);
  const former = await cluster.holderOf(plain[0] ?? '');
  await using cleanup = new AsyncDisposableStack();
  await voter.must(['member', 'drain', former.name]);
  cleanup.defer(async () => void (await voter.must(['member', 'undrain', former.name])));
  await until(async () => (await cluster.holderOf(plain[0] ?? '')) !== former, { what: 'a move' });
  for (const latency of ['60ms', '300ms']) {
    await shell(former, `tc qdisc add dev eth0 root tbf rate 10mbit burst 8k latency ${latency}`);
    await lasting(6_000);
    await shell(former, 'tc qdisc del dev eth0 root');
    await streams.assertAlive(`after a queue of ${latency}`);
  }
  await lab.switch.silence(STALL_MS);
  await streams.assertAlive('after a stall');
  for (const host of lab.hosts) assert.doesNotMatch(host.agent.log(), /host\.gone/, host.name);
});

test('the clients of a dead holder are reset, which is an event', async (t) => {
  await settled();
  const [address = ''] = plain;
  await using cleanup = new AsyncDisposableStack();
  const held = await Held.open(lab.client, { address, port: HTTP_PORT, count: 1 });
  cleanup.defer(() => held.stop());
  const [dead = ''] = (await held.report()).servers;
  await lab.switch.cut(dead);
  cleanup.defer(() => lab.switch.heal());
  const sentAt = monotonicMs();
  assert.deepEqual(await held.speak(), { answered: 0, ended: { ECONNRESET: 1 }, silent: 0 });
  t.diagnostic(`reset after ${Math.round(monotonicMs() - sentAt)} ms`);
  const holder = await cluster.holderOf(address);
  assert.match(await holder.must(['events']), new RegExp(`${dead} has been silent for too long`));
});

test('the clients of a dead spread node are reset, and no others', async (t) => {
  await settled();
  await sampler.untilNodes(spread, 'n2,n3,n4');
  const [address = ''] = spread;
  await using cleanup = new AsyncDisposableStack();
  const held = await Held.open(lab.client, { address, port: HTTP_PORT, count: 30 });
  cleanup.defer(() => held.stop());
  const [dead = ''] = (await held.report()).servers;
  await lab.switch.cut(dead);
  cleanup.defer(() => lab.switch.heal());
  const sentAt = monotonicMs();
  const { silent } = await held.speak();
  t.diagnostic(`reset after ${Math.round(monotonicMs() - sentAt)} ms`);
  const ends = Object.keys((await held.report()).ends);
  assert.deepEqual({ silent, ends }, { silent: 0, ends: [`${dead} ECONNRESET`] });
});

test('a spread Service keeps its connections while its holder is silent', async () => {
  await sampler.untilNodes(spread, 'n2,n3,n4');
  await using streams = await streamsTo(spread);
  await silenceHolder(spread[0] ?? '', streams);
  await streams.assertAlive('after the silence');
});

/** The client misses the other hosts' announcements for 1.5 s, from the first one on. */
function lateRouterRules(holder: Host, vip: string): string {
  const claim = vip.includes(':')
    ? `icmpv6 type nd-neighbor-advert ip6 saddr ${vip}`
    : `arp saddr ip ${vip}`;
  return `table bridge late {
    set seen { type ifname; flags dynamic; }
    set deaf { type ifname; flags dynamic, timeout; timeout 1500ms; }
    chain claims {
      oifname != @seen add @seen { oifname } add @deaf { oifname }
      oifname @deaf counter drop
    }
    chain forward {
      type filter hook forward priority 0
      iifname != "${holder.name}" oifname "${lab.client.name}" ${claim} jump claims
    }
  }`;
}

for (const vip of spread) {
  test(`an agent restarts while the router learns ${vip} late`, async () => {
    await sampler.untilNodes(spread, 'n2,n3,n4');
    await using streams = await streamsTo([vip]);
    const holder = await cluster.holderOf(vip);
    const bridge = { namespace: lab.switchNamespace };
    await shell(bridge, `nft '${lateRouterRules(holder, vip)}'`);
    await holder.stopAgent(60_000);
    await holder.startAgent();
    const rules = await shell(bridge, 'nft list table bridge late; nft delete table bridge late');
    assert.match(rules, /counter packets [1-9]/);
    await streams.assertAlive('after the restart');
  });
}
