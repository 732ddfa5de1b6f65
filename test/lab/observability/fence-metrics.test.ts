/** Compares what metrics, log and status report about the lease and fence with what happened. */
import assert from 'node:assert/strict';
import { fileURLToPath } from 'node:url';
import { lasting, until } from '../harness/clock.ts';
import { metric, metricsOf } from '../harness/endpoints.ts';
import type { Host } from '../harness/host.ts';
import { shell } from '../harness/proxied-cluster.ts';
import { type Scene, scenarios } from '../harness/scene.ts';

const scenario = scenarios({});
const foreignProgram = fileURLToPath(
  new URL('../harness/programs/foreign-program-child.ts', import.meta.url),
);

async function value(host: Host, name: string, labels: readonly string[] = []): Promise<number> {
  return metric(await metricsOf(host), `holdfast_${name}`, labels) ?? Number.NaN;
}

/** Waits until a counter has increased by `by`. */
async function grown(host: Host, name: string, before: number, by: number): Promise<void> {
  await until(async () => (await value(host, name)) >= before + by, {
    what: `holdfast_${name} on ${host.name} to grow by ${by} from ${before}`,
  });
}

async function cast(scene: Scene): Promise<{ readonly holder: Host; readonly follower: Host }> {
  const holder = await scene.holder();
  const follower = scene.lab.hosts.find((host) => host !== holder);
  assert.ok(follower !== undefined);
  return { holder, follower };
}

scenario('the holder renews its fence, the others drop what is sent to them', async (scene) => {
  const { holder, follower } = await cast(scene);
  const renewals = await value(holder, 'fence_renewals_total');
  const dropped = await value(follower, 'fence_dropped_frames_total');

  await grown(holder, 'fence_renewals_total', renewals, 10);
  await grown(follower, 'fence_dropped_frames_total', dropped, 100);

  assert.equal(await value(follower, 'fence_renewals_total'), 0);
  assert.equal(await value(follower, 'lease_remaining_seconds'), 0);
  const promised = await value(holder, 'promise_seconds');
  // A loop that runs late for once finds little left, or nothing.
  const left = await until(async () => (await value(holder, 'lease_remaining_seconds')) || false, {
    what: 'time that is left of the lease',
  });
  assert.ok(left > 0 && left < promised, `${left} s of a promise of ${promised} s`);
  for (const host of [holder, follower]) {
    assert.equal(await value(host, 'fence_standing', ['ebpf']), 1);
    assert.equal(await value(host, 'fence_standing', ['nft']), 1);
    assert.ok(Number.isFinite(await value(host, 'event_loop_delay_p99_seconds')));
    const { self, vips } = await scene.cluster.status(host);
    assert.deepEqual(self.fences, ['ebpf', 'nft', 'lifetime']);
    const why =
      host === holder
        ? /leader in term \d+ with a valid lease/
        : new RegExp(`${holder.name} is the leader`);
    assert.match(vips[0]?.reason ?? '', why);
  }
});

scenario('a bypassed fence counts as a miss, and the VIP returns immediately', async (scene) => {
  const { holder } = await cast(scene);
  const misses = await value(holder, 'fence_misses_total');
  const announced = await value(holder, 'arp_announcements_total');

  await holder.exec([process.execPath, foreignProgram, 'attach']);
  await grown(holder, 'fence_misses_total', misses, 1);
  await holder.exec([process.execPath, foreignProgram, 'detach']);

  assert.equal(await scene.observer.waitForHolder(scene.lab.vip), holder.name);
  await grown(holder, 'arp_announcements_total', announced, 2);
  assert.match(
    holder.agentLog,
    /vip\.fence-missing .*fence=ebpf\+nft term=\d+ leaseLeftMs=-?\d+ reason="another/,
  );
  assert.match(
    holder.agentLog,
    /vip\.withdrawn .*term=\d+ heldMs=\d+ .*reason="another process removed the fence/,
  );
});

/** How other firewalls load their rules: flush everything, then load atomically. */
const others = `flush ruleset
table inet filter { chain input { type filter hook input priority 0; policy accept; }; }
`;
/** firewalld accepts only established connections while it loads its rules. */
const meanwhile = ['input', 'output']
  .map((hook) => `chain ${hook} { type filter hook ${hook} priority 9; policy drop;`)
  .map((chain) => `${chain} ct state established,related accept; };`)
  .join(' ');
const closed = `flush ruleset\ntable inet firewalld_policy_drop { ${meanwhile} }\n`;

