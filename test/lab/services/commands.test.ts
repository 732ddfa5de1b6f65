/** The `kubernetes` commands on a cluster in use, with a second cluster's kubeconfig at hand. */
import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import type { V1DaemonSet, V1Service, V1ServiceAccount } from '@kubernetes/client-node';
import { version } from '../../../src/config/version.ts';
import { writeMigration } from '../../../src/migration/record.ts';
import { until } from '../harness/clock.ts';
import type { Host } from '../harness/host.ts';
import { KubeApi } from '../harness/kube-api.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { buildRelease, releases } from '../harness/released-build.ts';
import { untilHealthy } from '../harness/service.ts';
import { untilAnswered } from '../harness/service-cluster.ts';
import type { Outcome } from '../harness/shell.ts';

const services = '/api/v1/namespaces/default/services';
const speakers = '/apis/apps/v1/namespaces/holdfast-system/daemonsets/holdfast-speaker';
const account = '/api/v1/namespaces/kube-system/serviceaccounts/holdfast';
const [plainVip, classedVip] = ['10.77.0.200', '10.77.0.201'];
/** No controller manager runs here, so every rollout times out. */
const briefly = '--timeout 1ms';

let lab: Lab;
/** Each is a Holdfast cluster of its own. */
let n1: Host;
let n2: Host;
/** The Kubernetes cluster of n1. */
let api: KubeApi;
let otherApi: KubeApi;

before(async () => {
  lab = await createLab({ hosts: 2 });
  [n1, n2] = [lab.host('n1'), lab.host('n2')];
  [api, otherApi] = await Promise.all([KubeApi.start(n1), KubeApi.start(n2)]);
  for (const host of lab.hosts) {
    await host.must(['init', '--name', host.name, '--advertise', host.address]);
    await host.startAgent();
    await untilHealthy([host]);
  }
  await n1.must(argsOf(`connect --pool ${plainVip}-${classedVip}`));
  await n2.must(argsOf('connect', otherApi));
});
after(() => lab?.close());

function argsOf(line: string, { kubeconfig } = api): string[] {
  return ['kubernetes', ...line.split(' '), '--kubeconfig', kubeconfig];
}

function onTerminal(host: Host, line: string, answer: string): Promise<Outcome> {
  const command = [host.program, ...argsOf(line), '--data-dir', host.dataDir].join(' ');
  return host.exec(['script', '-qec', command, '/dev/null'], { input: `${answer}\n` });
}

/** Waits for these hosts' ARP replies, or with an empty name for none. */
async function untilHeldBy(plain: string, classed: string): Promise<void> {
  await untilAnswered(lab, [plainVip], new RegExp(`^${plain}$`));
  await untilAnswered(lab, [classedVip], new RegExp(`^${classed}$`));
}

async function untilCondition(name: string, type: string, pattern: RegExp): Promise<void> {
  let text = '';
  await until(
    async () => {
      const { status } = await api.call<V1Service>('GET', `${services}/${name}`);
      const found = status?.conditions?.find((it) => it.type === `holdfast.io/${type}`);
      text = `${found?.status} ${found?.reason} ${found?.message}`;
      return pattern.test(text);
    },
    { everyMs: 200, what: `${type} of ${name} to match ${pattern}`, saw: () => text },
  );
}

test('a narrower class names the Services that lose their VIPs, and corrects them', async () => {
  await api.createService('plain', { loadBalancerIP: plainVip });
  await api.createService('classed', { loadBalancerClass: 'holdfast' });
  for (const name of ['plain', 'classed']) await untilCondition(name, 'Announced', /^True/);

  const declined = await onTerminal(n1, 'set --class-only', 'n');
  assert.match(declined.stdout, /VIPs.*: default\/plain\s.*Continue\?.*nothing was changed/s);
  assert.equal(declined.code, 1);
  const renamed = await onTerminal(n1, 'connect --class other', '');
  assert.match(renamed.stdout, /VIPs.*: default\/classed\s.*nothing was changed/s);
  const unasked = await n1.cli(argsOf('set --class-only'));
  assert.match(unasked.stderr, /VIPs.*: default\/plain; nothing was changed.*--yes/s);
  assert.equal(unasked.code, 1);
  assert.partialDeepStrictEqual(await n1.json(['kubernetes', 'status']), { isDefault: true });
  await untilHeldBy('n1', 'n1');

  const scripted = await n1.cli(argsOf('set --class-only --yes'));
  assert.match(scripted.stderr, /^warning: .*VIPs.*: default\/plain\n$/);
  assert.equal(scripted.code, 0);
  await untilCondition('plain', 'Announced', /^False OtherClass/);
  await untilHeldBy('', 'n1');

  assert.equal((await onTerminal(n1, 'set --no-class-only --class other', 'y')).code, 0);
  await untilCondition('classed', 'Announced', /^False OtherClass/);
  await untilHeldBy('n1', '');
  assert.equal((await n1.cli(argsOf('set --class holdfast'))).stderr, '');
  for (const name of ['plain', 'classed']) await untilCondition(name, 'Announced', /^True/);
});

