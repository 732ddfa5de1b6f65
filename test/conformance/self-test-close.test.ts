/** Closing the self-test and its sockets while they are in use. Needs root. */
import assert from 'node:assert/strict';
import { closeSync, fstatSync, writeSync } from 'node:fs';
import { type TestContext, test } from 'node:test';
import { setImmediate } from 'node:timers/promises';
import { type Clock, systemClock } from '../../src/base/clock.ts';
import { prng } from '../../src/base/prng.ts';
import { IpvsForwarder } from '../../src/linux/ipvs/forwarder.ts';
import { createMemoryFile } from '../../src/linux/libc.ts';
import { listLinks, NETLINK_ROUTE } from '../../src/linux/netlink/rtnetlink.ts';
import { NetlinkSocket } from '../../src/linux/netlink/socket.ts';
import { MFD_CLOEXEC } from '../../src/linux/nftables/nft.ts';
import { TunSelfTest } from '../../src/linux/packets/self-test.ts';
import { SELF_TEST_DEVICE } from '../../src/linux/packets/self-test-device.ts';
import { addNamespace, cable, enterFreshNamespace, run } from './netns.ts';

/** No host has this address, so a probe repeats its SYN. */
const SILENT = { address: '10.78.0.99', port: 6443 };
const WAY = { kind: 'nftables', port: 6443 } as const;

enterFreshNamespace();
run('sysctl -qw net.ipv4.ip_forward=1');
cable('eth0', addNamespace('backend'), { v4: '10.78.0', v6: 'fd78' });

function newSelfTest(clock: Clock): TunSelfTest {
  return new TunSelfTest({ clock, random: prng(5), virtualServers: new IpvsForwarder() });
}

/** Empty files on the lowest free descriptors, which include those that were just closed. */
function reuseDescriptors(context: TestContext): readonly number[] {
  const files = Array.from({ length: 64 }, () => createMemoryFile('unrelated', MFD_CLOEXEC));
  context.after(() => {
    for (const file of files) closeSync(file);
  });
  return files;
}

function assertNothingIsLeft(): void {
  assert.equal(run('nft list tables').trim(), '');
  assert.ok(!run('ip link show').includes(SELF_TEST_DEVICE));
}

test('a probe in progress does not write to the descriptor of its closed device', async (context) => {
  const waiting = Promise.withResolvers<() => void>();
  let now = 0;
  const selfTest = newSelfTest({
    now: () => now,
    wallNow: () => now,
    after(_, callback) {
      waiting.resolve(callback);
      return { cancel: () => undefined };
    },
  });
  const outcome = selfTest.run(SILENT, WAY);
  const resume = await waiting.promise;
  const closed = selfTest.close();
  const files = reuseDescriptors(context);
  now += 300;
  resume();
  await setImmediate();

  assert.equal(files.filter((file) => fstatSync(file).size > 0).length, 0);
  assert.match((await outcome) ?? '', /the agent is stopping/);
  await closed;
  assertNothingIsLeft();
});

test('a test that is queued when it closes creates no device and no table', async () => {
  const selfTest = newSelfTest(systemClock());
  const outcomes = Promise.all([
    selfTest.run(SILENT, WAY),
    selfTest.keepsOut?.('10.78.0.100', 6443),
  ]);
  await selfTest.close();

  for (const outcome of await outcomes) assert.match(outcome ?? '', /the agent is stopping/);
  assertNothingIsLeft();
});

test('a table that is being loaded when it closes is removed', async () => {
  const selfTest = newSelfTest(systemClock());
  const outcome = selfTest.run(SILENT, WAY);
  // The test begins in a microtask, and starts nft in a later turn of the event loop.
  await Promise.resolve();
  assert.ok(run('ip link show').includes(SELF_TEST_DEVICE));
  await selfTest.close();
  await outcome;

  assertNothingIsLeft();
});

test('a closed netlink socket neither uses nor closes the next owner of its descriptor', (context) => {
  const socket = new NetlinkSocket(NETLINK_ROUTE);
  socket.close();
  const files = reuseDescriptors(context);

  assert.throws(() => listLinks(socket), /Bad file descriptor/);
  socket.close();
  for (const file of files) assert.equal(writeSync(file, 'x'), 1);
});
