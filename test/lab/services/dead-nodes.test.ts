/** When the members avoid a node, and when they stop. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { assertUnitRights } from '../harness/as-unit.ts';
import { lasting, monotonicMs, until } from '../harness/clock.ts';
import { addNode } from '../harness/kube-node.ts';
import { failuresIn, type Target } from '../harness/patient-client.ts';
import { shell } from '../harness/proxied-cluster.ts';
import { nodesIn } from '../harness/sampler.ts';
import { untilWarning } from '../harness/service.ts';
import {
  BEYOND_VERDICT_MS,
  clientIn,
  clientOn,
  cluster,
  connect,
  expose,
  feignDeath,
  hidePorts,
  lab,
  nodesFor,
  ourTables,
  outside,
  PORT,
  podAddresses,
  powerOff,
  remove,
  roles,
  setPods,
  targets,
  untilAvoiding,
  untilNodesFor,
} from './dead-nodes-fixture.ts';

test('when the leader dies, no new connection fails, from the LAN, a pod or a host', async (t) => {
  const [leader, ...others] = await roles();
  const all = [...targets('web', 'vips'), ...targets('web', 'clusterIps')];
  const clients = [outside, ...others.map(clientIn), ...others.map(clientOn)];
  await outside.start(targets('web', 'vips'));
  for (const host of others) {
    await clientIn(host).start(all);
    await clientOn(host).start(all);
  }
  for (const client of clients) await client.untilReplies(20);

  // Without an API, the new leader has only what the old one has given it.
  cluster.api.server.signalGroup('SIGSTOP');
  let [diedAt, avoidedAt] = [0, 0];
  try {
    diedAt = await powerOff(leader);
    await untilAvoiding(others);
    t.diagnostic(`avoided after ${Math.round(monotonicMs() - diedAt)} ms`);
    const sentAt = monotonicMs();
    const isMoved = async (): Promise<boolean> => {
      const served = (await outside.attempts()).filter((it) => it.startedAt > sentAt && it.node);
      return new Set(served.map(({ target }) => target.address)).size === 2;
    };
    await until(isMoved, { what: 'the VIPs to move' });
    avoidedAt = monotonicMs();
    await outside.untilReplies(200);
  } finally {
    cluster.api.server.signalGroup('SIGCONT');
  }
  for (const host of others) assertUnitRights(host);

  for (const client of clients) {
    const attempts = await client.finish();
    assert.deepEqual(failuresIn(attempts, diedAt), [], client.name);
    const later = attempts.filter(({ startedAt }) => startedAt > avoidedAt);
    assert.equal(
      nodesIn(later.map(({ node }) => node ?? '')),
      nodesIn(others.map((it) => it.name)),
    );
    assert.deepEqual(
      attempts.filter(({ sent, replies }) => replies > sent),
      [],
    );
  }
  for (const host of others) {
    const pattern =
      /is unreachable, and new connections to Services avoid.*directly.*mark-dead-pods/;
    assert.equal((await untilWarning(host, pattern)).verdict, 'degraded');
  }

  // No kubelet has run there, so nothing suggests a reboot when the node answers again.
  await lab.switch.heal();
  await untilAvoiding(others, false);
  await untilNodesFor(others[0], 'web', cluster.members);
  const { stdout } = await others[0].cli(['events']);
  assert.match(
    stdout,
    new RegExp(`avoid the pods of the node ${leader.name}.*no longer avoid`, 's'),
  );
});

test('a wrong verdict spares last endpoints, affinity and established connections', async () => {
  const [leader, suspect, other] = await roles();
  await expose('last', [suspect]);
  await expose('sticky', cluster.members, { sessionAffinity: 'ClientIP' });
  await setPods('sticky', [suspect]);
  await untilNodesFor(other, 'sticky', [suspect]);
  await setPods('sticky', cluster.members);
  const client = clientIn(other);
  for (const target of targets('web', 'clusterIps', ['tcp']))
    await client.keep(target, suspect.name);

  await feignDeath(suspect);
  await untilAvoiding([leader, other]);
  assert.equal(await nodesFor(other, 'web'), nodesIn([leader.name, other.name]));
  assert.equal(await nodesFor(other, 'last'), suspect.name);
  assert.equal(await nodesFor(other, 'sticky'), suspect.name);
  assert.deepEqual(
    (await client.echo()).map(({ ended }) => ended),
    [null, null],
  );
  await untilWarning(other, /except for 2 Services with session affinity or no other endpoint/);
  await remove('last', 'sticky');
});

test('by default, connections end when Kubernetes has given up on the node', async (t) => {
  const [leader, suspect, other] = await roles();
  const setReady = (status: string): Promise<unknown> =>
    cluster.api.call('PATCH', `/api/v1/nodes/${suspect.name}/status`, {
      status: { conditions: [{ type: 'Ready', status }] },
    });
  t.after(() => setReady('True'));
  const early = clientOn(other);
  const late = clientIn(other);
  await untilNodesFor(other, 'web', cluster.members);
  for (const client of [early, late])
    for (const it of targets('web', 'clusterIps', ['tcp'])) await client.keep(it, suspect.name);
  await feignDeath(suspect);
  await untilAvoiding([leader, other]);
  await setPods('web', cluster.members, (it) => ({ conditions: { ready: it !== suspect } }));
  await lasting(2 * BEYOND_VERDICT_MS);
  assert.deepEqual(
    (await early.echo()).map(({ ended }) => ended),
    [null, null],
  );
  await setReady('Unknown');
  await until(async () => (await late.idle()).every(({ ended }) => ended === 'ECONNRESET'), {
    everyMs: 200,
    what: 'the resets',
  });
  assert.equal((await late.echo()).length, 2);
});

test('a member that still reaches the node goes on using it', async () => {
  const [leader, suspect, other] = await roles();
  await feignDeath(suspect, [leader]);
  await untilAvoiding([leader]);
  await untilNodesFor(other, 'web', cluster.members);
  assert.equal(await ourTables(other), '');
});

test('the rules of a hung agent expire', async () => {
  const [leader, suspect, other] = await roles();
  await feignDeath(suspect);
  await untilAvoiding([leader, other]);
  other.pauseAgent();
  try {
    await untilNodesFor(other, 'web', cluster.members);
  } finally {
    other.resumeAgent();
  }
});

test('rules follow a rollout, and outlast an endpoint unless its address is reused', async () => {
  const [leader, suspect, other] = await roles();
  await feignDeath(suspect);
  await untilAvoiding([leader, other]);
  await setPods('web', cluster.members, (it) => (it === suspect ? { nodeName: 'n4' } : {}));
  await untilAvoiding([leader, other], false);
  await untilNodesFor(other, 'web', cluster.members);

  await setPods('web', cluster.members);
  await untilAvoiding([leader, other]);
  // As one that watches a dead API server.
  cluster.proxies.get(other)?.signalGroup('SIGSTOP');
  try {
    await setPods('web', [leader]);
    await untilNodesFor(other, 'web', [leader]);
  } finally {
    cluster.proxies.get(other)?.signalGroup('SIGCONT');
  }
});

test('deleting the dead Node, and restarting an agent, change nothing', async () => {
  const [leader, dead, other] = await roles();
  await powerOff(dead);
  await untilAvoiding([leader, other]);
  await cluster.api.call('DELETE', `/api/v1/nodes/${dead.name}`);
  await lasting(BEYOND_VERDICT_MS);
  await other.stopAgent();
  await other.startAgent();
  await untilAvoiding([leader, other]);
  assert.equal(await nodesFor(other, 'web'), nodesIn([leader.name, other.name]));
  assert.equal(
    (await untilWarning(other, /new connections to Services avoid its pods/)).verdict,
    'degraded',
  );

  await lab.switch.heal();
  await addNode(cluster.api, dead);
  // kube-proxy exits when its Node is deleted.
  await cluster.proxies.get(dead)?.stop(0);
  cluster.startProxy(dead);
});

test('beside Cilium, status claims nothing, and recommends --mark-dead-pods', async () => {
  const [leader, dead, other] = await roles();
  await shell(other, 'ip tuntap add cilium_host mode tun');
  try {
    await powerOff(dead);
    const pattern = new RegExp(`on ${other.name}, Cilium translates.*set --mark-dead-pods`);
    const { warnings } = await untilWarning(leader, pattern);
    assert.doesNotMatch(warnings.join(), /new connections to Services avoid/);
  } finally {
    await shell(other, 'ip link del cilium_host');
  }
});

test('doctor says beforehand what would not be covered', async () => {
  const [leader, filtered, host] = await roles();
  const untilRow = (pattern: RegExp): Promise<unknown> =>
    until(
      async () => {
        const { stdout } = await host.cli(['doctor']);
        assert.match(/^\w+ +dead-nodes .*/m.exec(stdout)?.[0] ?? stdout, pattern);
        return true;
      },
      { everyMs: 500, what: 'the row of doctor' },
    );
  const setPort = ({ name }: typeof host, port: number): Promise<unknown> =>
    cluster.api.call('PATCH', `/api/v1/nodes/${name}/status`, {
      status: { daemonEndpoints: { kubeletEndpoint: { Port: port } } },
    });
  await untilRow(/^OK .*this node could steer[^;]*$/);
  assert.equal(await ourTables(host), '');

  await shell(
    host,
    `nft 'table inet moved { chain input { type filter hook input priority 0
      tcp dport 10249 reject with tcp reset; }; }'`,
  );
  try {
    await addNode(cluster.api, lab.host('n4'));
    await hidePorts(filtered, '10250');
    await setPort(filtered, 10_250);
    // A port that accepts.
    await setPort(leader, 10_256);
    await untilRow(
      new RegExp(`^WARN .*no /configz.*closed on ${filtered.name}, so .*member.*[(]n4[)]`),
    );
  } finally {
    await shell(host, 'nft delete table inet moved');
    for (const it of [leader, filtered]) await setPort(it, 0);
    await cluster.api.call('DELETE', '/api/v1/nodes/n4');
  }
});

