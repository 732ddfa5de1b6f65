/** Once the agent has started, no change of the fence makes it wait for nft. Needs root. */
import assert from 'node:assert/strict';
import childProcess from 'node:child_process';
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { syncBuiltinESMExports } from 'node:module';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, afterEach, beforeEach, describe, mock, type TestContext, test } from 'node:test';
import { createFence } from '../../src/linux/fence/create-fence.ts';
import type { HostFence } from '../../src/linux/fence/host-fence.ts';
import { NftFence } from '../../src/linux/nftables/fence.ts';
import { endTableOwners } from '../../src/linux/nftables/table-owner.ts';
import { rawNow } from '../../src/linux/process/clock.ts';
import { takeNormalPriority, takeRealTimePriority } from '../../src/linux/process/priority.ts';
import { patienceMs, until } from '../lab/harness/clock.ts';
import { EVERY_ANSWER, fenceBench, V4, V6, VIPS } from './fence-bench.ts';
import { run } from './netns.ts';

const { answers, answersElsewhere, putAddresses, close } = fenceBench();
after(close);
const realNft = run('which nft').trim();
const spawnSync = mock.method(childProcess, 'spawnSync');
const sleep = mock.method(Atomics, 'wait');
syncBuiltinESMExports();

let fence: HostFence;

function begin(created: HostFence): void {
  putAddresses();
  fence = created;
  fence.allowBlocking?.(false);
  spawnSync.mock.resetCalls();
  sleep.mock.resetCalls();
}

async function end(): Promise<void> {
  await updated();
  const scripts = spawnSync.mock.calls.filter((call) => `${call.arguments[1]}` === '-f,-');
  const waits = { scripts: scripts.length, sleeps: sleep.mock.callCount() };
  fence.disarm();
  run('nft flush ruleset');
  assert.deepEqual(waits, { scripts: 0, sleeps: 0 });
}

function updated(): Promise<unknown> {
  return until(() => fence.lags?.('192.0.2.1') === false, { what: 'the updates to end' });
}

/** Does not return to the event loop, like an agent that has hung. */
function spinUntil(what: string, isDone: () => boolean): void {
  const deadline = performance.now() + patienceMs;
  while (!isDone()) assert.ok(performance.now() < deadline, `timed out waiting for ${what}`);
}

function spinUntilRulesHave(text: string): void {
  spinUntil(`a rule with ${text}`, () => run('nft list ruleset netdev').includes(text));
}

/** Puts a script in front of nft. It runs `commands` before each `nft -f`, in its directory. */
function wrapNft(t: TestContext, commands: string): (file: string) => string {
  const directory = mkdtempSync(join(tmpdir(), 'holdfast-nft-'));
  const script = `cd ${directory}\nif [ "$1" = -f ]; then ${commands}; fi\nexec ${realNft} "$@"`;
  writeFileSync(join(directory, 'nft'), `#!/bin/sh\n${script}\n`, { mode: 0o755 });
  const { PATH } = process.env;
  process.env.PATH = `${directory}:${PATH}`;
  t.after(() => {
    process.env.PATH = PATH;
    rmSync(directory, { recursive: true });
  });
  return (file) => join(directory, file);
}

async function assertNftablesFences(): Promise<void> {
  await updated();
  assert.deepEqual([fence.intact(), fence.gaps()], [true, []]);
  assert.ok(fence.installed().includes('nft'));
  fence.open(rawNow() + 60_000);
  assert.deepEqual(await answers(), EVERY_ANSWER);
  assert.deepEqual(await answersElsewhere(), []);
  run('nft flush set netdev holdfast lease');
  assert.deepEqual(await answers(), []);
}

async function assertKeptTableFences(): Promise<void> {
  fence.shut();
  run('nft flush ruleset');
  assert.deepEqual(await answers(), []);
}

function removeAddresses(): void {
  run(`ip address del ${V4.address}/32 dev eth0`);
  run(`ip address del ${V6.address}/128 dev eth0`);
}

