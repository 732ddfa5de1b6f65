/**
 * Conflicting claims of the VIP: one forged frame, a member's MAC, a host that keeps the address,
 * and a switch that replies for a dead host. n4 is a non-member client that receives the forged
 * frames.
 */
import assert from 'node:assert/strict';
import { statusAfterYielding } from '../harness/agent-view.ts';
import { cached, Dump } from '../harness/client-view.ts';
import { monotonicMs, until } from '../harness/clock.ts';
import { metric, metricsOf } from '../harness/endpoints.ts';
import { Forger } from '../harness/forger.ts';
import { type Scene, scenarios } from '../harness/scene.ts';
import { must } from '../harness/shell.ts';
import { changeSpec, whileYielding } from '../harness/spec.ts';

const stranger = '02:aa:00:00:00:01';
const scenario = scenarios({ hosts: 4, members: 3 });

async function withForger(
  { lab }: Scene,
  play: (forger: Forger) => Promise<void> | void,
): Promise<void> {
  const forger = new Forger(lab.client);
  try {
    await play(forger);
  } finally {
    forger.stop();
  }
}

/** The leader's status, once it satisfies `look`. */
function leaderSays(
  { cluster }: Scene,
  what: string,
  look: (status: Awaited<ReturnType<typeof cluster.status>>) => boolean,
) {
  return until(
    async () => {
      const leader = await cluster.leader();
      if (leader === null) return undefined;
      const status = await cluster.status(leader);
      return look(status) ? status : undefined;
    },
    { what },
  );
}

scenario('the other members see the VIP after a claim, and say so', async (scene) => {
  const { lab, cluster } = scene;
  const holder = await scene.holder();
  await holder.must(['transfer']);

  const status = await leaderSays(scene, 'everybody to see the VIP', ({ vips }) => {
    const seen = Object.values(vips[0]?.observedBy ?? {});
    return seen.length === 2 && seen.every((reached) => reached === true);
  });

  assert.ok(!Object.keys(status.vips[0]?.observedBy ?? {}).includes(status.self.name));
  const follower = lab.hosts.find(({ name }) => name !== status.self.name && name !== 'n4');
  assert.ok(follower !== undefined);
  await until(
    async () => (await cluster.status(follower)).vips[0]?.observedBy[follower.name] === true,
    { what: `${follower.name} to say so itself` },
  );
});

scenario('the other members probe a new VIP', async (scene) => {
  const added = '10.77.0.101';
  await changeSpec(scene, (spec) => spec.vips.push({ address: added }));
  await leaderSays(scene, 'everybody to see the new VIP', ({ vips }) => {
    const seen = vips.find(({ address }) => address === added)?.observedBy ?? {};
    return Object.values(seen).length === 2 && Object.values(seen).every((each) => each === true);
  });
  await changeSpec(scene, (spec) => {
    spec.vips = spec.vips.filter(({ address }) => address !== added);
  });
});

scenario("a switch that drops one member's probes is reported", async (scene) => {
  const { lab } = scene;
  const holder = await scene.holder();
  const blind = lab.hosts.find(({ name }) => name !== holder.name && name !== 'n4');
  const next = lab.hosts.find(({ name }) => ![holder.name, blind?.name, 'n4'].includes(name));
  assert.ok(blind !== undefined && next !== undefined);
  const rules =
    'table bridge deaf { chain forward { type filter hook forward priority 1; ' +
    `iifname "${blind.name}" arp daddr ip ${lab.vip} drop; }; }\n`;
  const nft = ['ip', 'netns', 'exec', lab.switchNamespace, 'nft'];
  await must([...nft, '-f', '-'], { input: rules });
  const says = `${blind.name} cannot reach ${lab.vip}: no ARP answer`;
  try {
    await holder.must(['transfer', next.name]);
    const status = await leaderSays(scene, says, ({ warnings }) => warnings.join().includes(says));
    assert.equal(status.vips[0]?.observedBy[blind.name], false);
    assert.equal(status.verdict, 'degraded');
  } finally {
    // Clean up for the later scenarios.
    await must([...nft, 'delete', 'table', 'bridge', 'deaf']);
  }
  await leaderSays(scene, 'the end of the warning', ({ warnings }) => {
    return !warnings.join().includes(says);
  });
});

