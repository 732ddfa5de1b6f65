/**
 * Which losses the two fences tolerate. With two lines of defense left, the VIPs stay and the third
 * is restored. With one, they are released. Needs root.
 */
import assert from 'node:assert/strict';
import { mkdtempDisposableSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, afterEach, beforeEach, test } from 'node:test';
import { setTimeout as pause } from 'node:timers/promises';
import { hostFindings } from '../../src/cluster/status/warnings.ts';
import { attachTcxFirst, detachTcxById, programId, Tcx } from '../../src/linux/bpf/syscall.ts';
import { createFence } from '../../src/linux/fence/create-fence.ts';
import { interfaceIndex } from '../../src/linux/libc.ts';
import { NftFence } from '../../src/linux/nftables/fence.ts';
import { rawNow } from '../../src/linux/process/clock.ts';
import type { VipPlacement } from '../../src/vip/ports.ts';
import { until } from '../lab/harness/clock.ts';
import { EVERY_ANSWER, fenceBench, V4, V6, VIPS } from './fence-bench.ts';
import { loadForeignProgram } from './foreign-program.ts';
import { run } from './netns.ts';

const { answers, learnsHolder, putAddresses, close } = fenceBench();
after(close);
const eth0 = interfaceIndex('eth0');

const newFence = () => createFence().fence;
let fence = newFence();
beforeEach(() => {
  fence = newFence();
  fence.arm(VIPS);
});
afterEach(async () => {
  await restored();
  fence.disarm();
  run('nft flush ruleset');
});

/** A renewal opens the nftables fence for a few seconds only, which a slow machine outlasts. */
function openForAnHour(): void {
  fence.open(rawNow() + 3_600_000);
  run('nft flush set netdev holdfast lease');
  run('nft add element netdev holdfast lease { 1 timeout 1h }');
}

function restored(): Promise<unknown> {
  return until(() => fence.lags?.('192.0.2.1') === false, { what: 'the tables to be restored' });
}

test('both fences are installed, and either one blocks what the other passes', async () => {
  assert.deepEqual(fence.installed(), ['ebpf', 'nft']);
  fence.open(rawNow() + 60_000);

  run('nft flush set netdev holdfast lease');

  assert.deepEqual(await answers(), []);
});

test('a new VIP is added in the background, without closing the nftables fence', async () => {
  const updated = (): Promise<boolean> =>
    until(() => !VIPS.some(({ address }) => fence.lags?.(address)), { what: 'the update' });
  openForAnHour();
  const table = run('nft -a list table netdev holdfast').split('\n')[0];
  for (const [kept, added] of [
    [V4, V6],
    [V6, V4],
  ] as const) {
    fence.arm([kept]);
    await updated();
    assert.ok(!run('nft list chain netdev holdfast ingress0').includes(added.address));

    fence.arm(VIPS);
    assert.equal(fence.lags?.(added.address), true);
    assert.equal(fence.lags?.(kept.address), false);
    await updated();
    assert.deepEqual(await answers(), EVERY_ANSWER);
  }
  assert.equal(run('nft -a list table netdev holdfast').split('\n')[0], table);
  assert.equal(fence.problem(), null);

  run('nft flush set netdev holdfast lease');
  assert.deepEqual(await answers(), []);
});