test('PoolExhausted names the deleted Service that a finalizer keeps', async () => {
  const setFinalizers = (finalizers: readonly string[]): Promise<unknown> =>
    api.call('PATCH', `${services}/classed`, { metadata: { finalizers } });
  await setFinalizers(['example.com/gone']);
  await api.call('DELETE', `${services}/classed`);
  await api.createService('next');
  const named = /^False PoolExhausted .*the deleted Service classed, .*example\.com\/gone/;
  await untilCondition('next', 'Allocated', named);
  await setFinalizers([]);
  await untilCondition('next', 'Allocated', /^True/);
});

const values = {
  image: { repository: 'registry.example/lb', pullPolicy: 'Always', pullSecrets: [{ name: 'a' }] },
  voters: { nodeLabel: 'tier=control' },
  speakers: {
    nodeSelector: { tier: 'edge' },
    tolerations: [],
    updateStrategy: { type: 'OnDelete' },
    joinSecret: 'invitation',
  },
  metrics: { enabled: true, address: '[::]', port: 9_100 },
  apiServer: { host: 'api.example', port: 8_443 },
  port: 7_500,
  interface: 'eth1',
  dataDir: '/var/mnt/holdfast',
  agentConfig: { log: { level: 'debug' } },
  podLabels: { team: 'network' },
  podAnnotations: { owner: 'network' },
  podSecurityContext: { runAsGroup: 5 },
  securityContext: { seLinuxOptions: { type: 'spc_t' } },
  resources: { limits: { memory: '1Gi' } },
  requests: { cpu: '300m' },
};

function valuesFile(content: object): string {
  const file = join(n1.directory, 'values.yaml');
  writeFileSync(file, JSON.stringify(content));
  return file;
}

async function addSpeakers(flags: string, program = n1.program): Promise<V1DaemonSet['spec']> {
  const args = argsOf(`add-speakers ${briefly} ${flags}`.trim());
  const { stderr } = await n1.exec([program, ...args, '--data-dir', n1.dataDir]);
  assert.match(stderr, /not all speakers are ready/);
  return (await api.call<V1DaemonSet>('GET', speakers)).spec;
}

async function addOldSpeakers(): Promise<void> {
  await addSpeakers(`-f ${valuesFile(values)}`, await buildRelease(releases[5]));
}

test('add-speakers keeps the values that it is not given, also those of 0.6.0', async () => {
  await addOldSpeakers();
  const upgraded = await addSpeakers('');
  assert.equal(upgraded?.template.spec?.containers[0]?.image, `registry.example/lb:${version}`);
  assert.ok(upgraded?.template.spec?.volumes?.some((it) => it.hostPath?.path === '/sys/fs/bpf'));
  assert.deepEqual(upgraded, await addSpeakers(`-f ${valuesFile(values)}`));
  assert.deepEqual(upgraded, await addSpeakers('--image registry.example/lb'));

  assert.deepEqual(upgraded, await addSpeakers(`-f ${valuesFile({})}`));

  const reset = await addSpeakers(`-f ${valuesFile({ image: { pullSecrets: null } })}`);
  const { imagePullSecrets, ...others } = upgraded?.template.spec ?? {};
  assert.deepEqual(reset?.template.spec, others);
  assert.deepEqual(await addSpeakers(''), reset);
});

interface Changes {
  readonly changed: boolean;
  readonly changes: readonly string[];
}

/** The output of a command, even if it then gives up waiting for the speakers. */
async function changesOf(line: string): Promise<Changes> {
  const { stdout, stderr } = await n1.cli(argsOf(`${line} -o json`));
  assert.notEqual(stdout, '', stderr);
  const { changed, changes } = JSON.parse(stdout) as Changes;
  return { changed, changes };
}

