/** A large IPVS spec moves to a real helper process. Runs in the test VM alone. */

import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { fileURLToPath } from 'node:url';
import { systemClock } from '../../src/base/clock.ts';
import { prng } from '../../src/base/prng.ts';
import { OffloadedForwarder } from '../../src/lb/helper/offloaded.ts';
import type { ForwardPlan } from '../../src/lb/ports.ts';
import { IpvsForwarder } from '../../src/linux/ipvs/forwarder.ts';
import { GenericNetlink } from '../../src/linux/netlink/genetlink.ts';
import { TunSelfTest } from '../../src/linux/packets/self-test.ts';
import type { Child } from '../../src/process/child.ts';
import { processHost } from '../../src/process/process-host.ts';
import { run } from '../conformance/netns.ts';
import { assertInside } from './inside.ts';
import { createScene, nets, PORT } from './ipvs-scene.ts';
import { dial, line } from './sockets.ts';

assertInside();
run('modprobe -a ip_vs tun');

const [net = assert.fail()] = nets;
const scene = createScene();
const clock = systemClock();
const entry = fileURLToPath(new URL('../../src/lb/helper/helper-main.ts', import.meta.url));
const helpers: Child[] = [];
const moveBegins = Promise.withResolvers<void>();
const forwarder = new OffloadedForwarder({
  clock,
  table: 'ipvs',
  local: new IpvsForwarder(),
  helpers: {
    spawn() {
      const helper = processHost(entry).spawn();
      helpers.push(helper);
      moveBegins.resolve();
      return helper;
    },
  },
  prepareHost: async () => undefined,
});
const selfTest = new TunSelfTest({ clock, random: prng(5), virtualServers: forwarder });

const [b1, b2] = [scene.backend(net, 'b1'), scene.backend(net, 'b2')];
const others = Array.from({ length: 300 }, (_, at) =>
  scene.plan(net, [b2], { name: `f${at}`, port: 10_000 + at }),
);
const large = (api: ForwardPlan): readonly ForwardPlan[] => [api, ...others];
const ask = async (): Promise<string> => (await scene.ask('client', net)).split(' ')[0] ?? '';
const probe = (): Promise<string | null> => selfTest.run(b2, { kind: 'ipvs', port: PORT });

async function connect(): Promise<(text: string) => Promise<string>> {
  const connection = dial(scene.places.client, net.vip, PORT);
  assert.ok(typeof connection === 'object', `the connection is ${String(connection)}`);
  await line(connection);
  return (text) => {
    connection.write(`${text}\n`);
    return line(connection);
  };
}

after(async () => {
  await selfTest.close();
  scene.close();
});

test('the helper keeps, counts and ends connections from before the move', async (t) => {
  const api = scene.plan(net, [b1]);
  await forwarder.set([api]);
  assert.equal(await probe(), null);
  const echo = await connect();
  assert.equal(helpers.length, 0);
  const spies = (['acknowledge', 'dump'] as const).map((name) =>
    t.mock.method(GenericNetlink.prototype, name),
  );

  const [, counts, fault] = await Promise.all([
    forwarder.set(large(api)),
    moveBegins.promise.then(() => forwarder.counts()),
    probe(),
  ]);
  assert.equal(fault, null);
  assert.deepEqual(
    counts.map(({ frontend, backend, connections }) => [frontend, backend, connections]),
    [['api4', 'b1', 1]],
  );
  assert.equal(await echo('moved'), 'moved');

  await forwarder.set(large(scene.plan(net, [b2])));
  assert.equal(await forwarder.resetBackend(api, b1), 1);
  assert.equal(await echo('there?'), 'reset');
  assert.equal(await ask(), 'b2');
  assert.equal(helpers.length, 1);
  for (const spy of spies) assert.equal(spy.mock.callCount(), 0);
});

test('a self-test after the death of the helper keeps all frontends', async () => {
  const echo = await connect();
  const [helper = assert.fail()] = helpers;
  await new Promise((resolve) => {
    helper.onExit(resolve);
    helper.kill();
  });
  assert.equal(await ask(), 'b2');

  assert.equal(await probe(), null);

  assert.equal(helpers.length, 2);
  assert.equal(await ask(), 'b2');
  assert.equal(await echo('still'), 'still');
});

test('clear() removes what the helper has made', async () => {
  await forwarder.clear();
  assert.equal(`${run('ipvsadm -Sn')}${run('nft list tables')}`.trim(), '');
});
