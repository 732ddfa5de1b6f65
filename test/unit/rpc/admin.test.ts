/** The admin service: every operation over the wire, forwarding to the leader, permissions. */
import assert from 'node:assert/strict';
import { mkdirSync, statSync, writeFileSync } from 'node:fs';
import { createServer, type Server } from 'node:net';
import { join } from 'node:path';
import { test } from 'node:test';
import { defined } from '../../../src/base/assert.ts';
import { sleep, systemClock } from '../../../src/base/clock.ts';
import { OperatingError } from '../../../src/base/errors.ts';
import type { Operations } from '../../../src/cluster/operations.ts';
import { connectAdmin } from '../../../src/rpc/admin/client.ts';
import { memberClient } from '../../../src/rpc/admin/member-client.ts';
import {
  type OperationName,
  type OperationResult,
  operationNames,
  operationsBy,
} from '../../../src/rpc/admin/operations.ts';
import { NodeTls } from '../../../src/rpc/tls/material.ts';
import { samples } from './admin-samples.ts';
import { notLeader, operationsOf, patience, TestCluster, type TestNode } from './fixture.ts';

const clock = systemClock();

function hasCode(code: string) {
  return (error: unknown) => {
    assert.ok(error instanceof OperatingError, String(error));
    assert.equal(error.code, code, error.line);
    return true;
  };
}

/** Replies with the samples, and records its calls. */
function recording(asked: [OperationName, unknown][]): Operations {
  const answer = async <K extends OperationName>(
    name: K,
    args: Parameters<Operations[K]>,
  ): Promise<OperationResult<K>> => {
    asked.push([name, args]);
    const sample: { readonly result: OperationResult<K> } = samples[name];
    return sample.result;
  };
  return operationsBy(answer);
}

function ask(operations: Operations, name: OperationName): Promise<unknown> {
  const method = operations[name] as (...args: readonly unknown[]) => Promise<unknown>;
  return method(...samples[name].args);
}

/** The operations that `from` can call on `to` over mutual TLS, as forwarded requests. */
function remote(from: TestNode, to: TestNode) {
  const tls = new NodeTls(from.material);
  return memberClient({ tls, clock, peer: to.peer, onTimeAlarm: () => undefined });
}

test('every request and reply passes between members unchanged', patience, async (t) => {
  const cluster = await TestCluster.create();
  t.after(() => cluster.close());
  const asked: [OperationName, unknown][] = [];
  const a = await cluster.start({ id: 'a', operations: recording(asked) });
  const b = await cluster.start({ id: 'b' });
  const client = remote(b, a);
  t.after(() => client.close());

  for (const name of operationNames) {
    assert.deepEqual(await ask(client, name), samples[name].result, name);
  }

  assert.deepEqual(
    asked,
    operationNames.map((name) => [name, samples[name].args]),
  );
});

test('the local socket offers all operations except those between members', patience, async (t) => {
  const cluster = await TestCluster.create();
  t.after(() => cluster.close());
  const a = await cluster.start({ id: 'a', operations: recording([]) });
  const client = await connectAdmin({ socketPath: a.socketPath, clock });
  t.after(() => client.close());
  const memberOnly = [
    'admit',
    'report',
    'observe',
    'checkVoter',
    'reportFindings',
    'signCertificate',
    'fetchCaKey',
    'confirmCa',
    'fetchKubernetesToken',
    'fetchBgpPassword',
    'probeKubelet',
    'shareEndpoints',
    'avoidNodes',
    'probeServices',
    'testLink',
  ];

  for (const name of operationNames) {
    if (memberOnly.includes(name)) {
      await assert.rejects(ask(client, name), hasCode('permission-denied'), name);
    } else {
      assert.deepEqual(await ask(client, name), samples[name].result, name);
    }
  }
  assert.equal(statSync(a.socketPath).mode & 0o777, 0o600);
});

