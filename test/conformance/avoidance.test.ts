/** Dead-node steering alongside kube-proxy in its iptables and nftables modes. Needs root. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { removeAvoidance } from '../../src/linux/avoidance/host.ts';
import { patienceMs, until } from '../lab/harness/clock.ts';
import { dial, line } from '../vm/sockets.ts';
import {
  assertSameAsProxy,
  clients,
  kernel,
  podNetworks,
  replies,
  rulesAgainstN3,
  startProxy,
} from './avoidance-node.ts';
import { assertResets, bridgePod, connectTo, deadPods } from './avoidance-resets.ts';
import { run } from './netns.ts';

for (const [mode, ...flags] of [
  ['iptables', podNetworks],
  ['iptables', '--masquerade-all', '--iptables-masquerade-bit=9'],
  ['nftables', podNetworks],
  ['nftables'],
] as const) {
  test(`the same clients and sources as kube-proxy: ${mode} ${flags.join(' ')}`, async () => {
    await using _proxy = await startProxy(mode, ...flags);
    await assertSameAsProxy();
  });
}

test('a redirect applies to its sources, apart from the exceptions', async () => {
  run('nft flush ruleset');
  const [address, port] = ['10.244.3.2', 8080];
  const redirect = {
    address,
    port,
    protocol: 'udp',
    mark: 0,
    targets: [{ address: '10.244.2.2', port }],
    sources: ['10.244.1.2', '10.0.0.2'],
    except: ['10.0.0.2'],
  };
  const rules = { steered: [redirect], hairpins: [], avoided: [], resetPods: [], resetHosts: [] };
  await kernel.apply(rules, patienceMs);
  assert.deepEqual(await replies(clients.pod, address, port), ['n2 saw 10.244.1.2']);
  assert.deepEqual(await replies(clients.outside, address, port), ['n3 saw 10.0.0.2']);
});

test('a redirect keeps its connections through renewals, until its substitute or table goes', async () => {
  run('nft flush ruleset');
  const [address, port] = ['10.244.3.2', 8080];
  const rulesTo = (target: string, ...sources: string[]) => {
    const targets = [{ address: target, port }];
    const redirect = { address, port, protocol: 'tcp', mark: 0, targets, sources };
    const steered = [{ ...redirect, isRedirect: true as const }];
    return { steered, hairpins: [], avoided: [], resetPods: [], resetHosts: [] };
  };
  const open = async (server: string) => {
    const connection = dial(clients.outside, address, port);
    assert.ok(typeof connection !== 'string');
    assert.equal(await line(connection), `${server} saw 10.0.0.2`);
    return connection.on('error', () => undefined).resume();
  };
  await kernel.apply(rulesTo('10.244.2.2', '10.0.0.2'), patienceMs);
  const first = await open('n2');
  const wider = rulesTo('10.244.2.2', '10.0.0.2', '10.0.0.9');
  for (let times = 0; times < 3; times++) await kernel.apply(wider, patienceMs);
  first.write('still open\n');
  assert.equal(await line(first), 'still open');
  first.resume();

  await kernel.apply(rulesTo('10.244.1.2', '10.0.0.2'), patienceMs);
  await until(() => first.destroyed, { what: 'a reset for the former substitute' });
  const second = await open('n1');
  removeAvoidance();
  await until(() => second.destroyed, { what: 'a reset by the cleanup' });
});

test('the rules expire, are renewed, return after a flush, and are cleaned up', async () => {
  await using _proxy = await startProxy('nftables', podNetworks);
  const pods = async (): Promise<number> => (await replies(null, '10.96.0.1')).length;
  await kernel.apply(await rulesAgainstN3(), 500);
  await until(async () => (await pods()) === 3, { what: 'the rules to expire' });
  const rules = { ...(await rulesAgainstN3()), steered: [] };
  await kernel.apply(rules, patienceMs);
  for (const flushed of ['set inet holdfast_avoid active', 'table inet holdfast_avoid']) {
    run(`nft flush ${flushed}`);
    await kernel.apply(rules, patienceMs);
    assert.equal(await pods(), 2);
  }
  assert.equal(removeAvoidance().length, 1);
  assert.doesNotMatch(run('nft list tables'), /holdfast/);
});

test('a filtered nudge is repeated, and a client that sends needs none', async () => {
  await using _proxy = await startProxy('nftables', podNetworks);
  const idle = await connectTo('n3', clients.pod, '10.96.0.1');
  const sending = await connectTo('n3', clients.pod, '10.96.0.1');
  const rules = { ...(await rulesAgainstN3()), resetPods: deadPods };
  run('nft add table ip deny');
  run('nft add chain ip deny out { type filter hook output priority 0; policy drop; }');
  run('nft add rule ip deny out ct state established,related accept');
  await kernel.apply(rules, patienceMs);
  sending.write('?\n');
  assert.equal(await line(sending), 'reset');
  assert.equal(idle.errored, null);
  run('nft delete table ip deny');
  await kernel.apply(rules, patienceMs);
  await until(() => idle.errored !== null, { what: 'a reset for the idle client' });
});

for (const pod of ['routed', 'bridged']) {
  test(`idle connections to a dead pod are reset, also those of a ${pod} pod`, async () => {
    if (pod === 'bridged') bridgePod();
    run('sysctl -qw net.netfilter.nf_conntrack_tcp_loose=0');
    for (const mode of ['iptables', 'nftables']) {
      await using _proxy = await startProxy(mode, podNetworks);
      await assertResets('resetPods');
      await assertResets('resetHosts');
    }
  });
}
