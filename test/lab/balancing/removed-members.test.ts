/**
 * The relay keeps the connections of a removed member. Whatever becomes of that host, every
 * connection is answered or reset, and none hangs.
 */
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { SILENCE_GRACE_MS } from '../../../src/base/silence.ts';
import { relaying } from '../harness/agent-view.ts';
import { apiServerPort } from '../harness/api-server.ts';
import { lasting } from '../harness/clock.ts';
import { waitForPaths } from '../harness/data-paths.ts';
import { Held } from '../harness/held.ts';
import type { Host } from '../harness/host.ts';
import { shell } from '../harness/proxied-cluster.ts';
import { Scene } from '../harness/scene.ts';
import { changeSpec } from '../harness/spec.ts';

const COUNT = 48;

interface Connected {
  readonly scene: Scene;
  readonly held: Held;
  /** Two hosts other than the holder. */
  readonly removed: Host;
  readonly other: Host;
}

/** The connections to `lost` have been reset, and all others are answered. */
async function assertResets(held: Held, ...lost: readonly Host[]): Promise<void> {
  const { silent } = await held.speak();
  const { ends } = await held.report();
  assert.deepEqual(
    { silent, ends: Object.keys(ends).sort() },
    { silent: 0, ends: lost.map(({ name }) => `${name} ECONNRESET`).sort() },
  );
}

async function leave(host: Host, held: Held): Promise<void> {
  await host.must(['leave']);
  await lasting(2 * SILENCE_GRACE_MS);
  await assertResets(held);
}

async function connect(t: TestContext, hosts = 3): Promise<Connected> {
  const scene = await Scene.create({ hosts, prepare: relaying });
  t.after(() => scene.close());
  const { lab } = scene;
  const holder = await scene.holder();
  const [other, removed] = lab.hosts.filter((host) => host !== holder).slice(-2);
  assert.ok(removed !== undefined && other !== undefined);
  await scene.untilEveryHostServes();
  const held = await Held.open(lab.client, { address: lab.vip, port: apiServerPort, count: COUNT });
  return { scene, held, removed, other };
}

test('a removed member loses power, and then another member does', async (t) => {
  const { scene, held, removed, other } = await connect(t, 4);
  await leave(removed, held);
  await scene.lab.switch.unplug(removed.name);
  await assertResets(held, removed);
  await scene.lab.switch.unplug(other.name);
  await assertResets(held, removed, other);
});

test('a member loses power while a removed member still serves', async (t) => {
  const { scene, held, removed, other } = await connect(t, 4);
  await leave(removed, held);
  await scene.lab.switch.unplug(other.name);
  await assertResets(held, other);
});

test('two members leave, and are reset with and without ip_forward', async (t) => {
  const { held, removed, other } = await connect(t);
  await leave(removed, held);
  await leave(other, held);
  const lost: Host[] = [];
  for (const [forwards, host] of [removed, other].entries()) {
    await host.stopAgent();
    await assertResets(held, ...lost);
    await host.must(['reset', '--yes']);
    await shell(host, `sysctl -qw net.ipv4.ip_forward=${forwards}`);
    lost.push(host);
    await assertResets(held, ...lost);
  }
});

test('after a change of data path, a member leaves and loses power', async (t) => {
  const { scene, held, removed } = await connect(t);
  await changeSpec(scene, (spec) => {
    for (const frontend of spec.frontends as { dataPath: string }[]) frontend.dataPath = 'nftables';
  });
  await waitForPaths(scene, { 'kube-apiserver': 'nftables' });
  await leave(removed, held);
  await scene.lab.switch.unplug(removed.name);
  await assertResets(held, removed);
});
