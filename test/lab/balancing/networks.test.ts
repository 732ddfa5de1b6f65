/**
 * The default install on networks that drop relayed packets, in both families. Every connection is
 * served by another data path, and `auto` returns to the relay when the network allows it. The
 * relay also works on hosts that do not forward IP packets.
 */
import assert from 'node:assert/strict';
import { describe, test } from 'node:test';
import { relaying, statusOf } from '../harness/agent-view.ts';
import { ApiServer, apiServerPort } from '../harness/api-server.ts';
import { asUnit } from '../harness/as-unit.ts';
import { until } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import { moveTo } from '../harness/hand-over.ts';
import { Held } from '../harness/held.ts';
import type { Host } from '../harness/host.ts';
import { createLab, type Lab, logTails } from '../harness/lab.ts';
import { Networks } from '../harness/networks.ts';
import { fetchFrom } from '../harness/reach.ts';
import { untilHealthy, untilWarning } from '../harness/service.ts';

const STREAMS = 12;

/** Members relay only in the family of their own addresses. */
async function form(lab: Lab, vip: string): Promise<void> {
  const advertise = ({ address, address6 }: Host): string[] => [
    '--advertise',
    `${vip.includes(':') ? `[${address6}]` : address}:7443`,
  ];
  const n1 = lab.host('n1');
  for (const host of lab.hosts) host.agentWrapper = asUnit([host.directory]);
  const cluster = await Cluster.initialise({ ...lab, vips: [vip] }, n1, advertise(n1));
  await Promise.all(lab.hosts.slice(1).map((host) => cluster.join(host, n1, advertise(host))));
  await cluster.settled();
}

async function untilPath({ hosts }: Lab, wanted: RegExp): Promise<void> {
  for (const host of hosts) {
    let seen = '';
    const matches = async (): Promise<boolean> => {
      const [frontend] = (await statusOf(host)).frontends;
      seen = `${frontend?.dataPath} ${frontend?.dataPathReason}`;
      return wanted.test(seen);
    };
    await until(matches, { everyMs: 300, what: `${wanted} on ${host.name}`, saw: () => seen });
  }
}

/** The distinct servers and errors of 30 new connections. */
async function outcomes(lab: Lab, vip: string, from = lab.client): Promise<string> {
  const url = `line://${vip.includes(':') ? `[${vip}]` : vip}:${apiServerPort}/whoami`;
  const answers = await fetchFrom(from, Array<string>(30).fill(url));
  const names = answers.map(({ error, body }) => error ?? /n\d/.exec(body)?.[0]);
  return [...new Set(names)].sort().join();
}

async function play(lab: Lab, vip: string): Promise<void> {
  const [n1, n2, n3] = [lab.host('n1'), lab.host('n2'), lab.host('n3')];
  const networks = new Networks(lab);
  // The holder's hypervisor sees the replies of n2, but not those of n3.
  await networks.addHypervisors([[n1, n2], [n3]]);
  await networks.statefulFirewall(lab.hosts);
  await ApiServer.startAll(lab.hosts);
  await form(lab, vip);
  await untilHealthy([n1]);
  assert.match(await outcomes(lab, vip), /^[n\d,]+$/, 'before the self-test has a result');
  await untilPath(lab, /^nftables .*relay not used: a stateful firewall .* accept invalid packets/);
  assert.equal(await outcomes(lab, vip), 'n1,n2,n3');
  assert.match((await n1.cli(['doctor'])).stdout, /instead of relay.*a stateful firewall/s);

  await networks.strictReversePath(lab.hosts);
  await networks.loss([n3], 5);
  await networks.statefulFirewall([]);
  await relaying({ lab });
  await networks.loss([], 0);
  await untilPath(lab, /^relay auto: self-test answered by n\d, n\d$/);
  assert.equal(await outcomes(lab, vip), 'n1,n2,n3');
  const held = await Held.open(lab.client, { address: vip, port: apiServerPort, count: STREAMS });

  await networks.antiSpoofing(lab.hosts);
  await untilPath(lab, /^nftables .*relay not used: an anti-spoofing filter .* any source address/);
  assert.equal(await outcomes(lab, vip), 'n1,n2,n3');
  const { answered, ended, silent } = await held.speak();
  assert.deepEqual([silent, answered + (ended.ECONNRESET ?? 0)], [0, STREAMS]);
  await untilHealthy(lab.hosts);

  const document = (await n1.json(['get', 'spec'])) as { spec: { frontends: object[] } };
  document.spec.frontends = document.spec.frontends.map((it) => ({ ...it, dataPath: 'relay' }));
  await n1.must(['apply', '-f', '-'], { input: JSON.stringify(document) });
  const { verdict } = await untilWarning(n2, /via relay on n1: an anti-spoofing filter/);
  assert.equal(verdict, 'degraded');
  assert.match(await outcomes(lab, vip), /^[n\d,]+$/, 'with dataPath: relay');

  await n3.stopAgent();
  const routes = await n3.exec(['sh', '-c', 'ip route show table all; ip -6 route show table all']);
  assert.doesNotMatch(routes.stdout, /blackhole/);
}

describe('filtered networks', { concurrency: true }, () => {
  for (const [at, family] of ['IPv4', 'IPv6'].entries()) {
    test(`the default install serves every ${family} connection`, async () => {
      await using lab = await createLab({ ipv6: true });
      await play(lab, lab.vips[at] ?? '').catch((error: unknown) => {
        throw new Error(`${String(error)}\n${logTails(lab)}`, { cause: error });
      });
    });
  }
});

async function relayWithoutForwarding(lab: Lab, vip: string): Promise<void> {
  const [n1, n2, n3] = [lab.host('n1'), lab.host('n2'), lab.host('n3')];
  await new Networks(lab).bridgeNics([n2]);
  const servers = await ApiServer.startAll(lab.hosts);
  await form(lab, vip);
  await relaying({ lab });
  const untilOutcomes = async (from: Host, wanted: string): Promise<void> => {
    let seen = '';
    const matches = async (): Promise<boolean> => {
      seen = await outcomes(lab, vip, from);
      return seen === wanted;
    };
    await until(matches, { what: `${wanted} for a client on ${from.name}`, saw: () => seen });
  };
  const places = [lab.client, ...lab.hosts];
  for (const from of places) await untilOutcomes(from, 'n1,n2,n3');
  const target = { address: vip, port: apiServerPort, count: STREAMS };
  const held = await Promise.all(places.map((from) => Held.open(from, target)));
  for (const holder of [n2, n3, n1]) {
    await moveTo(holder);
    await untilOutcomes(lab.client, 'n1,n2,n3');
    for (const each of held) {
      assert.deepEqual(await each.speak(), { answered: STREAMS, ended: {}, silent: 0 });
    }
  }

  // The holder serves the clients of a member without an agent. It would need NAT only for that
  // member's own backend, and then refuses them instead of leaving them to hang.
  await n3.stopAgent();
  await untilOutcomes(n3, 'n1');
  await servers[0]?.setMode('refuse');
  await untilOutcomes(n3, 'n2');
  await servers[1]?.setMode('refuse');
  await untilOutcomes(n3, 'ECONNREFUSED');
  await untilOutcomes(lab.client, 'n3');
}

for (const [at, family] of ['IPv4', 'IPv6'].entries()) {
  test(`${family} connections are relayed, and survive moves, without IP forwarding`, async () => {
    await using lab = await createLab({ ipv6: true, forwards: false });
    await relayWithoutForwarding(lab, lab.vips[at] ?? '').catch((error: unknown) => {
      throw new Error(`${String(error)}\n${logTails(lab)}`, { cause: error });
    });
  });
}
