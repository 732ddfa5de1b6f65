/** At the limits: `apply` succeeds, `status` answers, clients are served and the VIP stays. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { until } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import { createLab, logTails } from '../harness/lab.ts';
import { SpecDraft } from '../harness/spec.ts';

const SERVE = `for (let port = 5000; port < 5256; port++) require('node:net')
  .createServer((socket) => socket.on('error', () => undefined).end('served')).listen(port)`;
const SIZES = [
  [32, 1_024, 3],
  [32, 1_024, 16],
  [32, 64, 256],
] as const;

test('the largest specs are applied and served without losing the VIP', async () => {
  const lab = await createLab({ hosts: 2 });
  try {
    const [host, server] = lab.hosts;
    assert.ok(host !== undefined && server !== undefined);
    server.spawn([process.execPath, '-e', SERVE], { log: 'servers' });
    const cluster = await Cluster.initialise(lab, host);
    const before = await cluster.settled();
    const draft = await SpecDraft.read({ lab, cluster });
    await lab.client.exec(['ip', 'route', 'add', '10.80.0.0/16', 'dev', 'eth0']);
    for (const [vipCount, count, backends] of SIZES) {
      const vipOf = (index: number): string => {
        const at = index % vipCount;
        return at === 0 ? lab.vip : `10.80.${at >> 7}.${1 + (at % 128)}`;
      };
      const servers = Array.from({ length: backends }, (_, index) => ({
        address: server.address,
        port: 5_000 + index,
      }));
      await draft.change((spec) => {
        spec.vips = Array.from({ length: vipCount }, (_, index) => ({
          address: vipOf(index),
          interface: 'eth0',
        }));
        spec.frontends = Array.from({ length: count }, (_, index) => ({
          name: `f${index}`,
          vip: vipOf(index),
          port: 10_000 + index,
          healthCheck: { type: 'tcp' },
          backends: { static: servers },
        }));
      });
      const last = `${9_999 + count}, '${vipOf(count - 1)}'`;
      const ask = `require('node:net').connect(${last}).pipe(process.stdout)`;
      let waiting: unknown;
      let refusedWhileHealthy = 0;
      await until(
        async () => {
          const { verdict, frontends } = await cluster.status(host);
          const isServed =
            (await lab.client.exec([process.execPath, '-e', ask])).stdout === 'served';
          const isApplied = frontends.every((each) => each.backends.length === backends);
          if (isApplied && verdict === 'healthy' && !isServed) refusedWhileHealthy++;
          waiting = frontends.find(
            (each) =>
              each.dataPath !== 'nftables' ||
              each.dataPathTrouble !== undefined ||
              each.backends.filter(({ state }) => state === 'up').length !== backends,
          );
          return waiting === undefined && isServed;
        },
        {
          everyMs: 2_000,
          what: `${count} frontends with ${backends} backends`,
          saw: () => waiting,
        },
      );
      assert.equal(refusedWhileHealthy, 0);
    }
    const helpers = ['pgrep', '-P', String(host.agent.pid), '-f', 'nftables.js'];
    const helper = Number((await host.exec(helpers)).stdout);
    assert.ok(helper > 0, 'a helper process maintains the table');
    process.kill(helper, 'SIGKILL');
    await draft.change((spec) => {
      spec.frontends = [{ ...Object(spec.frontends[0]), port: 9_000 }];
    });
    const askMoved = ['bash', '-c', `timeout 2 cat < /dev/tcp/${lab.vip}/9000`];
    await until(async () => (await lab.client.exec(askMoved)).stdout === 'served', {
      everyMs: 500,
      what: 'a new helper to apply a change',
      saw: () => logTails(lab),
    });
    const { vips } = await cluster.status(host);
    assert.ok(vips.every(({ heldHere }) => heldHere));
    assert.equal(vips[0]?.since, before.vips[0]?.since);
  } finally {
    await lab.close();
  }
});
