/**
 * The cleanup after a killed agent, in a cluster with a spread Service. It may leave the responder
 * attached for that Service, but not for good, and not at the cost of the other Services'
 * connections.
 */
import assert from 'node:assert/strict';
import { existsSync } from 'node:fs';
import { test } from 'node:test';
import { spreadMarkerPath } from '../../../src/linux/responder/spread-marker.ts';
import { apiServerPort } from '../harness/api-server.ts';
import { asUnit } from '../harness/as-unit.ts';
import { until } from '../harness/clock.ts';
import { Held } from '../harness/held.ts';
import type { Host } from '../harness/host.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { formSeeded } from '../harness/seeded-services.ts';
import {
  SERVICE_PORT,
  seededPool,
  serveOnEachHost,
  untilAnswered,
} from '../harness/service-cluster.ts';

const [plain, spread] = ['10.77.0.200', '10.77.0.201'];
const COUNT = 20;

async function keepsResponder(host: Host): Promise<boolean> {
  await host.killAgent();
  return (await host.must(['cleanup'])).includes('kept the Service VIP responder');
}

async function formSpreading(lab: Lab, policy: 'keep' | 'release'): Promise<void> {
  for (const host of lab.hosts) host.agentWrapper = asUnit([host.directory]);
  await serveOnEachHost(lab);
  const seed = seededPool('main', [plain, spread], policy);
  const spreading = { localMembers: null, spread: { nodes: [], hasAffinity: false } };
  const allocations = seed.allocations.map((it) =>
    it.address === spread ? { ...it, ...spreading } : it,
  );
  await formSeeded(lab, { timing: 'wan', ...seed, allocations });
  await until(() => lab.hosts.every(({ dataDir }) => existsSync(spreadMarkerPath(dataDir))), {
    what: 'spreading on each host',
  });
}

for (const policy of ['keep', 'release'] as const) {
  test(`an unspread VIP of a \`${policy}\` pool keeps its connections without an agent`, async () => {
    await using lab = await createLab({ hosts: 3, ipv6: true });
    await formSpreading(lab, policy);
    const holderBut = async (name = 'none'): Promise<Host> =>
      lab.host(
        (await untilAnswered(lab, [plain], new RegExp(`^(?!${name})n\\d$`))).get(plain) ?? '',
      );

    const first = await holderBut();
    const held = await Held.open(lab.client, { address: plain, port: SERVICE_PORT, count: COUNT });
    const isKept = await keepsResponder(first);
    const second = await holderBut(first.name);
    assert.deepEqual(await held.speak(), { answered: COUNT, ended: {}, silent: 0 });
    assert.equal(isKept, policy === 'keep');

    const third = lab.hosts.find((host) => host !== first && host !== second);
    assert.ok(third && (await keepsResponder(third)), 'a host without such a VIP keeps it');
    assert.match(await third.must(['cleanup', '--host']), /Service VIP responder on eth0/);
  });
}

test('the responder of an agent that stays down lets a new port through in the end', async () => {
  await using lab = await createLab({ hosts: 3, ipv6: true });
  await formSpreading(lab, 'keep');
  const holderBut = async (name = 'none'): Promise<Host> =>
    lab.host(
      (await untilAnswered(lab, [spread], new RegExp(`^(?!${name})n\\d$`))).get(spread) ?? '',
    );
  const newPort = SERVICE_PORT + 1;
  for (const host of lab.hosts) {
    const rule = `tcp dport ${newPort} dnat ip to ${host.address}:${apiServerPort}`;
    assert.equal((await host.exec(['nft', `add rule inet kube services ${rule}`])).code, 0);
  }
  const connectsVia = async ({ mac }: Host, port: number): Promise<boolean> => {
    await lab.client.exec(['ip', 'neigh', 'replace', spread, 'lladdr', mac, 'dev', 'eth0']);
    const connect = `exec 3<>/dev/tcp/${spread}/${port}`;
    return (await lab.client.exec(['timeout', '2', 'bash', '-c', connect])).code === 0;
  };

  const killed = await holderBut();
  assert.ok(await keepsResponder(killed));
  assert.equal(await connectsVia(killed, newPort), false, 'it still works during a restart');
  const running = await holderBut(killed.name);
  await until(() => connectsVia(killed, newPort), { timeoutMs: 90_000, what: 'the new port' });
  await until(() => connectsVia(running, SERVICE_PORT), { what: 'the listed port' });
  assert.equal(await connectsVia(running, newPort), false, 'a running agent keeps its filter');
  await holderBut(killed.name);
});
