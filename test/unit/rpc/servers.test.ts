/** API server discovery: which members are queried, which get the token, and errors. */
import assert from 'node:assert/strict';
import type { AddressInfo } from 'node:net';
import { test } from 'node:test';
import { createServer as createTlsServer } from 'node:tls';
import { OperatingError } from '../../../src/base/errors.ts';
import type { ApiServers } from '../../../src/cluster/api-servers.ts';
import { loadCa } from '../../../src/pki/ca.ts';
import { askApiServers } from '../../../src/rpc/discovery/client.ts';
import { parseAnswer, parseQuestion } from '../../../src/rpc/discovery/protocol.ts';
import { patience, shiftedClock, stoppedClock, TestCluster } from './fixture.ts';

const clock = shiftedClock(0);
const token = 'local-abcdef.0123456789abcdef';
/** Nothing listens on port 1 of this machine. */
const absent = '127.0.0.1:1';
const servers: ApiServers = {
  members: ['10.0.0.11:7443'],
  ports: [
    {
      port: 6443,
      vips: ['10.0.0.100'],
      servers: [{ address: '10.0.0.11', port: 6443, draining: false, ready: true }],
    },
  ],
};

function refusing(code: string): () => ApiServers {
  return () => {
    throw new OperatingError({ code, message: `it is ${code}`, hint: 'do something' });
  };
}

async function clusterOf(
  ...answers: readonly ((token: string, ports?: readonly number[]) => ApiServers)[]
) {
  const cluster = await TestCluster.create();
  const members: string[] = [];
  for (const [at, apiServers] of answers.entries()) {
    members.push(
      (await cluster.start({ id: `n${at}`, apiServers, clock: stoppedClock() })).peer.address,
    );
  }
  const { hash: caHash } = loadCa({ ...cluster.ca, key: null, wallNowMs: null });
  return { cluster, members, caHash };
}

test('the first member that responds gets the token, and is used', patience, async (t) => {
  const heard: string[] = [];
  const { cluster, members, caHash } = await clusterOf(refusing('not-ready'), (given) => {
    heard.push(given);
    return servers;
  });
  t.after(() => cluster.close());

  const told = await askApiServers({ members: [absent, ...members], token, caHash, clock });

  assert.deepEqual(told, servers);
  assert.deepEqual(heard, [token]);
});

test('a worker names the ports that it needs', patience, async (t) => {
  const answer = t.mock.fn(() => servers);
  const { cluster, members, caHash } = await clusterOf(answer);
  t.after(() => cluster.close());
  await askApiServers({ members, token, caHash, clock, onlyPorts: [6443] });
  assert.deepEqual(answer.mock.calls[0]?.arguments, [token, [6443]]);
});

test('a watching worker gets each change, until its token is revoked', patience, async (t) => {
  let answer = (): ApiServers => servers;
  const { cluster, members, caHash } = await clusterOf(() => answer());
  t.after(() => cluster.close());
  const update = Promise.withResolvers<ApiServers>();
  const end = Promise.withResolvers<void>();
  const watch = { signal: t.signal, onUpdate: update.resolve, onEnd: end.resolve };
  assert.deepEqual(await askApiServers({ members, token, caHash, clock, watch }), servers);

  answer = () => ({ ...servers, ports: [] });
  cluster.nodes.get('n0')?.rpc.notifyWorkers();
  assert.deepEqual(await update.promise, answer());

  answer = refusing('token-revoked');
  cluster.nodes.get('n0')?.rpc.notifyWorkers();
  await end.promise;
});

test('an expired token is reported even if other members are unreachable', patience, async (t) => {
  const { cluster, members, caHash } = await clusterOf(refusing('token-revoked'));
  t.after(() => cluster.close());
  const ask = () => askApiServers({ members: [absent, ...members], token, caHash, clock });

  await assert.rejects(ask(), { code: 'token-revoked', hint: 'do something' });
  for (let times = 1; times < 10; times++) await assert.rejects(ask(), { code: 'token-revoked' });
  await assert.rejects(ask(), { code: 'too-many-attempts' });
});

test('a member of another cluster never receives the token', patience, async (t) => {
  const heard: string[] = [];
  const { cluster, members } = await clusterOf((given) => {
    heard.push(given);
    return servers;
  });
  t.after(() => cluster.close());
  const caHash = `sha256:${'0'.repeat(64)}`;

  await assert.rejects(askApiServers({ members, token, caHash, clock }), {
    code: 'ca-hash-mismatch',
  });
  assert.deepEqual(heard, []);
});

test('a server without this protocol gives a bad answer', patience, async (t) => {
  const { cluster, caHash } = await clusterOf();
  const { certificate, key } = await cluster.material('old');
  const other = createTlsServer({ cert: certificate, key, ALPNProtocols: ['h2'] });
  await new Promise<void>((resolve) => other.listen(0, '127.0.0.1', resolve));
  t.after(async () => {
    other.close();
    await cluster.close();
  });
  const members = [`127.0.0.1:${(other.address() as AddressInfo).port}`];

  await assert.rejects(askApiServers({ members, token, caHash, clock }), {
    code: 'bad-answer',
  });
});

test('malformed requests and replies are rejected', () => {
  for (const line of ['', '[]', 'null', '{}', '{"token":1}', '{']) {
    assert.equal(parseQuestion(line), null, line);
    assert.equal(parseAnswer(line), null, line);
  }
  const [port] = servers.ports;
  for (const damaged of [
    { ...servers, members: [1] },
    { ...servers, ports: [{ ...port, port: 70_000 }] },
    { ...servers, ports: [{ ...port, servers: [{ address: '', port: 1 }] }] },
  ]) {
    assert.equal(parseAnswer(JSON.stringify({ servers: damaged })), null);
  }
  assert.deepEqual(parseAnswer(JSON.stringify({ servers })), { servers });
});
