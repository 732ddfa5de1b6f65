/** The verdict and the holder follow what the members' probes and clients see of the VIP. */
import assert from 'node:assert/strict';
import type { StatusDocument } from '../../../src/cluster/status/document.ts';
import { relaying, statusOf } from '../harness/agent-view.ts';
import { lasting, until } from '../harness/clock.ts';
import { moveTo } from '../harness/hand-over.ts';
import type { Host } from '../harness/host.ts';
import { type Scene, scenarios } from '../harness/scene.ts';
import { must } from '../harness/shell.ts';

const scenario = scenarios({ prepare: relaying });

function statusWhen(
  host: Host,
  what: string,
  isSo: (status: StatusDocument) => boolean,
): Promise<StatusDocument> {
  let last: StatusDocument | undefined;
  return until(
    async () => {
      last = await statusOf(host);
      return isSo(last) ? last : undefined;
    },
    { everyMs: 200, what: `${host.name}: ${what}`, saw: () => last },
  );
}

/** The holder and the other hosts, once these have reached the VIP. */
async function roles(scene: Scene): Promise<readonly [Host, Host, Host]> {
  const holder = await scene.holder();
  const [one, other] = scene.lab.hosts.filter((host) => host !== holder);
  assert.ok(one !== undefined && other !== undefined);
  await statusWhen(holder, 'both reach the VIP', ({ vips: [vip] }) =>
    [one, other].every(({ name }) => vip?.observedBy[name] === true),
  );
  return [holder, one, other];
}

/** Runs `action` while the switch drops the frames that match. */
async function dropping({ lab }: Scene, match: string, action: () => Promise<void>): Promise<void> {
  const nft = ['ip', 'netns', 'exec', lab.switchNamespace, 'nft'];
  const chain = `type filter hook prerouting priority -300; ${match} drop;`;
  await must([...nft, '-f', '-'], { input: `table bridge fault { chain port { ${chain} }; }\n` });
  try {
    await action();
  } finally {
    await must([...nft, 'delete', 'table', 'bridge', 'fault']);
  }
}

scenario('a holder that no member can reach gives the VIP up', async (scene) => {
  const { lab, observer } = scene;
  const [, deaf, follower] = await roles(scene);

  await dropping(scene, `iifname "${deaf.name}" arp saddr ip ${lab.vip}`, async () => {
    const { verdict, warnings } = await until(
      async () => {
        // Again, if the holder has given up between two polls.
        await moveTo(deaf);
        const status = await statusOf(follower);
        return status.vips[0]?.observedBy[follower.name] === false && status;
      },
      { everyMs: 200, what: `the probe of ${follower.name} to fail` },
    );
    assert.equal(verdict, 'degraded');
    assert.ok(warnings.join().includes(`${follower.name} cannot reach ${lab.vip}: no ARP answer`));

    await statusWhen(deaf, 'it gives up', (status) =>
      status.warnings.some((line) => line.includes('gave up the VIP because no member could')),
    );
    await observer.waitForHolder(lab.vip, (name) => name !== deaf.name);
    await (await scene.traffic()).stop();
  });

  await moveTo(deaf);
  assert.doesNotMatch((await scene.cluster.settled()).warnings.join('\n'), /gave up/);
});

scenario('a follower says that a leader without the VIP does not serve it', async (scene) => {
  const { lab } = scene;
  const [holder, ...others] = await roles(scene);
  const all = [...others, holder];

  for (const { name } of all) await holder.must(['member', 'drain', name, '--force']);
  await statusWhen(holder, 'it releases', ({ vips }) => vips[0]?.heldHere === false);

  assert.notEqual((await lab.client.fetch(`line://${lab.vip}:6443/whoami`)).error, null);
  for (const host of others) {
    await statusWhen(host, 'no holder', ({ vips }) => vips[0]?.holder === null);
    assert.match((await host.cli(['status'])).stdout, /^DOWN: /);
  }
  for (const { name } of all) await holder.must(['member', 'undrain', name]);
});

scenario('members agree on a quorum loss that two of them did not see', async (scene) => {
  const [holder, survivor, other] = await roles(scene);

  await Promise.all([holder.killAgent(), other.killAgent()]);
  await statusWhen(survivor, 'no quorum', ({ verdict }) => verdict === 'down');
  await lasting(2_000);
  // The survivor takes part in the election, and so knows that it was not merely partitioned.
  await holder.startAgent();
  await (await scene.traffic()).stop();
  await other.startAgent();

  for (const host of [holder, other]) {
    await statusWhen(host, 'the whole outage', ({ vips }) =>
      (vips[0]?.unanswered?.newest ?? []).some(
        ({ reason, forMs }) => reason.endsWith(`(recorded by ${survivor.name})`) && forMs > 1_500,
      ),
    );
  }
});

scenario('if members can no longer probe any holder, the VIP stops moving', async (scene) => {
  const { lab } = scene;
  const [, next] = await roles(scene);
  const members = lab.hosts.map(({ name }) => `"${name}"`).join();
  const probes = `arp operation request arp daddr ip ${lab.vip} arp saddr ip != ${lab.vip}`;

  await dropping(scene, `iifname { ${members} } ${probes}`, async () => {
    await moveTo(next);
    const gaveUp = (status: StatusDocument): boolean =>
      status.warnings.some((line) => line.includes('gave up'));
    for (const count of [1, 2]) {
      await until(
        async () => (await Promise.all(lab.hosts.map(statusOf))).filter(gaveUp).length >= count,
        { everyMs: 500, what: `${count} holders to give up` },
      );
    }
    await (await scene.traffic()).stop();
    const { term } = (await statusOf(next)).cluster;

    // Longer than a holder needs to decide.
    await lasting(7_000);

    assert.equal((await statusOf(next)).cluster.term, term);
    await (await scene.traffic()).stop();
  });
});
