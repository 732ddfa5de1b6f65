/**
 * Hosts that are short of CPU: the fallback from real-time priority, the back-off of `timing: auto`
 * next to a member of the latest release, and the flapping alarm. SIGSTOP stands in for a scheduler
 * that does not run the agents, so that the test puts no load on the machine.
 */
import assert from 'node:assert/strict';
import { existsSync, mkdirSync, readdirSync, readFileSync, rmdirSync } from 'node:fs';
import { getPriority } from 'node:os';
import { after } from 'node:test';
import { askStatus } from '../harness/agent-view.ts';
import { asUnit } from '../harness/as-unit.ts';
import { lasting, until } from '../harness/clock.ts';
import { moveTo } from '../harness/hand-over.ts';
import { type Host, launcher } from '../harness/host.ts';
import { buildRelease, latestRelease } from '../harness/released-build.ts';
import { type Scene, scenarios } from '../harness/scene.ts';
import { untilHealthy, untilStatus, untilWarning } from '../harness/service.ts';
import { changeSpec } from '../harness/spec.ts';

const scenario = scenarios({
  program: await buildRelease(latestRelease),
  async prepare({ lab, cluster }) {
    // n3 keeps the old release, and must not lead.
    await lab.host('n1').must(['member', 'drain', 'n3']);
    for (const host of lab.hosts.slice(0, 2)) {
      host.program = launcher;
      await restart(host, []);
      await cluster.settled();
    }
  },
});

/** With CONFIG_RT_GROUP_SCHED, a new cgroup has no real-time budget. */
const hasRtGroups = existsSync('/sys/fs/cgroup/cpu/cpu.rt_runtime_us');
const cgroup = `/sys/fs/cgroup/cpu/holdfast-test-${process.pid}`;
after(async () => {
  if (!existsSync(cgroup)) return;
  await until(() => readFileSync(`${cgroup}/tasks`, 'utf8') === '', { what: 'an empty cgroup' });
  rmdirSync(cgroup);
});

async function restart(host: Host, wrapper: readonly string[]): Promise<void> {
  await host.stopAgent();
  host.agentWrapper = wrapper;
  await host.startAgent();
}

async function stall(hosts: readonly Host[], during: () => Promise<unknown>): Promise<void> {
  for (const host of hosts) host.pauseAgent();
  try {
    await during();
  } finally {
    for (const host of hosts) host.resumeAgent();
  }
}

function setTiming(scene: Scene, timing: string): Promise<void> {
  return changeSpec(scene, (spec) => Object.assign(spec, { timing }));
}

/** Names of the agent's threads that run at nice -20. */
function boostedThreads({ agent: { pid } }: Host): ReadonlySet<string> {
  const threads = readdirSync(`/proc/${pid}/task`).map(Number);
  const nameOf = (id: number): string =>
    id === pid ? 'main' : readFileSync(`/proc/${id}/comm`, 'utf8').trim();
  return new Set(threads.filter((id) => getPriority(id) === -20).map(nameOf));
}

function untilRealTimeGap(host: Host, pattern: RegExp): Promise<string> {
  return until(
    async () => {
      const guard = (await askStatus(host)).self.guards?.find(({ name }) => name === 'real-time');
      const gap = `${guard?.problem}; ${guard?.cure}`;
      return pattern.test(gap) && gap;
    },
    { everyMs: 200, what: `a real-time gap like ${pattern}` },
  );
}

scenario('without real-time priority the agent names the cause and falls back', async ({ lab }) => {
  const host = lab.host('n2');
  const unprivileged = ['setpriv', '--bounding-set', '-sys_nice', '--inh-caps', '-all'];
  await restart(host, ['prlimit', '--rtprio=0', '--nice=0', ...unprivileged]);
  await untilRealTimeGap(host, /lacks CAP_SYS_NICE.*normal priority.*set LimitRTPRIO/);
  assert.deepEqual(boostedThreads(host), new Set());

  if (hasRtGroups) {
    mkdirSync(cgroup);
    const enter = ['nsenter', `--mount=/proc/${process.pid}/ns/mnt`, 'tee', `${cgroup}/tasks`];
    const inCgroup = ['sh', '-ec', `echo $$ | ${enter.join(' ')}; exec "$@"`, 'sh'];
    await restart(host, [...inCgroup, ...asUnit([host.directory])]);
    const gap = await untilRealTimeGap(host, /holdfast-test-\d+ has no real-time budget/);
    assert.doesNotMatch(gap, /LimitRTPRIO/);
    assert.deepEqual(boostedThreads(host), new Set(['main', 'libuv-worker']));
  } else {
    console.log('not tested: a cgroup without a real-time budget (needs cpu.rt_runtime_us)');
  }
  await restart(host, []);
});

scenario('planned transfers are not flapping', async ({ lab }) => {
  for (let round = 0; round < 5; round++) {
    await moveTo(lab.host('n1'));
    await moveTo(lab.host('n2'));
  }
  await untilHealthy(lab.hosts);
  for (const { agentLog } of lab.hosts) assert.doesNotMatch(agentLog, /vip\.flapping/);
});

scenario('repeated failovers are reported as flapping', async (scene) => {
  const [n1, n2] = scene.lab.hosts as [Host, Host];
  await setTiming(scene, 'wan');
  for (let round = 0; round < 4; round++) {
    const { self } = await scene.cluster.settled();
    const [holder, next] = self.name === 'n1' ? [n1, n2] : [n2, n1];
    await stall([holder], () =>
      untilStatus(next, 'the VIP', ({ vips }) => vips[0]?.heldHere === true),
    );
  }
  for (const host of [n1, n2]) {
    await untilWarning(host, /flapping: \d+ unplanned failovers/);
    assert.equal((await host.cli(['status', '--check'])).code, 1);
  }
  assert.match(await n1.must(['events']), /the VIP is flapping/);
});

scenario('auto backs off beyond wan until stalls no longer cost the lease', async (scene) => {
  const { lab, cluster } = scene;
  await setTiming(scene, 'auto');
  const leader = await until(
    async () => {
      const before = await cluster.settled();
      await stall(lab.hosts, () => lasting(1_300));
      await lasting(500);
      const status = await cluster.settled();
      const { term, timing } = status.cluster;
      return timing?.profile === 'auto (slowest)' && term === before.cluster.term && status.self;
    },
    { what: 'the lease to survive a stall' },
  );

  // Now the old release votes for the successor, and must first wait out the longer promise.
  const next = lab.host(leader.name === 'n1' ? 'n2' : 'n1');
  await stall([lab.host(leader.name)], () =>
    untilStatus(next, 'the VIP', ({ vips }) => vips[0]?.heldHere === true),
  );
});