test('connect and add-speakers say what changes, and a repetition changes nothing', async () => {
  const nothing = { changed: false, changes: [] };
  const traces = async (): Promise<unknown> => [
    await n1.must(['token', 'list']),
    JSON.parse(await n1.must(['kubernetes', 'status', '-o', 'json'])).controller.pid,
  ];
  for (const [line, expected] of [
    [
      'connect --crds --mark-dead-pods',
      /^\+ CustomR.*^~ ClusterRole .*markDeadPods: false → true/ms,
    ],
    [`add-speakers ${briefly} --image registry.example/next`, /^~ DaemonSet .*lb:.* → .*next:/],
  ] as const) {
    const planned = await changesOf(`${line} --diff`);
    assert.match(planned.changes.join('\n'), expected);
    assert.deepEqual(await changesOf(line), { ...planned, changed: true });
    const former = await traces();
    assert.deepEqual(await changesOf(line), nothing);
    assert.deepEqual(await traces(), former);
  }
  assert.equal((await changesOf('set')).changed, true, '`set` renews the token');

  await api.call(
    'DELETE',
    `/api/v1/namespaces/holdfast-system/secrets/${values.speakers.joinSecret}`,
  );
  const { changes } = await changesOf(`add-speakers ${briefly}`);
  assert.deepEqual(changes, [`~ Secret holdfast-system/${values.speakers.joinSecret}`]);
  // The old token does not work for a new account of the same name.
  await api.call('DELETE', account);
  const again = { metadata: { name: 'holdfast' }, automountServiceAccountToken: false };
  await api.call('POST', '/api/v1/namespaces/kube-system/serviceaccounts', again);
  assert.equal((await changesOf('connect')).changed, true);
});

test("a migration does not conclude in another cluster's Kubernetes", async () => {
  const { kubeconfig } = api;
  writeMigration(n2, {
    version: 1,
    phase: 'taken',
    vips: [],
    elections: [],
    lease: null,
    kubernetes: {
      kubeconfig,
      workloads: [speakers],
      pools: [],
      isRouted: false,
      wasConnected: true,
    },
    left: [],
    files: { keepalived: null, haproxy: null, kubeVip: null },
  });
  for (const step of [['finish'], ['rollback', '--start=true']])
    assert.match((await n2.cli(['migrate', ...step])).stderr, /another Holdfast cluster/, step[0]);
});

test("after disconnect, another cluster's kubeconfig changes nothing", async () => {
  assert.match(await n2.must(argsOf('disconnect', otherApi)), /ServiceAccount was deleted/);
  await api.call('DELETE', speakers);
  await addOldSpeakers();
  const objects = (): Promise<unknown> =>
    Promise.all([speakers, account].map((path) => api.call('GET', path)));
  const former = await objects();
  for (const line of [`remove-speakers --yes ${briefly}`, 'disconnect --yes']) {
    const { stderr } = await n2.cli(argsOf(line));
    assert.match(stderr, /another Holdfast cluster.*nothing was changed/, line);
  }
  const { stdout } = await onTerminal(n2, 'connect', 'n');
  assert.match(stdout, /another Holdfast cluster.*nothing was changed/s);
  assert.deepEqual(await objects(), former);
});

test('only their own cluster removes the speakers, also at the second attempt', async () => {
  await n1.must(argsOf('disconnect --yes'));
  const remove = argsOf(`remove-speakers --yes ${briefly}`);
  for (const attempt of ['first', 'second']) {
    assert.match((await n2.cli(remove)).stderr, /another Holdfast cluster/, attempt);
    assert.match((await n1.cli(remove)).stderr, /not all workers are reset yet/, attempt);
  }
});

test('add-speakers does not interrupt a removal', async () => {
  await n1.must(argsOf('connect --class-only'));
  assert.match((await n1.cli(argsOf('add-speakers'))).stderr, /removal .* is unfinished/);
  await api.call('DELETE', speakers);
  await addSpeakers('');
});

test('with --yes, a new Holdfast cluster connects in place of the former one', async () => {
  const unasked = await n2.cli(argsOf('connect --class-only'));
  assert.match(unasked.stderr, /another Holdfast cluster.*nothing was changed.*--yes/s);
  const { code, stderr } = await n2.cli(argsOf('connect --class-only --yes'));
  assert.match(stderr, /^warning: .*another Holdfast cluster/);
  assert.equal(code, 0);
  assert.match((await n2.cli(argsOf(`add-speakers ${briefly}`))).stderr, /not all speakers/);

  assert.match((await n1.cli(argsOf(`add-speakers ${briefly}`))).stderr, /another Holdfast/);
  assert.match(await n1.must(argsOf('disconnect --yes')), /ServiceAccount remains/);
  assert.equal((await api.call<V1ServiceAccount>('GET', account)).metadata?.name, 'holdfast');
});