scenario('one forged frame is answered at once, and the VIP stays', async (scene) => {
  const { lab } = scene;
  const victim = lab.host('n4');
  const holder = await scene.holder();
  await using dump = await Dump.start(victim, 'arp');
  await using _traffic = await scene.traffic({}, victim);
  await withForger(scene, async (forger) => {
    forger.claim(lab.vip, stranger);
    await dump.sees(lab.vip, stranger);
    await dump.sees(lab.vip, holder.mac, dump.announcement(lab.vip, stranger));
  });

  await until(async () => (await cached(victim, lab.vip)) === holder.mac, {
    what: `${victim.name} to send to the holder again`,
  });
  assert.equal((await scene.holder()).name, holder.name, 'it stays where it was');
  const { warnings } = await scene.cluster.status(holder);
  const says = `${lab.vip} was claimed by ${stranger}, which is not a member, and defended`;
  assert.match(warnings.join('\n'), new RegExp(says));
  const told = /vip\.conflict .*mac=02:aa:00:00:00:01 .*term=\d+ forMs=0 reason="[^"]*: defended"/;
  assert.match(holder.agentLog, told);
  assert.equal(metric(await metricsOf(holder), 'holdfast_vip_conflicts_total'), 1);
});

scenario('a holder whose VIP another member keeps claiming hands over', async (scene) => {
  const { lab, observer } = scene;
  const holder = await scene.holder();
  const rival = lab.hosts.find(({ name }) => name !== holder.name && name !== 'n4');
  assert.ok(rival !== undefined);
  await withForger(scene, async (forger) => {
    using _claims = setInterval(() => forger.claim(lab.vip, rival.mac), 100);
    await observer.waitForHolder(lab.vip, (host) => host !== holder.name);
  });

  const { self } = await scene.cluster.status(holder);
  assert.match(self.reason, new RegExp(`${rival.name} \\(${rival.mac}\\) claims ${lab.vip}`));
});

scenario('a yielded VIP has no holder for ten seconds', async (scene) => {
  const { lab, observer, cluster } = scene;
  const holder = await scene.holder();
  const { term } = (await cluster.status(holder)).cluster;
  await whileYielding(scene, () =>
    withForger(scene, async (forger) => {
      const begun = monotonicMs();
      forger.claim(lab.vip, stranger);
      const { warnings } = await statusAfterYielding(holder, lab.vip);
      assert.match(warnings.join('\n'), /and yielded/);
      await observer.waitForReturn(lab.vip, 9_000, begun);
    }),
  );

  assert.equal((await cluster.status(holder)).cluster.term, term, 'nobody else was elected');
});

scenario('a switch that replies for a dead holder does not block a claim', async (scene) => {
  const { lab, observer } = scene;
  const holder = await scene.holder();
  const traffic = await scene.traffic({}, lab.host('n4'));
  await withForger(scene, async (forger) => {
    forger.answer(lab.vip, holder.mac);
    await holder.killAgent();
    await observer.waitForHolder(lab.vip, (host) => host !== holder.name);
    const says = `ARP answered by ${holder.mac}, expected`;
    await leaderSays(scene, says, ({ warnings }) => warnings.join('\n').includes(says));
  });
  await traffic.stop();
  await leaderSays(scene, 'a clean view', ({ vips }) => {
    return Object.values(vips[0]?.observedBy ?? {}).includes(true);
  });
  await holder.startAgent();
});

scenario('the VIP is defended against a non-member that keeps it', async (scene) => {
  const { lab } = scene;
  const holder = await scene.holder();
  const atStranger = ['ip', '-n', lab.client.namespace, 'addr'];
  await must([...atStranger, 'add', `${lab.vip}/24`, 'dev', 'eth0']);
  const shout = ['arping', '-q', '-U', '-c', '1', '-I', 'eth0', lab.vip];
  await lab.client.exec(shout);
  await leaderSays(scene, 'the alarm', ({ warnings }) => {
    return warnings.join('\n').includes(`${lab.vip} was claimed by ${lab.client.mac}`);
  });
  assert.equal((await scene.holder()).name, holder.name);
  const asked = await lab.host('n4').exec(['arping', '-c', '2', '-I', 'eth0', lab.vip]);
  assert.match(asked.stdout.toLowerCase(), new RegExp(holder.mac), 'arping hears the holder');
  await must([...atStranger, 'del', `${lab.vip}/24`, 'dev', 'eth0']);
});
