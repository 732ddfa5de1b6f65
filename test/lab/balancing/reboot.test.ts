/**
 * A rebooted host is on the network before its agent has installed the relay: for a second under
 * systemd, and until kubelet runs in a pod. The other members' clients must not notice,
 * and its own are reset.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { relaying, statusOf } from '../harness/agent-view.ts';
import { ApiServer, apiServerPort } from '../harness/api-server.ts';
import { lasting, until } from '../harness/clock.ts';
import { moveTo } from '../harness/hand-over.ts';
import { Held } from '../harness/held.ts';
import type { Host } from '../harness/host.ts';
import type { Lab } from '../harness/lab.ts';
import { replaceNetworkStack } from '../harness/network-stack.ts';
import { assertNeverTwo } from '../harness/observer.ts';
import { shell } from '../harness/proxied-cluster.ts';
import { Scene } from '../harness/scene.ts';

const COUNT = 24;
/** The quickest reboot makes a host suspect, and may end within the grace of a silent host. */
const OFF_MS = 3_000;
const allAnswered = { answered: COUNT, ended: {}, silent: 0 };

async function untilSeen(hosts: readonly Host[], backend: Host, health: RegExp): Promise<void> {
  for (const host of hosts) {
    let seen = '';
    await until(
      async () => {
        const [frontend] = (await statusOf(host)).frontends;
        const found = frontend?.backends.find(({ name }) => name === backend.name);
        seen = `${found?.state}: ${found?.reason}`;
        return health.test(seen);
      },
      { what: `${host.name} to see ${backend.name} as ${health}`, saw: () => seen },
    );
  }
}

function hold({ client, vip }: Lab, firstPort: number): Promise<Held> {
  return Held.open(client, { address: vip, port: apiServerPort, count: COUNT, firstPort });
}

async function assertResetOnly(held: Held, { name }: Host): Promise<void> {
  const { silent } = await held.speak();
  const ends = Object.keys((await held.report()).ends);
  assert.deepEqual({ silent, ends }, { silent: 0, ends: [`${name} ECONNRESET`] });
}

test('the clients of a host whose programs all hang are reset', async (t) => {
  const scene = await Scene.create({ prepare: relaying });
  t.after(() => scene.close());
  const { lab, observer } = scene;
  const host = await scene.holder();
  await scene.untilEveryHostServes();
  const held = await hold(lab, 20_000);
  host.signalAll('SIGSTOP');
  await observer.waitForHolder(lab.vip, (name) => name !== host.name);
  await until(async () => (await held.speak(500)).silent === 0, { what: 'resets' });
  await assertResetOnly(held, host);
  assertNeverTwo(await observer.report(lab.vip));
});

for (const { role, forwards, first } of [
  { role: 'follower', forwards: 1, first: 'agent' },
  { role: 'holder', forwards: 0, first: 'agent' },
  { role: 'follower', forwards: 1, first: 'API server' },
]) {
  test(`a ${role} boots with ip_forward=${forwards}, and starts its ${first} first`, async (t) => {
    const scene = await Scene.create({ prepare: relaying, forwards: forwards === 1 });
    t.after(() => scene.close());
    const { lab } = scene;
    const holder = await scene.holder();
    const host = lab.hosts.find((each) => (each === holder) === (role === 'holder')) as Host;
    const others = lab.hosts.filter((each) => each !== host);

    await scene.untilEveryHostServes();
    const earlier = await hold(lab, 20_000);
    assert.ok((await earlier.report()).servers.includes(host.name));
    await shell(host, 'ip link set eth0 down');
    await host.stop();
    await replaceNetworkStack(lab, host);
    await scene.observer.waitForHolder(lab.vip, (name) => name !== host.name);
    await untilSeen(others, host, /^down/);
    // A third of these have the absent host first in their order.
    const held = await hold(lab, 21_000);
    await using traffic = await scene.traffic({ everyMs: 10, streams: COUNT });
    const assertServed = async (): Promise<void> => {
      const idle = await held.speak();
      const wanted = (await traffic.report()).successes.length + 200;
      await until(async () => (await traffic.report()).successes.length > wanted, {
        what: 'more new connections',
      });
      const { failures, streamEnds } = await traffic.report();
      assert.deepEqual(
        { idle, failures: failures.map(({ reason }) => reason), streamEnds },
        { idle: allAnswered, failures: [], streamEnds: [] },
      );
    };

    // A known issue: Linux drops a serving host's replies while its first agent adds this qdisc.
    if (first === 'API server') await shell(host, 'tc qdisc add dev eth0 clsact');
    await lasting(OFF_MS);
    await host.configure();
    await untilSeen(others, host, /refused/i);
    await assertServed();
    await assertResetOnly(earlier, host);

    const starts = [
      () => host.startAgent(),
      async () => {
        await ApiServer.startAll([host]);
        await untilSeen(others, host, /^up/);
      },
    ];
    for (const start of first === 'agent' ? starts : starts.reverse()) {
      await start();
      await assertServed();
    }

    await relaying(scene);
    await until(
      async () => (await traffic.report()).successes.some(({ server }) => server === host.name),
      { what: `new connections to ${host.name}` },
    );
    await assertServed();
    await moveTo(host);
    assert.deepEqual(await held.speak(), allAnswered);
    assertNeverTwo(await scene.observer.report(lab.vip));
  });
}
