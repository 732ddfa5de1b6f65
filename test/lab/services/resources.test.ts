/** A cluster without a control-plane VIP, configured with kubectl: real API server, real FRR. */
import assert from 'node:assert/strict';
import { readdirSync, readFileSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { binary } from '../../kubernetes/binaries.ts';
import { askStatus, withAgentOf } from '../harness/agent-view.ts';
import { asUnit } from '../harness/as-unit.ts';
import {
  BgpRouter,
  bgpPassword,
  guideBlock,
  HOST_ASN,
  ROUTER_ASN,
  writePassword,
} from '../harness/bgp-router.ts';
import { lasting, until } from '../harness/clock.ts';
import { Cluster, type InitResult } from '../harness/cluster.ts';
import { KubeApi } from '../harness/kube-api.ts';
import { createLab, logTails } from '../harness/lab.ts';
import { inNamespace } from '../harness/namespace.ts';
import { must } from '../harness/shell.ts';

const serviceVip = '10.77.1.1';
const newPassword = 'rotated-password';

async function matches(read: () => Promise<string>, pattern: RegExp): Promise<void> {
  let last = '';
  const isMatch = async (): Promise<boolean> => {
    last = await read().catch(String);
    return pattern.test(last);
  };
  await until(isMatch, { what: `${pattern}`, everyMs: 300, saw: () => last });
}

test('custom resources', async (t) => {
  await using lab = await createLab({ routed: true, ipv6: true });
  const [voter, speaker] = [lab.host('n1'), lab.host('n2')];
  for (const host of lab.hosts) host.agentWrapper = asUnit([host.directory]);
  const [router, api] = await Promise.all([BgpRouter.start(lab, 'frr'), KubeApi.start(lab.client)]);

  const step = (name: string, action: () => Promise<void>): Promise<void> =>
    t.test(name, () =>
      action().catch((cause: unknown) => {
        throw new Error(logTails(lab, 1_500), { cause });
      }),
    );
  const kubectl = (line: string, input = ''): Promise<string> => {
    const flags = [`--kubeconfig=${api.kubeconfig}`, `--cache-dir=${lab.directory}/kubectl`];
    const argv = [binary('kubectl'), ...flags, ...line.split(' ')];
    return must(inNamespace(lab.client.namespace, argv), { input });
  };
  const apply = (kind: string, name: string, spec: object): Promise<string> => {
    const object = { apiVersion: 'holdfast.io/v1', kind, metadata: { name }, spec };
    return kubectl('apply -f -', JSON.stringify(object));
  };
  const conditions = (path: string, pattern: RegExp): Promise<void> =>
    matches(async () => {
      const object = await api.call<{ status?: object }>('GET', `/apis/holdfast.io/v1/${path}`);
      return JSON.stringify(object.status ?? {});
    }, pattern);
  const status = (pattern: RegExp): Promise<void> =>
    matches(async () => (await voter.cli(['status'])).stdout, pattern);
  const isRouted = async (): Promise<boolean> => (await router.nextHops(serviceVip)).length === 1;
  const pool = { addresses: ['10.77.1.1-10.77.1.10'], announce: 'bgp' };
  const connect = ['kubernetes', 'connect', '--kubeconfig', api.kubeconfig];

  await step('a cluster forms without a VIP, and connects without the CRDs', async () => {
    const init = (await voter.json(['init', '--name', voter.name])) as InitResult;
    await voter.startAgent();
    await status(/^HEALTHY: no VIP is configured.*\n\n! nothing is served yet/);
    await Cluster.of(lab, init, [voter]).join(speaker, voter, ['--role', 'speaker']);
    await voter.must(connect);
    await status(/^HEALTHY: .*\n\n! there is no address pool/);
  });

  await step('the API server validates the resources', async () => {
    await voter.must([...connect, '--crds']);
    await assert.rejects(apply('AddressPool', 'a', { announce: 'rip' }), /Unsupported value/);
    await assert.rejects(apply('BGPPeer', 'a', { passwordFile: '/x' }), /passwordFile/);
  });

  await step('a peer waits for its Secret, and a pool for its peer', async () => {
    const passwordSecret = { namespace: 'kube-system', name: 'tor' };
    const peer = { address: 'gateway', peerAs: ROUTER_ASN, localAs: HOST_ASN, passwordSecret };
    await apply('BGPPeer', 'tor', peer);
    await apply('AddressPool', 'routed', pool);
    for (const { name } of [voter, speaker]) {
      await api.call('POST', '/api/v1/nodes', { metadata: { name } });
    }
    await api.createService('web');
    await api.call('POST', '/apis/discovery.k8s.io/v1/namespaces/default/endpointslices', {
      metadata: { name: 'web', labels: { 'kubernetes.io/service-name': 'web' } },
      addressType: 'IPv4',
      endpoints: [{ addresses: [lab.client.address] }],
    });
    await conditions('bgppeers/tor', /grant the controller.*SecretUnavailable/);
    await conditions('addresspools/routed', /bgp needs a BGPPeer; it has no effect/);

    const commands = guideBlock('Create the Secret and grant access');
    const file = writePassword(lab.directory);
    for (const [, line = ''] of commands.matchAll(/^kubectl (.* create .*)$/gm)) {
      await kubectl(line.replace('./password', file));
    }
    await conditions('bgppeers/tor', /"sessions":2,"sessionsUp":2/);
    await until(isRouted, { what: 'the route' });
    assert.match(await kubectl('get bgppeers'), /^tor +gateway +64500 +2 +2 +True +Applied/m);
    await matches(() => kubectl('get addresspools'), /^routed .* bgp +1 +9 +True +Applied/m);
    await status(/^HEALTHY: 1 Service VIP is served/);
  });

  await step('describe names the holder', async () => {
    const [holder] = await router.nextHops(serviceVip);
    await matches(
      () => kubectl('describe service web'),
      RegExp(`${serviceVip} is held by ${holder}`),
    );
  });

  await step('an invalid edit, the spec and an API outage leave a pool alone', async () => {
    await apply('AddressPool', 'routed', { ...pool, addresses: ['10.77.1.9-10.77.1.1'] });
    await conditions('addresspools/routed', /higher address first.*last valid version stays/);
    const clash = await voter.cli(['pool', 'add', 'routed', '10.77.5.1']);
    assert.match(clash.stderr, /the AddressPool routed has the name of a pool in the spec/);
    await voter.must(['pool', 'add', 'own', '10.77.5.1', '--no-auto-assign']);
    assert.doesNotMatch(await voter.must(['get', 'spec']), /routed|tor/);
    await apply('AddressPool', 'own', { addresses: ['10.77.6.1'] });
    await conditions('addresspools/own', /"reason":"Conflict"/);

    await api.killServer();
    await speaker.stopAgent();
    await speaker.startAgent();
    await matches(async () => `${(await askStatus(speaker)).bgp?.sessions[0]?.state}`, /^estab/);
    await until(isRouted, { what: 'the route during the outage' });
    await api.startServer();
  });

  await step('a new password reaches every member, and appears nowhere else', async () => {
    const stringData = { password: newPassword };
    await api.call('PATCH', '/api/v1/namespaces/kube-system/secrets/tor', { stringData });
    await conditions('bgppeers/tor', /"sessionsUp":0/);
    await router.stop();
    // The next step needs an IPv6 session, which the guide's configuration does not have.
    const neighbor = `neighbor ${voter.address6} peer-group holdfast`;
    const ipv6 = `router bgp ${ROUTER_ASN}\n ${neighbor}\nexit\n`;
    await router.start((config) => config.replaceAll(bgpPassword, newPassword) + ipv6);
    await conditions('bgppeers/tor', /"sessionsUp":2/);

    const { state } = await withAgentOf(voter, (agent) => agent.saveSnapshot());
    const texts = [Buffer.from(state).toString(), await voter.must(['status', '-o', 'json'])];
    for (const text of [...texts, voter.agent.log(), speaker.agent.log()]) {
      assert.ok(!text.includes(bgpPassword) && !text.includes(newPassword));
    }
    const folder = join(speaker.dataDir, 'pki/bgp-passwords');
    const files = readdirSync(folder).map((name) => join(folder, name));
    assert.ok(files.some((file) => readFileSync(file, 'utf8') === newPassword));
    for (const file of files) assert.equal(statSync(file).mode & 0o777, 0o600);
  });

  await step('a BGPPeer never gets a control-plane VIP', async () => {
    const [vip4 = '', vip6 = ''] = lab.vips;
    const peer = ['--bgp-as', `${HOST_ASN}`, '--bgp-peer-as', `${ROUTER_ASN}`];
    const password = ['--bgp-password-file', writePassword(lab.directory, newPassword)];
    await voter.must(['vip', 'add', vip6, '--bgp-peer', 'gateway6', ...peer, ...password]);
    await router.waitFor(vip6, [voter.name]);
    await voter.must(['vip', 'add', vip4, '--announce', 'bgp']);
    await apply('AddressPool', 'vip', { addresses: [vip4] });
    await conditions('addresspools/vip', /includes the control-plane VIP/);
    await kubectl('delete addresspool routed');
    await status(/the AddressPool routed was deleted/);
    await until(isRouted, { what: 'the route of the deleted pool' });
    await voter.must(['pool', 'release', 'routed', '--yes']);
    await router.waitFor(serviceVip, []);
    const prefixes = async (): Promise<string> => {
      const { sessions = [] } = (await askStatus(voter)).bgp ?? {};
      const session = sessions.find(({ peer }) => peer === voter.gateway);
      return `${session?.state} ${session?.prefixes}`;
    };
    await matches(prefixes, /^established 0$/);
    await lasting(1_000);
    assert.equal(await prefixes(), 'established 0');
    assert.deepEqual(await router.nextHops(vip6), [voter.name]);
  });
});
