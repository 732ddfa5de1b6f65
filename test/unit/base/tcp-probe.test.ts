/** The TCP probe, against servers on loopback. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { type AddressInfo, createServer, type Server } from 'node:net';
import { test } from 'node:test';
import { type Clock, systemClock } from '../../../src/base/clock.ts';
import {
  isDenial,
  kernelAnswers,
  probeTcp,
  programAnswer,
  type TcpTarget,
} from '../../../src/base/tcp-probe.ts';

const LONG_MS = 60_000;

async function listening(): Promise<{ server: Server; target: TcpTarget }> {
  const server = createServer((socket) => socket.resume()).listen(0, '127.0.0.1');
  await once(server, 'listening');
  return { server, target: { address: '127.0.0.1', port: (server.address() as AddressInfo).port } };
}

test('a refused connection is an error, but shows that the kernel responds', async () => {
  const { server, target } = await listening();
  await once(server.close(), 'close');
  const outcome = await probeTcp(systemClock(), target, LONG_MS);
  assert.deepEqual(outcome, { kind: 'error', code: 'ECONNREFUSED' });
  assert.equal(await kernelAnswers(systemClock(), target, LONG_MS), true);
});

test("neither a remote firewall nor a Service without endpoints is this host's policy", () => {
  const failed = (code: string, where: string): Error =>
    Object.assign(new Error(`connect ${code} 10.0.0.11:30080${where}`), { code });
  const local = ' - Local (0.0.0.0:0)';
  assert.equal(isDenial(failed('EACCES', local)), true);
  assert.equal(isDenial(failed('EACCES', '')), false);
  assert.equal(isDenial(failed('EPERM', local)), false);
});

test('a stall of the prober is not taken for a dead host', async (t) => {
  const { server, target } = await listening();
  t.after(() => server.close());
  // The handshake completes in the kernel, and the timer fires before the process polls again.
  const stalled: Clock = {
    ...systemClock(),
    after(_, callback) {
      const immediate = setImmediate(callback);
      return { cancel: () => clearImmediate(immediate) };
    },
  };
  assert.equal(await kernelAnswers(stalled, target, 1), true);
});

test('an exchange that gets no answer has no reply', async (t) => {
  const { server, target } = await listening();
  t.after(() => server.close());
  const outcome = await probeTcp(systemClock(), target, 1, (socket) => once(socket, 'data'));
  assert.deepEqual(outcome, { kind: 'connected', reply: null });
});

test('a program that closes a half-closed connection responds', async (t) => {
  const { server, target } = await listening();
  t.after(() => server.close());
  assert.equal(await programAnswer(systemClock(), target, LONG_MS), 'responds');
});

test('a program that leaves a half-closed connection open only accepts', async (t) => {
  const server = createServer({ allowHalfOpen: true }, (socket) => t.after(() => socket.destroy()));
  await once(server.listen(0, '127.0.0.1'), 'listening');
  t.after(() => server.close());
  const target = { address: '127.0.0.1', port: (server.address() as AddressInfo).port };
  assert.equal(await programAnswer(systemClock(), target, 1), 'accepts');
});
