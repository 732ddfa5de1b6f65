/** Full and read-only ext4 disks under idle agents, which write nothing by themselves. */
import assert from 'node:assert/strict';
import { statfsSync } from 'node:fs';
import { asUnit } from '../harness/as-unit.ts';
import { until } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import type { Host } from '../harness/host.ts';
import { type Scene, scenarios } from '../harness/scene.ts';

const scenario = scenarios({
  disks: 'ext4',
  form: (lab) => {
    for (const host of lab.hosts) host.agentWrapper = asUnit([host.directory]);
    return Cluster.form(lab);
  },
});

async function roles(scene: Scene): Promise<readonly [holder: Host, Host, Host]> {
  const holder = await scene.holder();
  return [holder, ...(scene.lab.hosts.filter((host) => host !== holder) as [Host, Host])];
}

/** Waits until every member names exactly these hosts, and counts without them. */
async function allReport({ lab, cluster }: Scene, faulty: readonly Host[]): Promise<void> {
  const names = faulty.map(({ name }) => name).sort();
  const expected = faulty.length === 0 ? 'healthy 1 ' : `degraded 0 ${names}`;
  let seen: string[] = [];
  await until(
    async () => {
      const all = await Promise.all(lab.hosts.map((host) => cluster.status(host)));
      seen = all.map(({ verdict, findings = [], cluster: { failuresLeft } }) => {
        const hosts = findings.filter((it) => it.code === 'disk-unwritable').map((it) => it.host);
        return `${verdict} ${failuresLeft} ${hosts.sort()}`;
      });
      return seen.every((line) => line === expected);
    },
    { everyMs: 500, what: expected, saw: () => seen },
  );
}

async function repair(host: Host): Promise<void> {
  await host.stopAgent();
  host.disk.repair();
  await host.startAgent();
}

scenario('a follower that has just turned read-only is not counted on', async (scene) => {
  const [holder, broken, other] = await roles(scene);
  await allReport(scene, []);
  await holder.must(['member', 'can-stop']);
  const traffic = await scene.traffic({ everyMs: 20 });

  broken.disk.turnReadOnly();
  const commands = [
    [holder, 'member', 'can-stop'],
    [other, 'member', 'can-stop', '--reserve', '--timeout', '1s'],
    [holder, 'maintain', holder.name, '--timeout', '1s'],
    [other, 'leave'],
  ] as const;
  for (const [host, ...args] of commands) {
    const { code, stdout, stderr } = await host.cli(args);
    assert.equal(code, 1, args.join(' '));
    assert.match(stdout + stderr, new RegExp(`${broken.name} cannot write to its disk`));
  }
  await allReport(scene, [broken]);

  await broken.must(['member', 'can-stop']);
  await repair(broken);
  await allReport(scene, []);
  assert.deepEqual((await traffic.stop()).failures, []);

  await holder.must(['member', 'can-stop', '--reserve']);
  await holder.stopAgent();
  await (await scene.traffic()).stop();
  await holder.startAgent();
});

scenario('a full disk is reported although it has free blocks', async (scene) => {
  const [holder, full] = await roles(scene);
  await allReport(scene, []);
  const traffic = await scene.traffic({ everyMs: 20 });
  full.disk.fill();
  const { bfree, bsize } = statfsSync(full.disk.path);
  assert.ok(bfree * bsize > 1_000_000);
  await allReport(scene, [full]);
  assert.equal((await holder.cli(['member', 'can-stop'])).code, 1);

  full.disk.makeRoom();
  await allReport(scene, []);
  await holder.must(['member', 'can-stop']);
  assert.deepEqual((await traffic.stop()).failures, []);
});

scenario('all disks turn read-only: it is noticed unasked, and the VIP stays', async (scene) => {
  const { hosts } = scene.lab;
  const traffic = await scene.traffic({ everyMs: 50 });
  const [holder] = await roles(scene);
  // This restarts the followers' intervals, so the holder notices first and wants to hand over.
  await holder.must(['member', 'can-stop']);
  for (const host of hosts) host.disk.turnReadOnly();
  await allReport(scene, hosts);
  assert.deepEqual((await traffic.stop()).failures, []);
  await Promise.all(hosts.map(repair));
});