test('the group has read access, and other users are denied', patience, async (t) => {
  const cluster = await TestCluster.create();
  t.after(() => cluster.close());
  const access = { now: 'read' as 'read' | 'none' };
  const peerOf = () => ({ uid: 1_000, access: access.now });
  const a = await cluster.start({ id: 'a', operations: recording([]), peerOf });
  const readable = [
    'status',
    'getSpec',
    'listTokens',
    'listCertificates',
    'caStatus',
    'checkService',
    'kubernetesStatus',
    'canStop',
    'readEvents',
  ];

  const reader = await connectAdmin({ socketPath: a.socketPath, clock });
  for (const name of operationNames) {
    if (readable.includes(name)) await ask(reader, name);
    else await assert.rejects(ask(reader, name), hasCode('permission-denied'), name);
  }
  reader.close();
  access.now = 'none';
  const stranger = await connectAdmin({ socketPath: a.socketPath, clock });
  for (const name of operationNames) {
    await assert.rejects(ask(stranger, name), hasCode('permission-denied'), name);
  }
  stranger.close();
});

test('an error arrives with code, hint and facts, however large they are', patience, async (t) => {
  const cluster = await TestCluster.create();
  t.after(() => cluster.close());
  const problems = ['spec.vips[0]: ü', 'spec.vips[1]: …'];
  const a = await cluster.start({
    id: 'a',
    operations: {
      applySpec: () =>
        Promise.reject(
          new OperatingError({
            code: 'spec-invalid',
            message: 'the spec is not valid',
            hint: 'correct it',
            facts: { problems },
          }),
        ),
      revokeToken: (id) =>
        Promise.reject(
          new OperatingError({
            code: 'token-unknown',
            message: `no ${id}`,
            facts: { huge: 'x'.repeat(20_000) },
          }),
        ),
      canStop: () => Promise.reject(new TypeError('broken')),
    },
  });
  const client = await connectAdmin({ socketPath: a.socketPath, clock });
  t.after(() => client.close());

  await assert.rejects(ask(client, 'applySpec'), (error) => {
    assert.ok(error instanceof OperatingError);
    const { code, message, hint, facts } = error;
    assert.deepEqual(
      { code, message, hint, facts },
      {
        code: 'spec-invalid',
        message: 'the spec is not valid',
        hint: 'correct it',
        facts: { problems },
      },
    );
    return true;
  });
  await assert.rejects(client.revokeToken('y'.repeat(30_000)), hasCode('token-unknown'));
  await assert.rejects(client.canStop(null), hasCode('internal'));
});

test('a follower forwards to the leader once', patience, async (t) => {
  const cluster = await TestCluster.create();
  t.after(() => cluster.close());
  const asked: [OperationName, unknown][] = [];
  const refusing = operationsBy(() => Promise.reject(notLeader({ id: 'a' })));
  await cluster.start({ id: 'a', operations: recording(asked) });
  const b = await cluster.start({ id: 'b', operations: refusing });
  const c = await cluster.start({ id: 'c' });
  cluster.connect();
  const client = await connectAdmin({ socketPath: b.socketPath, clock });
  const forwarded = remote(c, b);
  t.after(() => {
    client.close();
    forwarded.close();
  });

  assert.deepEqual(await client.transfer('n2'), { leader: 'n2' });
  assert.deepEqual(await b.rpc.operations.canStop(null), samples.canStop.result);
  await assert.rejects(forwarded.transfer('n2'), hasCode('not-leader'));

  assert.deepEqual(asked, [
    ['transfer', ['n2']],
    ['canStop', [null]],
  ]);
});

