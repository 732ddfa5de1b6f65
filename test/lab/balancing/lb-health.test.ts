/** Health check results and their effects, on every data path at once. */
import assert from 'node:assert/strict';
import { statusOf } from '../harness/agent-view.ts';
import { apiServerPort } from '../harness/api-server.ts';
import { lasting, monotonicMs, until } from '../harness/clock.ts';
import {
  allUp,
  aside,
  backendName,
  balancedScene,
  Clients,
  type LabFrontend,
  members,
  onEachPath,
  ports,
  probing,
  servers,
  statesOn,
  waitForStates,
} from '../harness/data-paths.ts';
import { metric, metricsOf } from '../harness/endpoints.ts';
import { unevenness } from '../harness/gaps.ts';
import type { Host } from '../harness/host.ts';
import type { ApiServerMode } from '../harness/programs/api-server-child.ts';
import { type Scene, scenarios } from '../harness/scene.ts';
import { changeSpec } from '../harness/spec.ts';
import { Streams } from '../harness/streams.ts';
import { perServer } from '../harness/traffic.ts';

const scenario = scenarios(balancedScene);

async function setAll(scene: Scene, mode: ApiServerMode): Promise<void> {
  await Promise.all(scene.servers.map((server) => server.setMode(mode)));
}

async function reasonOn(host: Host, backend: string): Promise<readonly string[]> {
  const { frontends } = await statusOf(host);
  return frontends.flatMap(({ backends }) =>
    backends.filter(({ name }) => name === backend).map(({ reason }) => reason),
  );
}

scenario('a dead backend gets no connections until it returns', async (scene) => {
  await allUp(scene);
  const holder = await scene.holder();
  const clients = await Clients.start(scene);

  await scene.server(aside).setMode('refuse');
  await clients.servedBy(members);

  await clients.stop((report) => {
    const refused = report.failures.filter(({ reason }) => reason === 'ECONNREFUSED');
    assert.deepEqual(refused, [], 'the next backend was tried');
  });
  await waitForStates(scene, { [aside]: 'down' });
  const metrics = await metricsOf(holder);
  for (const reason of await reasonOn(holder, backendName(scene, aside))) {
    assert.match(reason, /refused/);
    assert.ok(holder.agentLog.includes(reason), `the log says ${reason}`);
  }
  for (const { dataPath } of ports) {
    const labels = [`frontend="${dataPath}"`, `backend="${backendName(scene, aside)}"`];
    assert.equal(metric(metrics, 'holdfast_backend_up', labels), 0);
    assert.equal(metric(metrics, 'holdfast_backend_state', [...labels, 'state="down"']), 1);
  }
  await scene.server(aside).setMode('ok');
  await allUp(scene);
  const again = await Clients.start(scene);
  for (let hundred = 0; hundred < 3; hundred++) await again.servedBy([...members, aside]);
  await again.stop((report, dataPath) => {
    assert.deepEqual(report.failures, []);
    // At the proxy's port the observer of the wire takes some of the turns.
    const most = dataPath === 'proxy' ? 0.25 : 0.1;
    assert.ok(unevenness([...perServer(report).values()]) <= most, 'even again');
  });
});

scenario('a backend whose host is silent for a moment keeps its connections', async (scene) => {
  await allUp(scene);
  await using streams = await Streams.start({ outside: scene.lab.client });
  for (const { port } of ports) await streams.open([scene.lab.vip], port, 8);
  await scene.lab.switch.silence(2_300, [aside]);
  await allUp(scene);
  await streams.assertAlive('after the silence');
});

scenario('one that answers 500 gets no new connection, and keeps those it has', async (scene) => {
  await allUp(scene);
  const holder = await scene.holder();
  const clients = await Clients.start(scene, { streams: 8 });

  await scene.server(aside).setMode(500);
  await waitForStates(scene, { [aside]: 'down' });
  await clients.servedBy(members);

  const [reason = ''] = await reasonOn(holder, backendName(scene, aside));
  assert.match(reason, /500/);
  assert.ok(holder.agentLog.includes(reason), 'the log says why');
  await clients.stop((report) => {
    assert.deepEqual(report.failures, []);
    assert.deepEqual(report.streamEnds, []);
    assert.ok(report.streamServers.includes(aside), 'one of the streams was its own');
  });
});

const refused = /anonymous refused/;

scenario('401 and 403 rank below 200, and count as up where all respond so', async (scene) => {
  await scene.server('n1').setMode(401);
  await scene.server(aside).setMode(403);

  const holder = await scene.holder();
  for (const backend of ['n1', backendName(scene, aside)]) {
    let reasons: readonly string[] = [];
    const isTold = async (): Promise<boolean> => {
      reasons = await reasonOn(holder, backend);
      return reasons.length === ports.length && reasons.every((each) => refused.test(each));
    };
    await until(isTold, { what: `the reason of ${backend}`, saw: () => reasons });
  }
  await waitForStates(scene, { n1: 'down', [aside]: 'down' });
  await setAll(scene, 401);
  await allUp(scene);
  const { stdout } = await holder.cli(['doctor']);
  assert.match(stdout, /health-check-credentials/);
});

scenario('if all readiness checks are slow, backends serve as degraded', async (scene) => {
  await allUp(scene);
  const clients = await Clients.start(scene, { streams: 8 });
  const degraded = Object.fromEntries([...members, aside].map((host) => [host, 'degraded']));

  await setAll(scene, 'slow');
  await waitForStates(scene, degraded);
  await lasting(3_000);
  await waitForStates(scene, degraded);
  await setAll(scene, 'ok');
  await allUp(scene);

  await clients.stop((report) => {
    assert.deepEqual(report.failures, []);
    assert.deepEqual(report.streamEnds, []);
    assert.deepEqual(servers(report), [...members, aside]);
  });
});

