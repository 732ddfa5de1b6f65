/**
 * The standby thread of real agents with the unit's capabilities. Their main threads are blocked
 * for longer than the lease lasts, as by any amount of work.
 */
import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { describe } from 'node:test';
import { asUnit } from '../harness/as-unit.ts';
import { lasting, until } from '../harness/clock.ts';
import { metric, metricsOf } from '../harness/endpoints.ts';
import { moveTo } from '../harness/hand-over.ts';
import type { Host } from '../harness/host.ts';
import { type Scene, scenarios } from '../harness/scene.ts';
import { changeSpec, SpecDraft } from '../harness/spec.ts';

/** The lease ends after 980 ms. The standby thread can bridge 1.7 s, which leaves it much slack. */
const timing = { heartbeat: '100ms', promise: '1000ms', jitter: '100ms' };
const LONG_STALL_MS = 1_100;
const HANG_MS = 6_000;
const VIPS = 100;

const preload = new URL('../harness/programs/stall-on-signal.mjs', import.meta.url);
process.env.HOLDFAST_NODE_OPTIONS = `--import=${preload}`;

async function value(host: Host, name: string): Promise<number | null> {
  return metric(await metricsOf(host), `holdfast_${name}`) ?? null;
}

async function stall(host: Host, ms: number): Promise<void> {
  const offset = host.agent.log().length;
  writeFileSync(`${host.dataDir}/stall`, String(ms));
  process.kill(host.agent.pid, 'SIGUSR2');
  await until(() => host.agent.log().includes('the stall is over', offset), {
    what: `the end of the stall on ${host.name}`,
  });
}

async function untilConnected({ lab, cluster }: Scene): Promise<void> {
  await cluster.settled();
  for (const host of lab.hosts) {
    await until(async () => (await value(host, 'standby_peers')) === 2, {
      what: `the standby thread of ${host.name} to connect`,
    });
  }
}

async function prepare(scene: Scene): Promise<void> {
  for (const host of scene.lab.hosts) {
    await host.stopAgent();
    host.agentWrapper = [...asUnit([host.directory]), ...host.agentWrapper];
    await host.startAgent();
    await scene.cluster.settled();
    assert.equal(await value(host, 'standby_peers'), null, 'a small cluster has no such thread');
  }
  const vips = Array.from({ length: VIPS }, (_, at) => ({
    address: `10.80.0.${at + 1}`,
    interface: 'eth0',
  }));
  // The threads start before the leader has parsed a large spec, so an invalid one is enough.
  const draft = await SpecDraft.read(scene);
  assert.notEqual((await draft.apply((spec) => spec.vips.push(...vips, ...vips))).code, 0);
  await untilConnected(scene);
  await changeSpec(scene, (spec) => Object.assign(spec, { timing, vips: [...spec.vips, ...vips] }));
  await untilConnected(scene);
}

/** Stalls these hosts at once, and checks that no client, and no other member, has noticed. */
async function assertUnnoticed(scene: Scene, stalled: (holder: Host) => Host[]): Promise<void> {
  await untilConnected(scene);
  const holder = await scene.holder();
  const counters = ['term', 'fence_dropped_frames_total', 'fence_expiries_total'];
  const read = (): Promise<unknown> => Promise.all(counters.map((name) => value(holder, name)));
  await using traffic = await scene.traffic();
  const [before, renewals] = [await read(), await value(holder, 'standby_renewals_total')];
  const offset = holder.agent.log().length;
  await scene.observer.forget();

  await Promise.all(stalled(holder).map((host) => stall(host, LONG_STALL_MS)));
  await lasting(LONG_STALL_MS);

  assert.doesNotMatch(holder.agent.log().slice(offset), /vip\.withdrawn|node\.role/);
  assert.deepEqual(await read(), before);
  assert.ok(Number(await value(holder, 'standby_renewals_total')) > Number(renewals));
  assert.deepEqual((await traffic.report()).failures, []);
  const { tenures } = await scene.observer.report(scene.lab.vip);
  assert.deepEqual(
    tenures.map(({ host }) => host),
    [holder.name],
  );
}

function othersThan({ lab }: Scene, holder: Host): Host[] {
  return lab.hosts.filter((host) => host !== holder);
}

describe('with both fences', () => {
  const scenario = scenarios({ prepare });

  scenario('a stalled leader keeps the VIP', (scene) => assertUnnoticed(scene, (it) => [it]));

  scenario('stalled followers cost the leader nothing', (scene) =>
    assertUnnoticed(scene, (holder) => othersThan(scene, holder)),
  );

  scenario('after a transfer and a restart, all may stall at once', async (scene) => {
    const former = await scene.holder();
    const [next] = othersThan(scene, former);
    assert.ok(next !== undefined);
    await moveTo(next);
    await former.stopAgent();
    assert.equal((await former.agent.ended).code, 0);
    await former.startAgent();
    // It makes no promise to be extended before it has heard the leader.
    await until(async () => (await value(former, 'has_leader')) === 1, { what: 'the leader' });

    await assertUnnoticed(scene, () => [...scene.lab.hosts]);
  });

  scenario('a hung leader loses the VIP while it hangs', async (scene) => {
    await untilConnected(scene);
    const holder = await scene.holder();

    const hang = stall(holder, HANG_MS).then(() => null);
    const heir = scene.observer.waitForHolder(scene.lab.vip, (name) => name !== holder.name);

    assert.notEqual(await Promise.race([hang, heir]), null);
    await hang;
  });

  scenario('a stalled leader that is cut off loses the VIP', async (scene) => {
    await untilConnected(scene);
    const holder = await scene.holder();
    const others = othersThan(scene, holder).map(({ name }) => name);

    const stalled = stall(holder, 2 * LONG_STALL_MS);
    await scene.lab.switch.partition([[holder.name], others]);

    await scene.observer.waitForHolder(scene.lab.vip, (name) => name !== holder.name);
    await stalled;
  });
});

describe('without eBPF', () => {
  const scenario = scenarios({ prepare, bpf: false });

  scenario('all members may stall at once', (scene) =>
    assertUnnoticed(scene, () => [...scene.lab.hosts]),
  );
});