describe('nftables alone', () => {
  beforeEach(() => begin(new NftFence()));
  afterEach(end);

  test('the first VIPs are fenced and the last ones unfenced', async () => {
    removeAddresses();
    fence.arm(VIPS);
    assert.deepEqual([fence.lacks?.(V4.address), fence.gaps()], [true, []]);
    await updated();
    putAddresses();
    await assertNftablesFences();
    await assertKeptTableFences();

    fence.arm([]);
    await updated();
    assert.equal(run('nft list tables'), '');
  });

  test('an address on the host is fenced even if the agent hangs right after arm()', async (t) => {
    // A real-time agent starts its children in another way.
    assert.deepEqual(takeRealTimePriority(), { ok: true });
    t.after(() => takeNormalPriority());
    fence.arm([V4]);
    spinUntilRulesHave(V4.address);
    await updated();

    fence.arm(VIPS);
    spinUntilRulesHave(V6.address);
    assert.deepEqual([fence.lacks?.(V4.address), fence.lacks?.(V6.address)], [false, true]);
    await updated();

    fence.arm(VIPS, [{ ...V4, interface: 'eth1' }]);
    spinUntilRulesHave('eth1');
    await assertNftablesFences();
    assert.match(run('nft list table netdev holdfast_kept'), /eth1/);
    await assertKeptTableFences();
  });

  test('such an address does not wait for an update that is stuck', async (t) => {
    fence.arm([V4]);
    await updated();
    const file = wrapNft(t, '[ -e stuck ] || { : > stuck; exec sleep 600; }');
    fence.arm([V4, { ...V4, address: '10.77.0.101' }]);
    await until(() => existsSync(file('stuck')), { what: 'the first update' });

    fence.arm(VIPS);

    spinUntilRulesHave(V6.address);
    await assertNftablesFences();
  });

  test('fencing such an address does not close the fence for the others', async () => {
    fence.arm([V4]);
    await updated();
    run('nft add element netdev holdfast lease { 1 timeout 1h }');

    fence.arm(VIPS);
    await updated();

    assert.match(run('nft list set netdev holdfast lease'), /timeout 1h/);
  });

  test('a lost keeper is replaced, also if it ends during an update', async () => {
    const lose = (): void => {
      endTableOwners();
      sleep.mock.resetCalls();
      assert.equal(fence.intact(), false);
    };
    fence.arm([V4]);
    await updated();
    lose();
    fence.arm([V4]);
    assert.equal(fence.lacks?.(V4.address), true);
    await updated();
    assert.equal(fence.intact(), true);

    fence.arm(VIPS);
    lose();

    await assertNftablesFences();
    await assertKeptTableFences();
  });

  test('while nft refuses the rules, arm() throws and tries again', async (t) => {
    fence.arm([V4]);
    await updated();
    const file = wrapNft(t, '[ -e works ] || { echo "Error: no" >&2; exit 1; }');
    fence.arm(VIPS);

    for (const attempt of ['the update', 'the repair']) {
      await updated();
      assert.deepEqual([fence.intact(), fence.hasFailed?.()], [false, true], attempt);
      assert.equal(fence.lacks?.(V6.address), true);
      assert.match(fence.gaps()[0]?.problem ?? '', /could not be changed: .*Error: no/);
      assert.throws(() => fence.arm(VIPS), { code: 'nft-failed' });
    }
    await updated();
    writeFileSync(file('works'), '');
    assert.throws(() => fence.arm(VIPS), { code: 'nft-failed' });
    await updated();

    assert.deepEqual([fence.intact(), fence.hasFailed?.()], [true, false]);
    fence.arm(VIPS);
    fence.shut();
    assert.deepEqual(await answers(), []);
  });

  test('a table that is removed during its repair is repaired again', async (t) => {
    // The check for process-owned tables runs after the main table is complete.
    const remove = `: > removed; ${realNft} delete table netdev holdfast`;
    const file = wrapNft(t, `[ -e removed ] || ! grep -q owner /dev/stdin || { ${remove}; }`);

    fence.arm(VIPS);

    await assertNftablesFences();
    assert.ok(existsSync(file('removed')));
  });

  test('the ARP rule is restored even if the holder hangs right after arm()', async () => {
    fence.arm(VIPS);
    await updated();
    run('nft delete table arp holdfast');

    fence.arm(VIPS);

    spinUntil('the ARP table', () => run('nft list tables').includes('arp'));
    await assertNftablesFences();
  });

  test('a former agent’s table is replaced, not extended', async () => {
    removeAddresses();
    run('nft add table netdev holdfast');
    run('nft add chain netdev holdfast former');

    fence.arm(VIPS);
    await updated();

    assert.doesNotMatch(run('nft list table netdev holdfast'), /former/);
    putAddresses();
    await assertNftablesFences();
  });
});

