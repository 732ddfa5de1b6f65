/**
 * After an outage of all servers, the holder may see one return before that server's own host does.
 * That host declines the relay's self-test until its next health check. If the holder left the
 * relay for that reason, the next move of the VIP would reset the clients that have reconnected.
 */
import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import { relaying, statusOf } from '../harness/agent-view.ts';
import { apiServerPort } from '../harness/api-server.ts';
import { until } from '../harness/clock.ts';
import { waitForStates } from '../harness/data-paths.ts';
import type { Host } from '../harness/host.ts';
import { inNamespace } from '../harness/namespace.ts';
import { type Scene, scenarios } from '../harness/scene.ts';
import { must } from '../harness/shell.ts';
import { changeSpec } from '../harness/spec.ts';

const INTERVAL_MS = 5_000;
const STREAMS = 18;

const scenario = scenarios({
  prepare: async (scene) => {
    await changeSpec(scene, (spec) => {
      const healthCheck = { interval: `${INTERVAL_MS}ms`, rise: 1, fall: 1 };
      spec.frontends = spec.frontends.map((each) => ({ ...Object(each), healthCheck }));
    });
  },
});

async function isUpFor(observer: Host, { name }: Host): Promise<boolean> {
  const [frontend] = (await statusOf(observer)).frontends;
  return frontend?.backends.find((each) => each.name === name)?.state === 'up';
}

async function untilSeen(observer: Host, host: Host, isUp: boolean): Promise<void> {
  const what = `${observer.name} to see ${host.name} ${isUp ? 'up' : 'down'}`;
  await until(async () => (await isUpFor(observer, host)) === isUp, { everyMs: 100, what });
}

/**
 * Stops all servers and starts the one on `host` again. Resolves with whether the holder saw it
 * return before `host` did. An agent checks a server at once when it loses its connection to it,
 * and counts the interval from there. So the holder is made to lose its connection half an interval
 * earlier than `host`.
 */
async function restartOneServer(scene: Scene, host: Host, holder: Host): Promise<boolean> {
  await Promise.all(scene.servers.map((each) => each.setMode('ok')));
  await waitForStates(scene, {});
  const server = scene.server(host.name);
  await server.setMode('deaf');
  const endConnection = `ss -K dst ${host.address}:${apiServerPort}`;
  await must(inNamespace(holder.namespace, endConnection.split(' ')));
  await untilSeen(holder, host, false);
  await sleep(INTERVAL_MS / 2);
  await Promise.all(scene.servers.map((each) => each.setMode('refuse')));
  await untilSeen(host, host, false);
  await server.setMode('ok');
  await untilSeen(holder, host, true);
  const isHolderFirst = !(await isUpFor(host, host));
  await untilSeen(host, host, true);
  return isHolderFirst;
}

scenario('clients that reconnect after an outage of all servers survive a move', async (scene) => {
  await relaying(scene);
  await scene.untilEveryHostServes();
  const holder = await scene.holder();
  const [returning, third] = scene.lab.hosts.filter((host) => host !== holder);
  assert.ok(returning !== undefined && third !== undefined);
  await until(() => restartOneServer(scene, returning, holder), {
    what: 'the holder to see the server return first',
  });

  await using streams = await scene.traffic({ everyMs: 0, streams: STREAMS });
  await holder.must(['transfer', third.name]);
  await until(async () => (await scene.holder()) === third, { what: 'the VIP to move' });
  // The streams carry data all the time, so they have met the new holder before this client ends.
  await using _served = await scene.traffic({ everyMs: 50 });
  const { streamEnds, openStreams } = await streams.report();
  assert.deepEqual({ ended: streamEnds.length, openStreams }, { ended: 0, openStreams: STREAMS });
  await Promise.all(scene.servers.map((server) => server.setMode('ok')));
});
