/** The VIP downtime that each member reports, and its cause. */
import assert from 'node:assert/strict';
import type { UnansweredStatus } from '../../../src/cluster/status/document.ts';
import { relaying, statusOf } from '../harness/agent-view.ts';
import { lasting, until } from '../harness/clock.ts';
import { metric, metricsOf } from '../harness/endpoints.ts';
import type { Host } from '../harness/host.ts';
import { scenarios } from '../harness/scene.ts';

// By then every member has seen its first API server, before which no outage is recorded.
const scenario = scenarios({ prepare: relaying });

async function unansweredOf(host: Host): Promise<UnansweredStatus> {
  const { vips } = await statusOf(host);
  const [vip] = vips;
  assert.ok(vip?.unanswered != null, `${host.name} can tell`);
  return vip.unanswered;
}

/** Resolves once `host` counts more than `before`. */
function counted(host: Host, before: UnansweredStatus): Promise<UnansweredStatus> {
  let last = before;
  return until(
    async () => {
      last = await unansweredOf(host);
      return last.dayMs > before.dayMs ? last : undefined;
    },
    { everyMs: 100, what: `${host.name} to count the silence`, saw: () => last },
  );
}

// Runs first, because outages that hosts see within half a minute are merged.
scenario('a partitioned member does not count its isolation as VIP downtime', async (scene) => {
  const { lab, cluster } = scene;
  const holder = await scene.holder();
  const [cutOff] = lab.hosts.filter((host) => host !== holder);
  assert.ok(cutOff !== undefined);
  const before = await unansweredOf(cutOff);

  await lab.switch.cut(cutOff.name);
  await until(async () => (await statusOf(cutOff)).cluster.quorum === false, {
    what: `${cutOff.name} to miss its leader`,
  });
  // Long enough for probes to fail.
  await lasting(1_000);
  await lab.switch.heal();
  await cluster.settled();
  let silences: readonly string[] = [];
  const told = await until(
    async () => {
      const lines = await cutOff.must(['events', '-o', 'json']);
      silences = lines.split('\n').filter((line) => line.includes('"vip.unanswered"'));
      return silences.at(-1)?.includes('"counts":false') ? silences.at(-1) : undefined;
    },
    { everyMs: 500, what: 'the silence to be told', saw: () => silences },
  );

  assert.equal((await unansweredOf(cutOff)).dayMs, before.dayMs);
  assert.match(told, /this host also lost contact with the holder|this host was partitioned/);
});

scenario('the remaining members count the downtime, also after a restart', async (scene) => {
  const { lab, cluster } = scene;
  const holder = await scene.holder();
  const others = lab.hosts.filter((host) => host !== holder);
  const [one] = others;
  assert.ok(one !== undefined);
  const before = await Promise.all(others.map(unansweredOf));
  const traffic = await scene.traffic();

  await lab.switch.unplug(holder.name);
  const heir = await scene.observer.waitForHolder(lab.vip, (host) => host !== holder.name);
  const after = await Promise.all(
    others.map((host, at) => counted(host, before[at] as UnansweredStatus)),
  );
  await traffic.stop();
  await lab.switch.heal();
  await cluster.settled();

  for (const { newest } of after) {
    assert.equal(newest[0]?.reason, `it moved from ${holder.name} to ${heir}`);
  }
  const labels = [`vip="${lab.vip}"`, 'window="day"', 'cause="moved"'];
  const shown = metric(await metricsOf(one), 'holdfast_vip_unanswered_seconds', labels);
  assert.ok((shown ?? 0) > 0, 'the metric says so, too');
  const known = await unansweredOf(one);
  await one.stopAgent();
  await one.startAgent();
  await counted(one, { ...known, dayMs: known.dayMs - 1 });
});

scenario('a partitioned member forwards commands as soon as it is back', async (scene) => {
  const { lab, cluster } = scene;
  const holder = await scene.holder();
  const [cutOff] = lab.hosts.filter((host) => host !== holder);
  assert.ok(cutOff !== undefined);
  const command = ['token', 'create'];
  await cutOff.must(command);

  await lab.switch.cut(cutOff.name);
  // The request uses the existing connection, and TCP retransmits it with backoff.
  const inVain = cutOff.cli(command);
  await lasting(7_000);
  await lab.switch.heal();
  await inVain;
  await cluster.settled();

  await cutOff.must(command);
});

scenario('a VIP without a working backend counts as down on every member', async (scene) => {
  const { lab, cluster } = scene;
  const before = await Promise.all(lab.hosts.map(unansweredOf));

  await Promise.all(scene.servers.map((server) => server.setMode('refuse')));
  await Promise.all(lab.hosts.map((host, at) => counted(host, before[at] as UnansweredStatus)));
  // The reason is "no answer" until the member has read the result of its first probe.
  for (const host of lab.hosts) {
    let reason = '';
    await until(
      async () => {
        reason = (await unansweredOf(host)).newest[0]?.reason ?? '';
        return /refused/.test(reason);
      },
      { everyMs: 100, what: `${host.name} to name the refusals`, saw: () => reason },
    );
  }
  await Promise.all(scene.servers.map((server) => server.setMode('ok')));
  await cluster.settled();
});