test('operationsOf() calls only the given member', patience, async (t) => {
  const cluster = await TestCluster.create();
  t.after(() => cluster.close());
  const a = await cluster.start({ id: 'a', operations: recording([]) });
  const b = await cluster.start({
    id: 'b',
    operations: { transfer: () => Promise.reject(notLeader({ id: 'a' })) },
  });
  cluster.connect();

  await assert.rejects(a.rpc.operationsOf('b').transfer(null), hasCode('not-leader'));
  assert.deepEqual(await b.rpc.operationsOf('a').transfer(null), samples.transfer.result);
  assert.deepEqual(await a.rpc.operationsOf('a').transfer(null), samples.transfer.result);
  await assert.rejects(a.rpc.operationsOf('x').transfer(null), hasCode('peer-unreachable'));
});

test('a request waits out an election and then reaches the new leader', patience, async (t) => {
  const cluster = await TestCluster.create();
  t.after(() => cluster.close());
  let elected: string | null = null;
  await cluster.start({ id: 'a', operations: recording([]) });
  const b = await cluster.start({
    id: 'b',
    operations: {
      transfer: () => Promise.reject(notLeader(elected === null ? null : { id: elected })),
    },
  });
  cluster.connect();
  const client = await connectAdmin({ socketPath: b.socketPath, clock });
  t.after(() => client.close());

  const answer = client.transfer(null);
  setTimeout(() => (elected = 'a'), 200);

  assert.deepEqual(await answer, samples.transfer.result);
});

test('two followers that name each other as leader do not loop', patience, async (t) => {
  const cluster = await TestCluster.create();
  t.after(() => cluster.close());
  let hops = 0;
  // Each calls the other directly, as reads do, until the test stops it.
  const follower = (id: string, other: string) => ({
    id,
    operations: {
      canStop: (name: string | null) =>
        defined(cluster.nodes.get(id), id).rpc.operationsOf(other).canStop(name),
    },
    forwarded: {
      canStop: async () => {
        hops += 1;
        if (hops > 2) return samples.canStop.result;
        throw notLeader({ id: other });
      },
    },
  });
  const a = await cluster.start(follower('a', 'b'));
  await cluster.start(follower('b', 'a'));
  cluster.connect();

  assert.deepEqual(await a.rpc.operations.canStop(null), samples.canStop.result);
  // By itself, as the leader's forwarder, and after a while by itself again.
  assert.equal(hops, 3);
});

test('without a leader, the error says so', patience, async (t) => {
  const cluster = await TestCluster.create();
  t.after(() => cluster.close());
  const a = await cluster.start({
    id: 'a',
    operations: { transfer: () => Promise.reject(notLeader(null)) },
  });
  const client = await connectAdmin({ socketPath: a.socketPath, clock });
  t.after(() => client.close());

  await assert.rejects(client.transfer(null), hasCode('not-leader'));
});

test('a member may act only for itself, and a non-member not at all', patience, async (t) => {
  const cluster = await TestCluster.create();
  t.after(() => cluster.close());
  const a = await cluster.start({ id: 'a', operations: recording([]) });
  const c = await cluster.start({ id: 'c', material: await cluster.endorsedMaterial('c', a) });
  const asMember = remote(c, a);
  cluster.nodes.delete('c');
  const asNobody = remote(c, a);
  t.after(async () => {
    asMember.close();
    asNobody.close();
    await c.rpc.close();
  });

  await assert.rejects(asNobody.status({ linearizable: false }), hasCode('permission-denied'));
  cluster.nodes.set('c', c);
  await asMember.status({ linearizable: false });
  await assert.rejects(ask(asMember, 'report'), hasCode('permission-denied'));
  await assert.rejects(ask(asMember, 'observe'), hasCode('permission-denied'));
  await assert.rejects(ask(asMember, 'signCertificate'), hasCode('permission-denied'));
});