test('one setting turns it off', async () => {
  await roles();
  await connect('--no-avoid-dead-nodes');
  const [leader, dead, other] = await roles();
  await powerOff(dead);
  await untilWarning(other, /is unreachable, but its pods still count as ready/);
  await lasting(BEYOND_VERDICT_MS);
  for (const host of [leader, other]) assert.equal(await ourTables(host), '');
});

test('with --mark-dead-pods, idle connections to the dead pods are reset', async () => {
  await roles();
  await connect('--avoid-dead-nodes', '--mark-dead-pods');
  const [leader, dead, other] = await roles();
  // Only a live holder can reset the connections that pass through it.
  await leader.must(['member', 'drain', dead.name]);
  await until(async () => (await cluster.vips('web')).every((it) => it.holder !== dead.name), {
    what: 'the VIPs to move',
  });
  await roles();
  const direct = podAddresses(dead).map((address) => ({ address, port: PORT, protocol: 'tcp' }));
  const inside = [...targets('web', 'clusterIps', ['tcp']), ...(direct as Target[])];
  const plans = [
    [outside, targets('web', 'vips', ['tcp'])],
    [clientIn(other), inside],
    [clientOn(other), inside],
  ] as const;
  for (const [client, wanted] of plans) for (const it of wanted) await client.keep(it, dead.name);
  const survivor = clientIn(leader);
  for (const it of targets('web', 'clusterIps', ['tcp'])) await survivor.keep(it, other.name);

  await powerOff(dead);
  for (const [client] of plans) {
    let idle: unknown;
    const allReset = async (): Promise<boolean> => {
      const all = await client.idle();
      idle = all;
      return all.every(({ ended }) => ended === 'ECONNRESET');
    };
    await until(allReset, { everyMs: 200, what: `resets for ${client.name}`, saw: () => idle });
  }
  assert.deepEqual(
    (await survivor.echo()).map(({ ended }) => ended),
    [null, null],
  );
});

