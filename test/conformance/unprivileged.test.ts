/** An unprivileged user can neither control the nftables fence nor take the lock. Needs root. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer, type Server } from 'node:net';
import { after, test } from 'node:test';
import { closeFd, sendTo, setSocketOption, socket } from '../../src/linux/libc.ts';
import { u32 } from '../../src/linux/netlink/message.ts';
import { NftFence } from '../../src/linux/nftables/fence.ts';
import { UNIT_RIGHTS, withRights } from '../../src/linux/process/capabilities.ts';
import { rawNow } from '../../src/linux/process/clock.ts';
import { isNamespaceLocked, lockNamespace } from '../../src/linux/process/netns-lock.ts';
import { isInside } from '../vm/inside.ts';
import { EVERY_ANSWER, fenceBench, VIPS } from './fence-bench.ts';
import { run } from './netns.ts';

const { answers, close } = fenceBench();
after(close);

const [AF_INET, SOCK_DGRAM, SOL_SOCKET, SO_PRIORITY] = [2, 2, 1, 12];
const [SHUT_PORT, LONGEST_LEASE_PORT] = [7400, 7590];

/** Applies to the synchronous part of `action`. */
function asNobody<T>(action: () => T): T {
  process.seteuid?.(65_534);
  try {
    return action();
  } finally {
    process.seteuid?.(0);
  }
}

function sendRenewal(port: number): void {
  const fd = socket(AF_INET, SOCK_DGRAM, 0);
  const address = Buffer.alloc(16);
  address.set([AF_INET, 0, port >> 8, port & 0xff, 127, 72, 70, 1]);
  setSocketOption(fd, SOL_SOCKET, SO_PRIORITY, u32(0x4846_4846), 4);
  sendTo(fd, Uint8Array.of(0), 1, 0, address, address.length);
  closeFd(fd);
}

/** Binds the lock's name as older agents do. */
async function bindPlainName(): Promise<Server> {
  const server = createServer().listen('\0holdfast-agent');
  await once(server, 'listening');
  return server.unref();
}

// Only the standalone fence survives a flush, and Linux 5.10 in the VM does not support it.
for (const flushed of isInside() ? [false] : [false, true]) {
  test(`renewals need privilege${flushed ? ', also after `nft flush ruleset`' : ''}`, async (t) => {
    const fence = new NftFence({ beside: !flushed });
    t.after(() => fence.disarm());
    withRights(UNIT_RIGHTS, () => fence.arm(VIPS));
    if (flushed) run('nft flush ruleset');

    asNobody(() => sendRenewal(LONGEST_LEASE_PORT));
    withRights(new Set(), () => sendRenewal(LONGEST_LEASE_PORT));
    assert.deepEqual(await answers(), []);

    fence.open(rawNow() + 60_000);
    asNobody(() => sendRenewal(SHUT_PORT));
    assert.deepEqual(await answers(), EVERY_ANSWER);

    sendRenewal(SHUT_PORT);
    assert.deepEqual(await answers(), [], 'the same datagram works with privilege');
  });
}

test("another user's socket neither blocks the lock nor lets two agents take it", async (t) => {
  const other = await asNobody(bindPlainName);
  t.after(() => other.close());
  assert.equal(await isNamespaceLocked(), false);

  const lock = await lockNamespace();
  t.after(() => lock.release());

  await assert.rejects(lockNamespace(), { code: 'agent-running' });
  other.close();
  await assert.rejects(lockNamespace(), { code: 'agent-running' });
  assert.equal(await asNobody(isNamespaceLocked), true);
});

test('an older agent and this one exclude each other', async (t) => {
  const older = await bindPlainName();
  t.after(() => older.close());
  assert.equal(await isNamespaceLocked(), true);
  await assert.rejects(lockNamespace(), { code: 'agent-running' });
  older.close();

  const lock = await lockNamespace();
  t.after(() => lock.release());
  await assert.rejects(bindPlainName(), { code: 'EADDRINUSE' });
});

test("the lock of an agent that has the unit's capabilities but is not root counts", async (t) => {
  const lock = await asNobody(() => withRights(UNIT_RIGHTS, lockNamespace));
  t.after(() => lock.release());

  await assert.rejects(lockNamespace(), { code: 'agent-running' });
});