test('a member that removes itself gets the reply', patience, async (t) => {
  const cluster = await TestCluster.create();
  t.after(() => cluster.close());
  let isRemoved = false;
  await cluster.start({
    id: 'a',
    operations: {
      async removeMember({ name }) {
        isRemoved = true;
        // As the node does for a second.
        cluster.connect();
        await sleep(clock, 50);
        return { removed: name };
      },
    },
    membershipOf: (id) => (isRemoved ? { kind: 'removed' } : cluster.membershipOf(id)),
  });
  const b = await cluster.start({
    id: 'b',
    operations: { removeMember: () => Promise.reject(notLeader({ id: 'a' })) },
  });
  cluster.connect();

  const request = { name: 'b', force: false };
  assert.deepEqual(await b.rpc.operations.removeMember(request), { removed: 'b' });
});

test('connectAdmin() says that the agent is down', patience, async (t) => {
  const cluster = await TestCluster.create();
  t.after(() => cluster.close());
  const socketPath = join(cluster.folder, 'nobody.sock');

  await assert.rejects(connectAdmin({ socketPath, clock }), hasCode('agent-down'));
});

test('status times out on a stalled agent much sooner than other calls', patience, async (t) => {
  const cluster = await TestCluster.create();
  t.after(() => cluster.close());
  const a = await cluster.start({
    id: 'a',
    operations: { status: () => new Promise<never>(() => undefined) },
  });
  const client = await connectAdmin({ socketPath: a.socketPath, clock });
  t.after(() => client.close());
  const asked = (linearizable: boolean) =>
    client.status({ linearizable }).catch((error: unknown) => ({ linearizable, error }));

  const first = await Promise.race([asked(true), asked(false)]);

  assert.ok('error' in first && !first.linearizable);
  assert.ok(hasCode('timeout')(first.error));
});

test(
  'the socket of a killed agent is replaced, that of a living one is not',
  patience,
  async (t) => {
    const cluster = await TestCluster.create();
    t.after(() => cluster.close());
    const a = await cluster.start({ id: 'a', operations: recording([]) });
    const material = await cluster.material('a');

    await assert.rejects(cluster.start({ id: 'a', material }), hasCode('agent-running'));
    await a.rpc.close();
    await leaveStaleSocket(a.socketPath);
    const again = await cluster.start({ id: 'a', operations: operationsOf({}) });

    const client = await connectAdmin({ socketPath: again.socketPath, clock });
    await assert.rejects(client.canStop(null), hasCode('not-in-this-test'));
    client.close();
  },
);

test('a file that is not a socket is kept', patience, async (t) => {
  const cluster = await TestCluster.create();
  t.after(() => cluster.close());
  writeFileSync(join(cluster.folder, 'a.sock'), 'precious');

  await assert.rejects(cluster.start({ id: 'a' }), hasCode('socket-failed'));
});

test('a port in use is reported with a hint to find its process', patience, async (t) => {
  const cluster = await TestCluster.create();
  t.after(() => cluster.close());
  const a = await cluster.start({ id: 'a' });
  const listenPort = a.rpc.port ?? 0;

  await assert.rejects(cluster.start({ id: 'b', listenPort }), (error) => {
    hasCode('port-in-use')(error);
    assert.ok(error instanceof OperatingError);
    assert.match(error.line, new RegExp(`:${listenPort} is in use.*ss -ltnp`));
    return true;
  });
});

test('a socket path that is too long is named', patience, async (t) => {
  const cluster = await TestCluster.create();
  t.after(() => cluster.close());
  const long = 'x'.repeat(120);
  mkdirSync(join(cluster.folder, long));

  await assert.rejects(cluster.start({ id: `${long}/a` }), (error) => {
    assert.ok(error instanceof OperatingError);
    return true;
  });
});

/** Leaves a stale socket, as SIGKILL does: a moved one is not cleaned up. */
async function leaveStaleSocket(path: string): Promise<void> {
  const { renameSync } = await import('node:fs');
  const server: Server = createServer();
  await new Promise<void>((resolve) => server.listen({ path: `${path}.first` }, resolve));
  renameSync(`${path}.first`, path);
  await new Promise<void>((resolve) => server.close(() => resolve()));
}