scenario('if all are down, all clients are refused until one recovers', async (scene) => {
  await allUp(scene);
  const holder = await scene.holder();
  const askers = [scene.lab.client, holder, scene.lab.host(aside)];
  const down = Object.fromEntries([...members, aside].map((host) => [host, 'down']));

  await setAll(scene, 'refuse');
  await waitForStates(scene, down);
  await onEachPath(async ({ port }) => {
    for (const from of askers) {
      const { error } = await from.fetch(`line://${scene.lab.vip}:${port}/whoami`);
      assert.equal(error, 'ECONNREFUSED', `from ${from.name}`);
    }
  });
  await setAll(scene, 'ok');
  await onEachPath(async ({ port }) => {
    await until(
      async () => {
        const url = `line://${scene.lab.vip}:${port}/whoami`;
        return (await scene.lab.client.fetch(url)).status === 200;
      },
      { what: 'an answer' },
    );
  });
  assert.equal((await scene.holder()).name, holder.name, 'the VIP did not move for it');
});

scenario('a backend that passes every second check does not change state', async (scene) => {
  await allUp(scene);
  const holder = await scene.holder();
  const moves = (): number => holder.agentLog.split('lb.backend').length;
  const clients = await Clients.start(scene, { streams: 8 });
  const before = moves();

  await scene.server(aside).setMode('flap');
  await lasting(10 * probing.intervalMs);
  const states = Object.values(await statesOn([holder]));
  const [reason = ''] = await reasonOn(holder, backendName(scene, aside));

  assert.equal(moves(), before, 'not a single transition');
  assert.deepEqual([...new Set(states)], ['up']);
  assert.match(reason, /200|500/);
  await clients.stop((report) => {
    assert.deepEqual(report.failures, []);
    assert.deepEqual(report.streamEnds, []);
    assert.deepEqual(servers(report), [...members, aside]);
  });
});

scenario('a new holder avoids unhealthy backends', async (scene) => {
  await allUp(scene);
  const former = await scene.holder();
  await scene.server(aside).setMode(500);
  await waitForStates(scene, { [aside]: 'down' });
  const clients = await Clients.start(scene);

  await former.must(['transfer']);
  await scene.observer.waitForHolder(scene.lab.vip, (host) => host !== former.name);
  await clients.servedBy(members);

  await clients.stop((report) => {
    assert.deepEqual(servers(report), members, 'from its first connection on');
  });
});

scenario(
  'a hung backend is reset after the grace period, but not a flapping one',
  async (scene) => {
    await allUp(scene);
    const clients = await Clients.start(scene, { streams: 12 });
    const hungAt = monotonicMs();

    await scene.server(aside).setMode('hang');
    await waitForStates(scene, { [aside]: 'down' });
    for (let turn = 0; turn < 4; turn++) {
      await scene.server('n2').setMode(500);
      await waitForStates(scene, { [aside]: 'down', n2: 'down' });
      await scene.server('n2').setMode('ok');
      await waitForStates(scene, { [aside]: 'down' });
    }
    await clients.servedBy(members);
    await clients.streamsLeave(aside);

    await clients.stop((report) => {
      const ends = report.streamEnds.map(({ server, at }) => ({ server, afterMs: at - hungAt }));
      const wrong = ends.filter(({ server, afterMs }) => server !== aside || afterMs < 4_000);
      assert.deepEqual(wrong, [], 'only those of the hung one, and not sooner');
      assert.ok(ends.length > 0, 'it was left');
    });
  },
);

async function prefer(scene: Scene, whom: 'any' | 'local'): Promise<void> {
  await changeSpec(scene, (spec) => {
    for (const frontend of spec.frontends as LabFrontend[]) frontend.prefer = whom;
  });
}

/** Waits until a host reports for every frontend that it prefers its own server, and uses it. */
function prefersItself(host: Host): Promise<unknown> {
  return until(
    async () => {
      const { frontends } = await statusOf(host);
      const said = `prefer local: new connections go to ${host.name}`;
      return frontends.every(({ dataPathReason }) => dataPathReason.endsWith(said));
    },
    { everyMs: 100, what: `${host.name} to prefer itself` },
  );
}

scenario('prefer local: the holder serves while eligible, with client addresses', async (s) => {
  await allUp(s);
  const holder = await s.holder();
  await prefer(s, 'local');
  await prefersItself(holder);
  const clients = await Clients.start(s, { streams: 4 });
  const others = [...members, aside].filter((name) => name !== holder.name);

  await clients.servedBy([holder.name]);
  await clients.look((report) => {
    assert.deepEqual([...new Set(report.streamServers)], [holder.name]);
  });
  const { stdout } = await holder.exec(['ss', '-Htn', `sport = :${apiServerPort}`]);
  const himself = new RegExp(`${s.lab.client.address}\\]?:\\d+ *$`, 'm');
  assert.match(stdout, himself, 'nobody came as himself');

  await s.server(holder.name).setMode(500);
  await waitForStates(s, { [holder.name]: 'down' });
  await clients.servedBy(others);
  await clients.look((report) => {
    assert.deepEqual(report.failures, []);
    assert.deepEqual(report.streamEnds, [], 'established connections stay');
  });

  await s.server(holder.name).setMode('ok');
  await allUp(s);
  await clients.servedBy([holder.name]);

  await holder.must(['transfer']);
  await s.observer.waitForHolder(s.lab.vip, (host) => host !== holder.name);
  const next = await s.holder();
  await prefersItself(next);
  await clients.servedBy([next.name]);
  await clients.stop(() => undefined);
  await prefer(s, 'any');
});
