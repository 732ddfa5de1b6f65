/** `holdfast events` shows the events of all members, once and in order. */
import assert from 'node:assert/strict';
import type { TimelineEntry } from '../../../src/events/timeline.ts';
import { until } from '../harness/clock.ts';
import { handsOver, moveTo } from '../harness/hand-over.ts';
import type { Host } from '../harness/host.ts';
import { scenarios } from '../harness/scene.ts';

const scenario = scenarios({});

async function eventsOf(
  host: Host,
  args: readonly string[] = [],
): Promise<readonly TimelineEntry[]> {
  const lines = await host.must(['events', '-o', 'json', ...args]);
  return lines
    .split('\n')
    .filter((line) => line !== '')
    .map((line) => JSON.parse(line) as TimelineEntry);
}

/** Resolves with the last events of these names, once they are there in this order. */
function untilEvents(
  host: Host,
  names: readonly string[],
  fits: (entries: readonly TimelineEntry[]) => boolean = () => true,
): Promise<readonly TimelineEntry[]> {
  let last: readonly TimelineEntry[] = [];
  return until(
    async () => {
      last = await eventsOf(host);
      const found = last.filter(({ event }) => names.includes(event)).slice(-names.length);
      const isOrdered = found.map(({ event }) => event).join() === names.join();
      return isOrdered && fits(found) ? found : undefined;
    },
    {
      everyMs: 500,
      what: `the events ${names.join()}`,
      saw: () => last.map(({ message }) => message),
    },
  );
}

scenario('a requested handover is reported once, by any member', async (scene) => {
  const { lab, cluster } = scene;
  const holder = await scene.holder();
  const [next, other] = lab.hosts.filter((host) => host !== holder);
  assert.ok(next !== undefined && other !== undefined);

  await moveTo(next);
  await cluster.settled();

  const names = ['vip.withdrawn', 'leader.elected', 'vip.moved'];
  const fits = (entries: readonly TimelineEntry[]) => entries[1]?.seenBy.length === 3;
  const [released, elected, moved] = await untilEvents(other, names, fits);
  assert.deepEqual(released?.seenBy, [holder.name]);
  assert.match(
    elected?.message ?? '',
    new RegExp(
      `^${next.name} became leader in term \\d+: ${holder.name} handed over, because an operator`,
    ),
  );
  assert.deepEqual([moved?.from, moved?.seenBy], [holder.name, [next.name]]);
  assert.deepEqual(moved?.addresses, [lab.vip]);
});

scenario(
  'a killed holder is detected and replaced, and reports its exit on return',
  async (scene) => {
    const { lab, cluster } = scene;
    const holder = await scene.holder();
    const [other] = lab.hosts.filter((host) => host !== holder);
    assert.ok(other !== undefined);

    await holder.killAgent();
    const [elected] = await untilEvents(other, ['leader.elected'], ([entries]) => {
      return entries?.former === holder.name;
    });
    await untilEvents(other, ['member.unreachable'], ([entries]) => entries?.name === holder.name);
    const gone = await other.cli(['events']);
    await holder.startAgent();
    await cluster.settled();
    const [back] = await untilEvents(
      other,
      ['member.back'],
      ([entries]) => entries?.seenBy.length === 2,
    );
    const [started] = await untilEvents(other, ['agent.started'], ([entries]) => {
      return entries?.seenBy[0] === holder.name;
    });

    assert.match(
      elected?.message ?? '',
      new RegExp(`: ${holder.name} sent no heartbeat for \\d+ ms$`),
    );
    assert.match(
      gone.stderr,
      new RegExp(`^warning: cannot fetch events from ${holder.name}: `, 'm'),
    );
    assert.match(gone.stdout, new RegExp(`${holder.name} cannot be reached$`, 'm'));
    assert.equal(back?.name, holder.name);
    assert.equal(started?.former, 'ended');
  },
);

scenario('a failing API server is reported once, with the reason', async (scene) => {
  const { lab, cluster } = scene;
  const [host] = lab.hosts;
  assert.ok(host !== undefined);
  await cluster.settled();

  await scene.server(host.name).setMode(500);
  const [down] = await untilEvents(
    host,
    ['backend.down'],
    ([entries]) => entries?.seenBy.length === 3,
  );
  await scene.server(host.name).setMode('ok');
  await untilEvents(
    host,
    ['backend.down', 'backend.up'],
    ([, entries]) => entries?.seenBy.length === 3,
  );

  assert.equal(down?.backend, host.name);
  assert.match(String(down?.reason), /500/);
});

scenario('a host whose agent is down shows its own events', async (scene) => {
  const { lab, cluster } = scene;
  const host = await scene.holder();
  await handsOver(host, () => host.stopAgent());

  const { stdout, stderr, code } = await host.cli(['events', '--since', '1h']);
  await host.startAgent();
  await cluster.settled();

  assert.equal(code, 0);
  assert.match(stderr, /^warning: the agent is not running/);
  assert.match(
    stdout,
    new RegExp(
      `${host.name} released ${lab.vip}: .*\n(?:.*\n)*.*the agent of ${host.name} stopped\n$`,
    ),
  );
});

scenario('--follow streams new events', async (scene) => {
  const { lab, cluster } = scene;
  const [host] = lab.hosts;
  assert.ok(host !== undefined);
  const argv = [host.program, 'events', '-f', '--since', '1s', '--data-dir', host.dataDir];
  const follower = host.spawn(argv, { log: 'follow' });
  const holder = await scene.holder();
  const [next] = lab.hosts.filter((candidate) => candidate !== holder);
  assert.ok(next !== undefined);

  await moveTo(next);
  await until(
    () => follower.log().includes(`${lab.vip} moved from ${holder.name} to ${next.name}`),
    {
      what: 'the move to be entries',
      saw: () => follower.log(),
    },
  );
  await follower.stop();
  await cluster.settled();

  assert.equal(follower.log().match(/ became leader in term /g)?.length, 1, 'entries once');
});
