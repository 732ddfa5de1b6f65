/** `member drain` takes no Service down unasked. With a real API server and kube-proxy. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { until } from '../harness/clock.ts';
import { createLab } from '../harness/lab.ts';
import { ProxiedCluster, shell } from '../harness/proxied-cluster.ts';
import { untilHealthy } from '../harness/service.ts';

const slices = '/apis/discovery.k8s.io/v1/namespaces/default/endpointslices';

test('a drain leaves a VIP that no other member can serve, until one can', async (t) => {
  await using lab = await createLab({ hosts: 4, ipv6: true });
  const cluster = await ProxiedCluster.form(lab);
  const [n1, n2] = [lab.host('n1'), lab.host('n2')];
  await cluster.addNodes();
  const local = { spec: { externalTrafficPolicy: 'Local' } };
  await cluster.expose('only', [2], local);
  await cluster.expose('other', [2], local);
  await cluster.served(['only', 'other']);
  const addresses = (await cluster.vips('only')).map(({ address }) => address);

  // A client that still knows n2's MAC reaches the pod even after n2 has given up the VIP.
  const isUp = async (address: string, seconds = 5): Promise<boolean> => {
    await shell(lab.client, 'ip neigh flush all');
    return (await cluster.get(address, lab.client, seconds)) !== null;
  };
  const untilHolder = (name: string, expected: string | null): Promise<unknown> =>
    until(async () => (await cluster.vips(name)).every(({ holder }) => holder === expected), {
      everyMs: 200,
      what: `${name} on ${expected}`,
    });
  const addPodOnN3 = async (name: string): Promise<void> => {
    for (const [family, prefix] of [
      [4, '10.244.N.2'],
      [6, 'fd44:N::2'],
    ] as const) {
      const endpoints = ['2', '3'].map((at) => ({
        addresses: [prefix.replace('N', at)],
        nodeName: `n${at}`,
      }));
      await cluster.api.call('PATCH', `${slices}/${name}-${family}`, { endpoints });
    }
  };

  await t.test(
    'the command names the VIPs, and only one that gets a second pod moves',
    async () => {
      const printed = await n1.must(['member', 'drain', 'n2']);
      await addPodOnN3('other');
      await untilHolder('other', 'n3');
      for (const address of addresses) {
        assert.ok(await isUp(address), `${address} is down`);
        assert.ok(printed.includes(`${address} (default/only)`), printed);
      }
      await cluster.served(['other']);
      await untilHealthy(cluster.members);
    },
  );

  await t.test('the VIP is served while the drained member restarts its agent', async () => {
    await n2.stopAgent();
    await untilHolder('only', null);
    for (const address of addresses) assert.ok(await isUp(address), `${address} is down`);
    await n2.startAgent();
    await untilHolder('only', 'n2');
    await cluster.served(['only']);
  });

  await t.test('--force takes it down until the member is undrained', async () => {
    assert.equal(await n1.must(['member', 'drain', 'n2', '--force']), 'n2 updated\n');
    await untilHolder('only', null);
    for (const address of addresses)
      await until(async () => !(await isUp(address, 1)), { what: `${address} down` });
    assert.equal(await n1.must(['member', 'drain', 'n2']), 'n2 unchanged\n');
    await n1.must(['member', 'undrain', 'n2']);
    await cluster.served(['only']);
  });
});
