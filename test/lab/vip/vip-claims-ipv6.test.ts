/**
 * A dual-stack pair of VIPs: its handover as clients see it, and a conflict over the IPv6 one. n4
 * is a non-member client that receives the forged frames.
 */
import assert from 'node:assert/strict';
import { statusAfterYielding } from '../harness/agent-view.ts';
import { cached, Dump } from '../harness/client-view.ts';
import { monotonicMs, until } from '../harness/clock.ts';
import { metric, metricsOf } from '../harness/endpoints.ts';
import { Forger } from '../harness/forger.ts';
import { handsOver } from '../harness/hand-over.ts';
import type { Host } from '../harness/host.ts';
import { type Scene, scenarios } from '../harness/scene.ts';
import { must } from '../harness/shell.ts';
import { whileYielding } from '../harness/spec.ts';

const stranger = '02:aa:00:00:00:01';
const scenario = scenarios({ hosts: 4, members: 3, ipv6: true });

function vips({ lab }: Scene): readonly [v4: string, v6: string] {
  const [v4, v6] = lab.vips;
  assert.ok(v4 !== undefined && v6 !== undefined);
  return [v4, v6];
}

async function withForger(scene: Scene, play: (forger: Forger) => Promise<void>): Promise<void> {
  const forger = new Forger(scene.lab.client);
  try {
    await play(forger);
  } finally {
    forger.stop();
  }
}

/** Waits until the leader's warnings match. */
async function leaderWarns({ cluster }: Scene, says: RegExp): Promise<void> {
  await until(
    async () => {
      const leader = await cluster.leader();
      return leader !== null && says.test((await cluster.status(leader)).warnings.join('\n'));
    },
    { what: String(says) },
  );
}

/** Both VIPs at a host other than `former`. */
async function moved({ lab, observer }: Scene, former: Host): Promise<void> {
  for (const vip of lab.vips) {
    await observer.waitForHolder(vip, (host) => host !== former.name);
  }
}

/** Waits until `client` sends its traffic for `vip` to the holder. */
async function sendsTo(client: Host, vip: string, holder: Host): Promise<void> {
  await until(async () => (await cached(client, vip)) === holder.mac, {
    what: `${client.name} to send what is for ${vip} to ${holder.name}`,
  });
}

scenario('both VIPs move in one hand-over, as a client’s own tools see it', async (scene) => {
  const { lab, observer } = scene;
  const [v4, v6] = vips(scene);
  const victim = lab.host('n4');
  const former = await scene.holder();
  await using dump = await Dump.start(victim, 'arp or icmp6');
  await using _traffic4 = await scene.traffic({}, victim);
  await using _traffic6 = await scene.traffic({ address: v6 }, victim);
  assert.equal(await cached(victim, v6), former.mac);

  await handsOver(former, () => former.must(['transfer']));
  await moved(scene, former);

  const heir = await scene.holder();
  assert.equal(observer.holder(v6), heir.name, 'both are with one host');
  for (const vip of [v4, v6]) {
    await dump.sees(vip, heir.mac);
    await sendsTo(victim, vip, heir);
  }
  const flags = await heir.exec(['ip', '-6', 'addr', 'show', 'dev', 'eth0']);
  assert.match(flags.stdout, new RegExp(`${v6}/128 .*scope global nodad deprecated`));
  assert.doesNotMatch(flags.stdout, /tentative|dadfailed/);
  const route = await heir.exec(['ip', 'route', 'get', lab.client.address6 ?? '']);
  assert.match(route.stdout, new RegExp(`src ${heir.address6} `), 'it is no source address');
});

scenario('one forged advertisement is answered at once, and the VIPs stay', async (scene) => {
  const { lab } = scene;
  const [, v6] = vips(scene);
  const victim = lab.host('n4');
  const holder = await scene.holder();
  const before = metric(await metricsOf(holder), 'holdfast_vip_conflicts_total') ?? 0;
  await using dump = await Dump.start(victim, 'icmp6');
  await using _traffic = await scene.traffic({ address: v6 }, victim);
  await withForger(scene, async (forger) => {
    forger.claim(v6, stranger);
    await dump.sees(v6, stranger);
    await dump.sees(v6, holder.mac, dump.announcement(v6, stranger));
  });

  assert.equal((await scene.holder()).name, holder.name, 'it stays where it was');
  await sendsTo(victim, v6, holder);
  await leaderWarns(scene, new RegExp(`${v6} was claimed by ${stranger}.* and defended`));
  assert.equal(metric(await metricsOf(holder), 'holdfast_vip_conflicts_total'), before + 1);
});

scenario('a member that keeps claiming the IPv6 VIP moves both VIPs', async (scene) => {
  const { lab } = scene;
  const [, v6] = vips(scene);
  const holder = await scene.holder();
  const rival = lab.hosts.find(({ name }) => name !== holder.name && name !== 'n4');
  assert.ok(rival !== undefined);
  await withForger(scene, async (forger) => {
    using _claims = setInterval(() => forger.claim(v6, rival.mac), 100);
    await moved(scene, holder);
  });

  const { self } = await scene.cluster.status(holder);
  assert.match(self.reason, new RegExp(`${rival.name} \\(${rival.mac}\\) claims ${v6}`));
  const told = new RegExp(
    `vip\\.conflict .*address=${v6} .*member=${rival.name} .*term=\\d+ forMs=0`,
  );
  assert.match(holder.agentLog, told);
});

scenario('a yielded IPv6 VIP has no holder for ten seconds; the other stays', async (scene) => {
  const { observer } = scene;
  const [v4, v6] = vips(scene);
  const holder = await scene.holder();
  await whileYielding(scene, () =>
    withForger(scene, async (forger) => {
      const begun = monotonicMs();
      forger.claim(v6, stranger);
      await statusAfterYielding(holder, v6);
      await observer.waitForReturn(v6, 9_000, begun);
      const { tenures } = await observer.report(v4);
      assert.deepEqual(
        tenures.map(({ host }) => host),
        [holder.name],
      );
    }),
  );
});

scenario('a switch that advertises a dead holder does not block a claim', async (scene) => {
  const [, v6] = vips(scene);
  const holder = await scene.holder();
  await withForger(scene, async (forger) => {
    forger.answer(v6, holder.mac);
    await holder.killAgent();
    await moved(scene, holder);
    await leaderWarns(scene, new RegExp(`${v6}: ND answered by ${holder.mac}, expected`));
  });
  await holder.startAgent();
});

scenario('the IPv6 VIP is defended against a non-member that keeps it', async (scene) => {
  const { lab, observer } = scene;
  const [, v6] = vips(scene);
  const holder = await scene.holder();
  const atStranger = ['ip', '-n', lab.client.namespace, 'addr'];
  await must([...atStranger, 'add', `${v6}/64`, 'dev', 'eth0', 'nodad']);
  await withForger(scene, async (forger) => {
    forger.claim(v6, lab.client.mac);
    await leaderWarns(scene, new RegExp(`${v6} was claimed by ${lab.client.mac}.* and defended`));
  });
  assert.equal((await scene.holder()).name, holder.name);
  assert.equal(observer.holder(v6), holder.name);
  await must([...atStranger, 'del', `${v6}/64`, 'dev', 'eth0']);
});
