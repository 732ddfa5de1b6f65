/**
 * Which pod a client reaches while a node counts as dead. Its pod stays alive, so a reply from it
 * shows that a connection was left alone.
 */
import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { writeFileSync } from 'node:fs';
import { test } from 'node:test';
import { RETURN_TIMEOUT_MS } from '../../../src/services/avoidance/node-watch.ts';
import { monotonicMs, until } from '../harness/clock.ts';
import type { Host } from '../harness/host.ts';
import { failuresIn, type PatientClient, type Target } from '../harness/patient-client.ts';
import { shell } from '../harness/proxied-cluster.ts';
import { nodesIn } from '../harness/sampler.ts';
import { untilWarning } from '../harness/service.ts';
import {
  clientIn,
  clientOn,
  cluster,
  createSlices,
  expose,
  feignDeath,
  nodesFor,
  ourTables,
  PORT,
  podAddresses,
  remove,
  roles,
  services,
  setPods,
  targets,
  untilAvoiding,
  untilNodesFor,
} from './dead-nodes-fixture.ts';

/** The nodes that reply to new connections, of which none may fail. */
async function nodesAt(client: PatientClient, wanted: readonly Target[]): Promise<string> {
  await client.start(wanted);
  await client.untilReplies(12);
  const attempts = await client.finish();
  assert.deepEqual(failuresIn(attempts), []);
  return nodesIn(attempts.map(({ node }) => node ?? ''));
}

test("no DNS query needs a second datagram, from a pod or from the pod's host", async () => {
  const [leader, suspect, other] = await roles();
  await setPods('web', [leader, suspect]);
  await untilNodesFor(other, 'web', [leader, suspect]);
  await feignDeath(suspect);
  await untilAvoiding([leader, other]);
  for (const host of [leader, other]) {
    for (const client of [clientIn(host), clientOn(host)])
      assert.equal(await nodesAt(client, targets('web', 'clusterIps', ['udp'])), leader.name);
    assert.doesNotMatch(await ourTables(host), /packets [1-9]\d* bytes \d+ drop/);
  }
});

test("an ingress is redirected from a dead pod's own address, within the guards", async (t) => {
  const [live, suspect, ingress] = await roles();
  const direct = podAddresses(suspect).flatMap((address) =>
    (['tcp', 'udp'] as const).map((protocol) => ({ address, port: PORT, protocol })),
  );
  const reaches = ({ name }: Host): Promise<unknown> =>
    until(async () => (await nodesAt(clientIn(ingress), direct)) === name, {
      what: `the ingress to reach ${name}`,
    });
  await setPods('web', [live, suspect]);
  await feignDeath(suspect);
  await untilAvoiding([live, ingress]);
  assert.equal(await nodesAt(clientIn(ingress), direct), suspect.name, 'no ingress yet');
  await expose('ingress', [ingress], { ports: [{ name: 'tcp', port: 443 }] });
  await cluster.api.call('PATCH', `${services}/ingress`, {
    metadata: { labels: { app: 'traefik' } },
  });
  await reaches(live);
  assert.equal(await nodesAt(clientIn(live), direct), suspect.name, 'a sibling');
  assert.equal(await nodesAt(clientOn(ingress), direct), suspect.name, 'a host');

  const annotate = (name: string, value: string | null): Promise<unknown> =>
    cluster.api.call('PATCH', `${services}/${name}`, {
      metadata: { annotations: { 'holdfast/redirect-dead-pods': value } },
    });
  const foreign = '/apis/discovery.k8s.io/v1/namespaces/kube-system/endpointslices';
  const guards: Record<string, readonly [() => Promise<unknown>, () => Promise<unknown>]> = {
    'an exempt backend': [() => annotate('web', 'false'), () => annotate('web', null)],
    'an exempt ingress': [() => annotate('ingress', 'false'), () => annotate('ingress', null)],
    'a StatefulSet': [
      () => setPods('web', [live, suspect], (it) => ({ targetRef: { name: `db-${it.name[1]}` } })),
      () => setPods('web', [live, suspect]),
    ],
    'a headless Service': [
      async () => {
        const spec = { clusterIP: 'None' };
        await cluster.api.call('POST', services, { metadata: { name: 'peers' }, spec });
        await createSlices('peers', [suspect], { 'service.kubernetes.io/headless': '' });
      },
      () => remove('peers'),
    ],
    'another namespace': [
      async () => {
        const labels = { 'kubernetes.io/service-name': 'web' };
        for (const address of podAddresses(suspect)) {
          await cluster.api.call('POST', foreign, {
            metadata: { generateName: 'web-', labels },
            addressType: address.includes(':') ? 'IPv6' : 'IPv4',
            endpoints: [{ addresses: [address] }],
          });
        }
      },
      () => cluster.api.call('DELETE', foreign),
    ],
    'a Service without the substitute': [
      () => expose('primary', [suspect]),
      () => setPods('primary', [live, suspect]),
    ],
  };
  for (const [name, [apply, undo]] of Object.entries(guards)) {
    t.diagnostic(name);
    await apply();
    await reaches(suspect);
    await undo();
    await reaches(live);
  }
  await remove('ingress', 'primary');
});

