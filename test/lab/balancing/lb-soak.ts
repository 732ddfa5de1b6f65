/**
 * Full load and a fault every ten seconds, and no leak of memory, descriptors, tracked connections
 * or rules. HOLDFAST_SOAK_MINUTES=10 is the whole of it; half a minute otherwise.
 */
import assert from 'node:assert/strict';
import { lasting, monotonicMs, until } from '../harness/clock.ts';
import {
  allUp,
  aside,
  balancedScene,
  Clients,
  type LabFrontend,
  members,
  onEachPath,
} from '../harness/data-paths.ts';
import { Held } from '../harness/held.ts';
import { workersOf } from '../harness/processes.ts';
import { type Scene, scenarios } from '../harness/scene.ts';
import { type Footing, footings, forgetEndedSoon, soakMs } from '../harness/soak.ts';
import { changeSpec } from '../harness/spec.ts';
import { kill } from '../harness/teardown.ts';
import { perFailure } from '../harness/traffic.ts';

const FAULT_EVERY_MS = 10_000;
const durationMs = soakMs();
/** The interval between each client's connections. */
const everyMs = Number(process.env.HOLDFAST_SOAK_EVERY_MS ?? 5);
/** Descriptors that a process may legitimately have opened meanwhile. */
const SPARE_DESCRIPTORS = 5;

const scenario = scenarios(balancedScene);

async function edit(scene: Scene, change: (frontend: LabFrontend) => void): Promise<void> {
  await changeSpec(scene, (spec) => {
    for (const frontend of spec.frontends) change(frontend as LabFrontend);
  });
}

/** Each leaves things as they were, sooner or later. */
const faults: readonly [string, (scene: Scene) => Promise<void>][] = [
  [
    'a worker is killed',
    async (scene) => {
      const [pid] = workersOf(await scene.holder());
      assert.ok(pid !== undefined);
      kill(pid, 'SIGKILL');
    },
  ],
  [
    'a backend dies and comes back',
    async ({ servers }) => {
      await servers.at(-1)?.setMode('refuse');
      await lasting(3_000);
      await servers.at(-1)?.setMode('ok');
    },
  ],
  [
    'the VIP is handed over',
    async (scene) => void (await (await scene.holder()).must(['transfer'])),
  ],
  [
    'a backend hangs for a while',
    async (scene) => {
      await scene.server(aside).setMode('hang');
      await lasting(4_000);
      await scene.server(aside).setMode('ok');
    },
  ],
  [
    'the spec changes, and changes back',
    async (scene) => {
      let fixed: LabFrontend['backends']['static'] = [];
      await edit(scene, (frontend) => {
        fixed = frontend.backends.static;
        frontend.backends.static = [];
        frontend.scheduler = 'source-hash';
      });
      await lasting(2_000);
      await edit(scene, (frontend) => {
        frontend.backends.static = fixed;
        frontend.scheduler = 'round-robin';
      });
    },
  ],
  [
    'the holder is killed',
    async (scene) => {
      const holder = await scene.holder();
      await holder.killAgent();
      await lasting(2_000);
      await holder.startAgent();
    },
  ],
  [
    'a backend answers 500 for a while',
    async (scene) => {
      await scene.server('n1').setMode(500);
      await lasting(3_000);
      await scene.server('n1').setMode('ok');
    },
  ],
];

async function underLoad(
  scene: Scene,
  play: (clients: Clients) => Promise<void>,
): Promise<Clients> {
  const clients = await Clients.start(scene, { everyMs, streams: 20 });
  const held = await onEachPath(({ port }) =>
    Held.open(scene.lab.client, { address: scene.lab.vip, port, count: 100 }),
  );
  await play(clients);
  await Promise.all(held.map((each) => each.stop()));
  return clients;
}

/**
 * Measures after the clients have gone and their kernel state has expired. A client that gave up on
 * a hung backend is half-closed, and its kernel answers keepalives for a minute.
 *
 * @param before the baseline from before the load
 */
async function quiet(
  scene: Scene,
  before: readonly Footing[] | null = null,
): Promise<readonly Footing[]> {
  await allUp(scene);
  let last: readonly Footing[] = [];
  const isGone = ({ tracked, workerDescriptors }: Footing, at: number): boolean => {
    const most = before?.[at]?.workerDescriptors ?? Number.POSITIVE_INFINITY;
    return openOf(tracked) <= 3 && workerDescriptors <= most + SPARE_DESCRIPTORS;
  };
  return until(
    async () => {
      last = await footings(scene);
      return last.every(isGone) ? last : undefined;
    },
    { everyMs: 500, what: 'the connections to end and to be forgotten', saw: () => last },
  );
}

/** Those that the kernel would keep for days. */
function openOf(tracked: Footing['tracked']): number {
  const open = Object.entries(tracked).filter(([kind]) => kind.endsWith(' ESTABLISHED'));
  return open.reduce((sum, [, count]) => sum + count, 0);
}

async function soak(scene: Scene): Promise<void> {
  await forgetEndedSoon([...scene.lab.hosts, scene.lab.client]);
  const warm = await underLoad(scene, () => lasting(2_000));
  await warm.stop(() => undefined);
  const before = await quiet(scene);

  const clients = await underLoad(scene, async (load) => {
    const began = monotonicMs();
    for (let turn = 0; monotonicMs() - began < durationMs; turn++) {
      const [what, strike] = faults[turn % faults.length] ?? [];
      assert.ok(what !== undefined && strike !== undefined);
      console.log(`# ${what}`);
      await strike(scene);
      const nextAt = began + (turn + 1) * FAULT_EVERY_MS;
      await lasting(Math.max(0, nextAt - monotonicMs()));
      await load.servedBy([...members, aside]);
      await load.streamsStand(20);
    }
  });
  await clients.stop((report, dataPath) => {
    const failures = Object.fromEntries(perFailure(report));
    const { successes } = report;
    console.log(`# ${dataPath}: ${successes.length} answers, not: ${JSON.stringify(failures)}`);
  });
  const after = await quiet(scene, before);

  for (const [at, now] of after.entries()) {
    const then = before[at];
    assert.ok(then !== undefined);
    console.log(`# before ${JSON.stringify(then)}\n# after  ${JSON.stringify(now)}`);
    assert.equal(now.rules, then.rules, 'rules');
    // They remain from the frontend of `init`, for its connections, until the agent restarts.
    assert.ok(now.relayRules <= then.relayRules, 'rules of the relay');
    assert.ok(
      now.agentDescriptors <= then.agentDescriptors + SPARE_DESCRIPTORS,
      'descriptors of the agent',
    );
    assert.ok(now.agentKb <= then.agentKb * 1.3 + 30_000, 'memory of the agent');
    assert.ok(now.workersKb <= then.workersKb * 1.3 + 30_000, 'memory of the workers');
  }
}

scenario(`${durationMs / 1_000} s of load and faults leave nothing behind`, soak);