test('interfaces come and go in the background, also while an update is running', async (t) => {
  const plug = (): unknown => run('ip link add eth5 type veth peer name eth6');
  const moved = { ...V4, interface: 'eth5' };
  const armedFor = async (...steps: (readonly VipPlacement[])[]): Promise<readonly string[]> => {
    for (const vips of steps) fence.arm(vips);
    assert.equal(fence.lags?.(V4.address), true);
    await until(() => !fence.lags?.('192.0.2.1'), { what: 'the updates to end' });
    const rules = run('nft list table netdev holdfast');
    return [...rules.matchAll(/hook ingress devices? (?:= \{ )?"?(eth\d)/g)].map(
      ([, name = '']) => name,
    );
  };
  plug();
  t.after(() => run('ip link del eth5'));
  openForAnHour();
  const table = run('nft -a list table netdev holdfast').split('\n')[0];

  assert.deepEqual(await armedFor([moved, V6]), ['eth5', 'eth0']);
  run('ip link del eth5');
  plug();
  assert.deepEqual(await armedFor([moved]), ['eth5']);
  assert.deepEqual(await armedFor(VIPS, [V6, moved], [moved], VIPS), ['eth0']);
  assert.deepEqual(await armedFor([moved, V6], VIPS), ['eth0']);

  assert.equal(run('nft -a list table netdev holdfast').split('\n')[0], table);
  assert.equal(fence.problem(), null);
  assert.deepEqual(await answers(), EVERY_ANSWER);
  run('nft flush set netdev holdfast lease');
  assert.deepEqual(await answers(), []);
});

test('an update in the background does not bring a removed fence back', async () => {
  fence.arm([V4]);
  fence.disarm();
  await until(() => fence.lags?.(V6.address) === false, { what: 'the update to end' });
  assert.equal(run('nft list tables'), '');
});

test('a ruleset flush is tolerated, and arm() restores ours in the background', async () => {
  fence.open(rawNow() + 60_000);
  run('nft flush ruleset');
  assert.equal(fence.intact(), true);
  assert.deepEqual(fence.installed(), ['ebpf']);
  assert.deepEqual(await answers(), EVERY_ANSWER);

  fence.arm(VIPS);
  assert.equal(run('nft list tables'), '');
  assert.deepEqual(fence.installed(), ['ebpf']);
  await restored();

  assert.deepEqual(fence.installed(), ['ebpf', 'nft']);
  assert.match(run('nft list tables'), /arp holdfast/);
  fence.open(rawNow() + 60_000);
  assert.deepEqual(await answers(), EVERY_ANSWER);
  run('nft flush set netdev holdfast lease');
  assert.deepEqual(await answers(), []);
});

test('a restored table is open before it has guards, and is no line until it has them', async (t) => {
  fence.open(rawNow() + 60_000);
  run('nft flush ruleset');
  const seen: (readonly [boolean, readonly string[]])[] = [];
  const { open } = NftFence.prototype;
  fence.arm(VIPS);
  t.mock.method(NftFence.prototype, 'open', function (this: NftFence, deadline: number) {
    seen.push([run('nft list table netdev holdfast').includes(V4.address), fence.installed()]);
    return open.call(this, deadline);
  });

  await restored();

  assert.deepEqual(seen, [[false, ['ebpf']]]);
});

test('a repair in the background does not bring a removed fence back', async () => {
  run('nft flush ruleset');
  fence.arm(VIPS);
  fence.disarm();
  await until(() => fence.lags?.('192.0.2.1') === false, { what: 'the repair to end' });
  assert.equal(run('nft list tables'), '');
});

test('losing clsact is tolerated, but not clsact and the rules together', () => {
  run('tc qdisc del dev eth0 clsact');
  assert.equal(fence.intact(), true);

  run('nft flush ruleset');
  assert.equal(fence.intact(), false);

  fence.arm(VIPS);
  assert.equal(fence.intact(), true);
  assert.match(run('tc filter show dev eth0 ingress'), /holdfast/);
});

test('a foreign program at the head of TCX bypasses two lines, which is a failure', () => {
  const program = loadForeignProgram();
  attachTcxFirst(eth0, program, Tcx.ingress);
  try {
    assert.equal(fence.intact(), false);
    assert.deepEqual(fence.installed(), ['nft']);

    fence.arm(VIPS);

    assert.equal(fence.intact(), true);
  } finally {
    detachTcxById(eth0, programId(program), Tcx.ingress);
  }
});

test('a host firewall that drops our renewals leaves the eBPF fence alone for a while', async () => {
  run('nft add table ip foreign');
  run('nft add chain ip foreign out { type filter hook output priority 0; policy drop; }');

  for (let i = 0; i < 4; i++) fence.open(rawNow() + 60_000);

  assert.deepEqual(fence.installed(), ['ebpf']);
  assert.match(fence.problem() ?? '', /no nftables fence/);
  assert.deepEqual(fence.gaps(), [
    {
      guard: 'fence-nft',
      problem:
        'eBPF alone guards the VIPs on this host: its renewals are blocked on the ' +
        'loopback interface',
      remedy: 'allow all output to lo in the firewall',
    },
  ]);
  assert.equal(fence.intact(), true);
  await pause(1_100);
  fence.open(rawNow() + 60_000);
  assert.deepEqual(fence.installed(), ['ebpf'], 'it does not try where it would be mute');

  run('nft delete table ip foreign');
  await pause(2_100);
  fence.open(rawNow() + 60_000);
  assert.equal(run('nft list tables netdev'), '', 'a renewal does not wait for nft');
  await restored();
  fence.open(rawNow() + 60_000);
  assert.deepEqual(fence.installed(), ['ebpf', 'nft']);
  assert.equal(fence.problem(), null);
  assert.deepEqual(fence.gaps(), []);
  assert.deepEqual(await answers(), EVERY_ANSWER);
  run('nft flush set netdev holdfast lease');
  assert.deepEqual(await answers(), [], 'and guards as before');
});

const named = (): readonly string[] =>
  fence.gaps().map(({ guard, problem }) => `${guard}: ${problem}`);

test('gaps() reports each removed line until arm() has restored it', async () => {
  assert.deepEqual(named(), []);
  run('nft flush ruleset');
  assert.deepEqual(named(), [
    'fence-nft: the nftables fence is not installed: another process removed its table or rules',
  ]);

  run('tc qdisc del dev eth0 clsact');
  const [ebpf = ''] = named();
  assert.match(ebpf, /^fence-ebpf: (half of )?the eBPF fence .*: another process removed it/);

  fence.arm(VIPS);
  await restored();
  assert.deepEqual(named(), []);
});

test('with a foreign ingress qdisc, the other lines guard, and gaps() reports why', async () => {
  fence.disarm();
  run('tc qdisc del dev eth0 clsact');
  run('tc qdisc add dev eth0 ingress');
  try {
    fence.arm(VIPS);

    assert.equal(fence.intact(), true);
    const why = 'the interface has an `ingress` qdisc, but the fence needs clsact';
    assert.deepEqual(named(), [`fence-ebpf: half of the eBPF fence is missing: ${why}`]);
    assert.equal(await learnsHolder(), true, 'a member is a client of the VIP as well');
  } finally {
    run('tc qdisc del dev eth0 ingress');
  }
  fence.arm(VIPS);
  assert.deepEqual(named(), []);
});

test('with one eBPF line, a repair is in the background once the VIPs have gone', async (t) => {
  fence.disarm();
  run('tc qdisc del dev eth0 clsact');
  run('tc qdisc add dev eth0 ingress');
  t.after(() => run('tc qdisc del dev eth0 ingress'));
  t.after(putAddresses);
  fence.arm(VIPS);
  run('nft flush ruleset');
  assert.equal(fence.intact(), false);
  run(`ip address del ${V4.address}/32 dev eth0`);
  run(`ip address del ${V6.address}/128 dev eth0`);

  fence.arm(VIPS);

  assert.equal(run('nft list tables'), '');
  assert.ok(VIPS.every(({ address }) => fence.lags?.(address)));
  await restored();
  assert.deepEqual([fence.intact(), fence.installed()], [true, ['ebpf', 'nft']]);
  assert.match(run('nft list tables'), /arp holdfast/);
  run('nft flush ruleset');
  assert.equal(fence.intact(), false, 'the restored line counts');
});

test('with one eBPF line, the retry after a firewall is in the background too', async (t) => {
  fence.disarm();
  run('tc qdisc del dev eth0 clsact');
  run('tc qdisc add dev eth0 ingress');
  t.after(() => run('tc qdisc del dev eth0 ingress'));
  fence.arm(VIPS);
  run('nft add table ip foreign');
  run('nft add chain ip foreign out { type filter hook output priority 0; policy drop; }');
  fence.open(rawNow() + 60_000);
  assert.notEqual(fence.problem(), null);
  run('nft delete table ip foreign');
  await pause(1_100);

  fence.open(rawNow() + 60_000);
  fence.arm(VIPS);

  assert.deepEqual([run('nft list tables netdev'), fence.intact()], ['', true]);
  await restored();
  fence.open(rawNow() + 60_000);
  assert.deepEqual(fence.installed(), ['ebpf', 'nft']);
  assert.deepEqual(await answers(), EVERY_ANSWER);
});

test('without NF_TABLES_ARP both fences hold, and only doctor mentions the ARP rule', async () => {
  fence.disarm();
  using bin = mkdtempDisposableSync(join(tmpdir(), 'holdfast-nft-'));
  const { PATH = '' } = process.env;
  const refusing = `#!/bin/sh
script=$(cat)
case "$script" in *'table arp '*)
  echo 'Error: Could not process rule: Operation not supported' >&2; exit 1;;
esac
echo "$script" | PATH='${PATH}' nft "$@"
`;
  writeFileSync(join(bin.path, 'nft'), refusing, { mode: 0o755 });
  process.env.PATH = `${bin.path}:${PATH}`;
  try {
    fence.arm(VIPS);
    fence.open(rawNow() + 60_000);
  } finally {
    process.env.PATH = PATH;
  }

  assert.deepEqual(fence.installed(), ['ebpf', 'nft']);
  assert.deepEqual(await answers(), EVERY_ANSWER);
  assert.match(named().join(), /^fence-arp: .*Operation not supported$/);
  const findings = (ebpfProblem: string | null): string[] => {
    const guards = [
      { name: 'fence-ebpf', problem: ebpfProblem, cure: null },
      ...fence.gaps().map(({ guard, problem }) => ({ name: guard, problem, cure: null })),
    ];
    return hostFindings({ name: 'n1', alarms: [], guards }).map(({ subject }) => String(subject));
  };
  assert.deepEqual(findings(null), []);
  assert.deepEqual(findings('not attached'), ['fence-ebpf', 'fence-arp']);

  run('sysctl -qw net.ipv4.conf.all.arp_ignore=1');
  const withSysctl = named();
  run('sysctl -qw net.ipv4.conf.all.arp_ignore=0');
  assert.deepEqual(withSysctl, []);
});

test('a host without nft holds its VIPs behind eBPF alone, and says what is missing', async () => {
  fence.disarm();
  const { PATH = '' } = process.env;
  process.env.PATH = '/nowhere';
  try {
    fence.arm(VIPS);
    fence.open(rawNow() + 60_000);
  } finally {
    process.env.PATH = PATH;
  }

  assert.deepEqual(await answers(), EVERY_ANSWER);
  assert.deepEqual(named(), [
    'fence-arp: this host answers ARP for its VIPs on every interface: the program nft is ' +
      'not installed',
    'fence-nft: eBPF alone guards the VIPs on this host: the program nft is not installed',
  ]);
  assert.deepEqual(
    fence.gaps().map(({ remedy: cure }) => cure),
    ['install the package nftables', 'install the package nftables'],
  );
});