const reloads: readonly {
  readonly what: string;
  readonly play: (nft: (rules: string) => Promise<void>) => Promise<void>;
}[] = [
  {
    what: 'a restart and a reload of nftables.service',
    play: async (nft) => {
      for (const rules of ['flush ruleset\n', others, others]) await nft(rules);
    },
  },
  {
    what: 'a reload of firewalld, closed for half a second,',
    play: async (nft) => {
      await nft(closed);
      await lasting(500);
      await nft(others);
    },
  },
];

for (const { what, play } of reloads) {
  scenario(`${what} neither moves the VIP nor removes a fence permanently`, async (scene) => {
    const { lab, observer, cluster } = scene;
    const { holder, follower } = await cast(scene);
    for (const host of [holder, follower]) {
      await play(async (rules) => {
        const { code, stderr } = await host.exec(['nft', '-f', '-'], { input: rules });
        assert.equal(code, 0, stderr);
      });
      await until(
        async () => {
          const { self, warnings } = await cluster.status(host);
          return self.fences.join() === 'ebpf,nft,lifetime' && warnings.join().indexOf('eBPF') < 0;
        },
        { what: `all fences of ${host.name}` },
      );
    }
    const { tenures } = await observer.report(lab.vip);
    assert.deepEqual(
      tenures.map(({ host }) => host),
      [holder.name],
    );
    assert.equal(await value(holder, 'fence_standing', ['nft']), 1);
    for (const host of [holder, follower]) await host.exec(['nft', 'delete table inet filter']);
  });
}

scenario('flushed tables get their rules back, and the VIP stays', async (scene) => {
  const { holder, follower } = await cast(scene);
  const misses = await value(holder, 'fence_misses_total');
  for (const host of [holder, follower]) {
    for (const table of ['table netdev holdfast', 'table arp holdfast']) {
      await shell(host, `nft flush ${table}`);
      await until(async () => (await shell(host, `nft list ${table}`)).includes(scene.lab.vip), {
        what: `the rules of ${table} on ${host.name}`,
      });
    }
  }
  assert.equal(await value(holder, 'fence_misses_total'), misses);
});

scenario('a removed address counts as a repair, and is announced again', async (scene) => {
  const { lab, observer } = scene;
  const { holder } = await cast(scene);
  const repairs = await value(holder, 'vip_repairs_total');
  // Start from a moment when none is in flight.
  const sent = await until(
    async () => {
      const before = await value(holder, 'arp_announcements_total');
      await observer.forget();
      return (await value(holder, 'arp_announcements_total')) === before ? before : undefined;
    },
    { what: 'a pause between announcements' },
  );

  await holder.exec(['ip', 'addr', 'del', `${lab.vip}/32`, 'dev', 'eth0']);
  await grown(holder, 'vip_repairs_total', repairs, 1);

  let told: readonly number[] = [];
  await until(
    async () => {
      const more = (await value(holder, 'arp_announcements_total')) - sent;
      const { records } = await observer.report(lab.vip);
      told = [more, records.filter(({ kind }) => kind === 'announce').length];
      // A request and a reply, five times.
      return more >= 10 && told[0] === told[1];
    },
    { what: 'as many announcements as were on the wire', saw: () => told },
  );
});

scenario('a pause counts as a fence expiry, a leader change and event-loop lag', async (scene) => {
  const { holder, follower } = await cast(scene);
  const expiries = await value(holder, 'fence_expiries_total');
  const changes = await value(follower, 'leader_changes_total');
  const transitions = await value(holder, 'vip_transitions_total');

  holder.pauseAgent();
  await scene.observer.waitForHolder(scene.lab.vip, (name) => name !== holder.name);
  await lasting(200);
  holder.resumeAgent();

  await grown(holder, 'fence_expiries_total', expiries, 1);
  await grown(follower, 'leader_changes_total', changes, 1);
  await grown(holder, 'vip_transitions_total', transitions, 1);
  await until(() => /agent\.loop-late .*delayMs=\d+ leaseSpareMs=\d+/.test(holder.agentLog), {
    what: 'the log to tell of the late loop',
  });
  assert.match(
    holder.agentLog,
    /vip\.fence-expired .*term=\d+ heldMs=\d+ lateMs=\d+ reason="the agent stalled/,
  );
  const heir = await scene.holder();
  assert.match(heir.agentLog, /vip\.claimed .*term=\d+ leaseLeftMs=\d+ reason="leader in term/);
});