test('a query that a node-local DNS cache keeps from conntrack is left alone', async () => {
  const [leader, suspect, other] = await roles();
  await feignDeath(suspect);
  await untilAvoiding([leader, other]);
  const queries = targets('web', 'clusterIps', ['udp']);
  const [v4, v6] = queries.map(({ address }) => address);
  await shell(
    other,
    `ip addr add ${v4} dev lo; ip addr add ${v6} dev lo nodad
    nft 'table inet cache { chain raw { type filter hook prerouting priority -300
      ip daddr ${v4} notrack; ip6 daddr ${v6} notrack; }; }'`,
  );
  const cache = other.spawn(
    [
      process.execPath,
      '-e',
      `const s = require('dgram').createSocket('udp6').bind(${PORT});
      s.on('message', (_, it) => s.send('cache', it.port, it.address))`,
    ],
    { log: 'cache' },
  );
  try {
    assert.equal(await nodesAt(clientIn(other), queries), 'cache');
    for (const { sent, replies } of await clientIn(other).attempts()) assert.ok(replies <= sent);
  } finally {
    await cache.stop(0);
    await shell(other, `ip addr del ${v4}/32 dev lo; ip addr del ${v6} dev lo`);
    await shell(other, 'nft delete table inet cache');
  }
});

test('only a node that reboots is avoided until its endpoints are current', async () => {
  const [leader, rebooted, other] = await roles();
  const status = { daemonEndpoints: { kubeletEndpoint: { Port: 10_250 } } };
  await cluster.api.call('PATCH', `/api/v1/nodes/${rebooted.name}/status`, { status });
  const stoppedAt = monotonicMs();
  await rebooted.stopAgent();
  await untilAvoiding([leader, other]);
  await rebooted.startAgent();
  await untilAvoiding([leader, other], false);
  assert.ok(monotonicMs() < stoppedAt + RETURN_TIMEOUT_MS, 'the avoidance has only expired');
  await roles();

  const bootId = `${rebooted.directory}/boot_id`;
  writeFileSync(bootId, randomUUID());
  const reboot = 'mount --bind "$0" /proc/sys/kernel/random/boot_id; exec "$@"';
  // After the unit's mounts, and before its capabilities apply.
  rebooted.agentWrapper = rebooted.agentWrapper.toSpliced(
    rebooted.agentWrapper.indexOf('prlimit'),
    0,
    'sh',
    '-ec',
    reboot,
    bootId,
  );
  await rebooted.stopAgent();
  await untilAvoiding([leader, other]);
  await untilWarning(
    other,
    /is shutting down or starting, and new connections to Services avoid its pods/,
  );
  await rebooted.startAgent();
  assert.equal((await untilWarning(other, /has not reported its pods/)).verdict, 'degraded');
  assert.equal(await nodesFor(other, 'web'), nodesIn([leader.name, other.name]));
  await setPods('web', cluster.members, () => ({ targetRef: { uid: 'new' } }));
  await untilNodesFor(other, 'web', cluster.members);
  await roles();
});
