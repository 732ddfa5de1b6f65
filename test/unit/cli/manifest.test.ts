/** `holdfast manifest`: flags in, resources out. test/kubernetes runs them. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { V1DaemonSet, V1Pod } from '@kubernetes/client-node';
import { parse, parseAllDocuments } from 'yaml';
import { UNIT_RIGHTS } from '../../../src/linux/process/capabilities.ts';
import { command, type Outcome } from './world.ts';

function manifest(line: string): Promise<Outcome> {
  return command(`manifest ${line} --peers 10.0.0.11,10.0.0.12 --vip 10.0.0.100`.split(' '));
}

test('the pod passes on the bootstrap flags and mounts the host paths', async () => {
  const { out } = await manifest(
    'pod --secret-file /srv/key --data-dir /srv/vip/ --frontend 80 --frontend 443',
  );
  const { spec } = parse(out) as V1Pod;
  assert.deepEqual(spec?.containers[0]?.args?.slice(3), [
    '--peers=10.0.0.11,10.0.0.12',
    '--vip=10.0.0.100',
    '--frontend=80',
    '--frontend=443',
  ]);
  const paths = new Set(spec.volumes?.flatMap(({ hostPath }) => hostPath?.path ?? []));
  assert.deepEqual(
    [...paths],
    ['/srv/vip', '/srv/key', '/sys/fs/bpf', '/proc/sys/net', '/dev/net'],
  );
});

test("the chart's pods can read Cilium's table, although no cluster was asked", async () => {
  const { out } = await command(['manifest', 'install']);
  const pods = parseAllDocuments(out).flatMap(
    (it) => (it.toJS() as V1DaemonSet).spec?.template.spec ?? [],
  );
  const mounts = pods.map(({ containers }) =>
    containers[0]?.volumeMounts?.find(({ mountPath }) => mountPath === '/sys/fs/bpf'),
  );
  const readOnly = { name: 'bpf', mountPath: '/sys/fs/bpf', readOnly: true };
  assert.deepEqual(mounts, [readOnly, readOnly]);
  assert.doesNotMatch(out, /pods\/status/, 'only finding Cilium grants a permission');
});

test('the pod has the capabilities of the unit, except CAP_CHOWN', async () => {
  const { spec } = parse((await manifest('pod --secret-file /key')).out) as V1Pod;
  const added = spec?.containers[0]?.securityContext?.capabilities?.add ?? [];
  assert.deepEqual(new Set([...added, 'CHOWN'].map((name) => `CAP_${name}`)), UNIT_RIGHTS);
});

test('YAML 1.1 and JSON give the same DaemonSet, whose probe follows --http-listen', async () => {
  const line = 'daemonset --secret-name no --http-listen 0.0.0.0:9000';
  const json = JSON.parse((await manifest(`${line} -o json`)).out) as V1DaemonSet;
  assert.deepEqual(parse((await manifest(line)).out, { version: '1.1' }), json);
  const probe = json.spec?.template.spec?.containers[0]?.readinessProbe;
  assert.deepEqual(probe?.httpGet, { port: 9000, path: '/readyz' });
});

test('a mistake is a usage error and prints no manifest', async () => {
  for (const [line, message] of [
    ['pod', /--secret-file/],
    ['pod --secret-file key', /absolute path/],
    ['pod --secret-file /key --data-dir /', /absolute path/],
    ['pod --secret-file /key --image a;b', /an image name/],
    ['pod --secret-file /key --peers 10.0.0.11', /a host twice/],
    ['daemonset', /either --secret-file or --secret-name/],
    ['daemonset --secret-name a --secret-file /key', /either/],
    ['daemonset --secret-name A_b', /a Secret name/],
    ['daemonset --secret-name a --name node1', /every node the same name/],
  ] as const) {
    const { code, out, err } = await manifest(line);
    assert.match(err, message);
    assert.deepEqual([code, out], [2, '']);
  }
});

test('a DaemonSet needs no peers, and mounts the file of --agent-config', async () => {
  const line = 'manifest daemonset --vip 10.0.0.100 --secret-name a --agent-config /srv/hooks.yaml';
  const pod = (parse((await command(line.split(' '))).out) as V1DaemonSet).spec?.template.spec;
  const volume = pod?.volumes?.find(({ hostPath }) => hostPath?.path === '/srv/hooks.yaml');
  const mount = pod?.containers[0]?.volumeMounts?.find(({ name }) => name === volume?.name);
  assert.deepEqual(pod?.containers[0]?.args?.slice(3), [
    '--vip=10.0.0.100',
    `--agent-config=${mount?.mountPath}`,
  ]);
});

test('a leased VIP needs peers', async () => {
  const { code, err } = await command('manifest pod --vip dhcp --secret-file /key'.split(' '));
  assert.equal(code, 2);
  assert.match(err, /--vip dhcp needs --peers/);
});
