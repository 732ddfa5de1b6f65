/** The upgrade of hosts that do not forward, from 0.14.0, which turned forwarding on by itself. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { apiServerPort } from '../harness/api-server.ts';
import { until } from '../harness/clock.ts';
import { waitForPaths } from '../harness/data-paths.ts';
import { moveTo } from '../harness/hand-over.ts';
import { type Host, launcher } from '../harness/host.ts';
import { shell } from '../harness/proxied-cluster.ts';
import { buildRelease, releases } from '../harness/released-build.ts';
import { Scene } from '../harness/scene.ts';
import { untilHealthy, untilServedBy } from '../harness/service.ts';
import { changeSpec } from '../harness/spec.ts';

const natPort = apiServerPort + 1;
const names = ['n1', 'n2', 'n3'];
const LEFTOVER = /7443|accept_ra = 2|holdfast_transit/;

function stateOf(host: Host): Promise<string> {
  return shell(host, "sysctl -a -r 'forward(ing)?$|accept_ra$'; nft list tables");
}

test('an upgrade leaves nothing of it, and costs clients only the moves', async (t) => {
  const release = releases.find(({ version }) => version === '0.14.0') ?? assert.fail();
  const program = await buildRelease(release);
  const scene = await Scene.create({ program, ipv6: true, forwards: false });
  t.after(() => scene.close());
  const { lab, cluster } = scene;
  const [vip6 = ''] = lab.vips.slice(1);
  await changeSpec(scene, (spec) => {
    const [first] = spec.frontends as object[];
    const nat = { ...first, port: natPort, dataPath: 'nftables' };
    const servers = lab.hosts.map(({ address6 }) => ({ address: address6, port: apiServerPort }));
    const six = { ...nat, name: 'six', vip: vip6, backends: { static: servers } };
    spec.frontends = [{ ...first, name: 'auto' }, { ...nat, name: 'four' }, six];
  });
  await waitForPaths(scene, { auto: 'relay', four: 'nftables', six: 'nftables' });
  await scene.untilEveryHostServes();
  await untilHealthy(lab.hosts);
  const holder = await scene.holder();
  const [killed, stopped] = lab.hosts.filter((host) => host !== holder) as [Host, Host];
  assert.match(await stateOf(killed), /7443.*accept_ra = 2.*7443.*holdfast_transit/s);
  const saved = await shell(killed, 'nft list table inet holdfast_transit');
  const clients = await Promise.all([
    scene.traffic({ streams: 6, everyMs: 50 }),
    scene.traffic({ port: natPort, everyMs: 50 }),
    scene.traffic({ address: vip6, port: natPort, everyMs: 50 }),
  ]);
  const assertServed = async (): Promise<void> => {
    for (const client of clients) await untilServedBy(client, names);
  };

  for (const host of [killed, stopped, holder]) {
    await (host === killed ? host.killAgent() : host.stopAgent());
    host.program = launcher;
    await host.startAgent();
    await cluster.settled();
    await untilHealthy(lab.hosts);
    assert.doesNotMatch(await stateOf(host), LEFTOVER);
    await assertServed();
  }
  await moveTo(killed);
  await waitForPaths(scene, { auto: 'relay', four: 'proxy', six: 'proxy' });
  await assertServed();

  for (const client of clients) {
    const { failures, streamEnds } = await client.stop();
    // A move loses SYNs, and resets the connections that NAT or the proxy has in progress.
    const refused = failures.filter(({ reason }) => reason === 'ECONNREFUSED');
    assert.deepEqual({ refused, streamEnds }, { refused: [], streamEnds: [] });
    t.diagnostic(`failed: ${failures.map(({ reason }) => reason)}`);
  }

  assert.equal((await killed.exec(['nft', '-f', '-'], { input: saved })).stderr, '');
  await until(async () => !LEFTOVER.test(await stateOf(killed)), {
    everyMs: 200,
    what: 'the saved table to be removed',
  });
});