describe('alongside eBPF', () => {
  beforeEach(() => begin(createFence().fence));
  afterEach(end);

  test('the first VIPs are fenced by eBPF at once, and by nftables later', async () => {
    fence.arm(VIPS);
    assert.deepEqual([fence.installed(), fence.gaps()], [['ebpf'], []]);
    await assertNftablesFences();

    fence.arm([]);
    await updated();
    assert.equal(run('nft list tables'), '');
  });

  test('a table that a firewall keeps closed is removed even if the agent hangs', async () => {
    fence.arm(VIPS);
    await updated();
    run('nft add table ip foreign');
    run('nft add chain ip foreign out { type filter hook output priority 0; policy drop; }');

    fence.open(rawNow() + 60_000);

    spinUntil('the removal', () => run('nft list tables netdev') === '');
    assert.match(fence.problem() ?? '', /renewals are blocked/);
  });

  test('a retry delays no claim, and the warning stays until it has succeeded', async (t) => {
    const file = wrapNft(t, '[ -e works ] || exit 1');
    fence.arm(VIPS);
    await updated();
    assert.match(fence.problem() ?? '', /nft refused/);
    writeFileSync(file('works'), '');

    const retries = (): boolean => {
      fence.arm(VIPS);
      return fence.lags?.('192.0.2.1') === true;
    };
    await until(retries, { what: 'the retry' });

    assert.equal(fence.lags?.(V4.address), false);
    assert.match(fence.problem() ?? '', /nft refused/);
    await updated();
    assert.deepEqual([fence.problem(), fence.installed()], [null, ['ebpf', 'nft']]);
  });
});

describe('a VIP that becomes relayed', () => {
  afterEach(end);

  for (const [when, earlier] of [
    ['the first build', []],
    ['an update', [V6]],
  ] as const) {
    test(`during ${when} is never guarded without the relay's exceptions`, async (t) => {
      const { fence: created, gate } = createFence();
      assert.ok('admit' in gate);
      begin(created);
      removeAddresses();
      fence.arm(earlier);
      await updated();
      const isGuard = `grep -q 'ip daddr .*${V4.address}' /dev/stdin`;
      const wait = ': > waiting; until [ -e go ]; do sleep 0.01; done';
      const record = `tr -d '\\n' < /dev/stdin >> applied; echo >> applied`;
      const file = wrapNft(t, `if ${isGuard}; then ${wait}; ${record}; fi`);
      fence.arm(VIPS);
      await until(() => existsSync(file('waiting')), { what: 'nft to start' });

      gate.admit({ vips: new Set([V4.address]), macs: new Set(['02:00:00:00:00:01']) });
      writeFileSync(file('go'), '');
      await updated();

      const scripts = readFileSync(file('applied'), 'utf8').trim().split('\n');
      assert.deepEqual(
        scripts.filter((script) => !script.includes('ether saddr @members')),
        [],
      );
      assert.deepEqual([fence.gaps(), fence.installed()], [[], ['ebpf', 'nft']]);
      assert.match(run('nft list set netdev holdfast members'), /02:00:00:00:00:01/);
    });
  }
});