test('a stopped agent behind a filtered kubelet port triggers nothing, also with marks', async () => {
  await roles();
  await connect('--avoid-dead-nodes', '--mark-dead-pods');
  const [leader, stopped, other] = await roles();
  const client = clientIn(other);
  await client.echo();
  for (const it of targets('web', 'clusterIps', ['tcp'])) await client.keep(it, stopped.name);
  await hidePorts(stopped, '10250');
  await stopped.stopAgent();
  await lasting(2 * BEYOND_VERDICT_MS);
  for (const host of [leader, other]) assert.equal(await ourTables(host), '');
  assert.deepEqual(
    (await client.echo()).map(({ ended }) => ended),
    [null, null],
  );
});

test("with marks, a hidden node's pod is reset only once its Service has another", async () => {
  await roles();
  await connect('--avoid-dead-nodes', '--mark-dead-pods');
  const [, hidden, other] = await roles();
  await expose('last', [hidden]);
  const client = clientIn(other);
  await client.echo();
  const direct = podAddresses(hidden).map(
    (address): Target => ({ address, port: PORT, protocol: 'tcp' }),
  );
  const wanted = [...targets('last', 'clusterIps', ['tcp']), ...direct];
  const open = async (): Promise<void> => {
    for (const it of wanted) await client.keep(it, hidden.name);
  };
  await open();

  await feignDeath(hidden);
  const resetHosts = new RegExp(`set hosts_ip \\{[^}]*${hidden.address}`);
  await until(async () => resetHosts.test(await ourTables(other)), { what: 'the reset rules' });
  assert.deepEqual(
    (await client.echo()).map(({ ended }) => ended),
    wanted.map(() => null),
  );
  await open();

  await setPods('last', [hidden, other]);
  await until(async () => (await client.idle()).every(({ ended }) => ended === 'ECONNRESET'), {
    everyMs: 200,
    what: 'the resets',
  });
  await remove('last');
});
