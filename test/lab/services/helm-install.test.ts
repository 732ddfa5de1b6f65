/**
 * The manual's installations as printed, with Helm 3, Helm 4 and kubectl. The API server has
 * `--apiserver-count=3`, as with Kubespray, so it serves a new CRD only after 5 s. The DaemonSet
 * controller is real. No container runs, so the test marks the pods as ready.
 */

import assert from 'node:assert/strict';
import { globSync, mkdirSync, mkdtempSync, readFileSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { after, afterEach, before, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type {
  V1CustomResourceDefinitionList,
  V1DaemonSet,
  V1PodList,
} from '@kubernetes/client-node';
import { root } from '../../../packaging/bundle.ts';
import { defined } from '../../../src/base/assert.ts';
import { binary, type Helm, helmVersions } from '../../kubernetes/binaries.ts';
import { patienceMs, untilEqual } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import { KubeApi } from '../harness/kube-api.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { inNamespace } from '../harness/namespace.ts';
import { releases } from '../harness/released-build.ts';
import { must } from '../harness/shell.ts';

const namespace = '/api/v1/namespaces/holdfast-system';
const helms = ['helm3', 'helm'] as const;
const installs = /^(helm (upgrade --)?install|holdfast manifest install) /m;
/** The other lines of a block need a running Holdfast, or change the workstation. */
const runsHere =
  /^(helm|holdfast manifest|kubectl (?!expose|holdfast|get|wait.*(Announced|Ready)))/;
const recoveryPage = 'docs/guides/backup-restore.md';
const pool = {
  apiVersion: 'holdfast.io/v1',
  kind: 'AddressPool',
  metadata: { name: 'own' },
  spec: { addresses: ['10.0.0.240'] },
};

let lab: Lab;
let api: KubeApi;
let kubelets: Promise<void>;
let isOver = false;
let deadNode: string | null = null;
/** Each has a `charts/holdfast`. The older chart's CRDs lack some of today's fields. */
const checkouts = { current: root, older: '' };

before(async () => {
  lab = await createLab({ hosts: 1 });
  api = await KubeApi.start(lab.host('n1'), 6443, ['--apiserver-count=3']);
  api.startControllers('daemonset');
  await addNode('node1', { 'node-role.kubernetes.io/control-plane': '' });
  await addNode('worker1');
  kubelets = markPodsReady();
  checkouts.older = join(lab.directory, 'older');
  mkdirSync(checkouts.older);
  const { commit } = defined(
    releases.find(({ version }) => version === '0.7.0'),
    'the release',
  );
  const unpack = 'git archive "$0" charts | tar -x -C "$1"';
  await must(['sh', '-c', unpack, commit, checkouts.older], { cwd: root });
});
after(async () => {
  isOver = true;
  try {
    await kubelets;
  } finally {
    await lab?.close();
  }
});

// No controller empties a deleted namespace here, so this does, and then lets the namespace go.
afterEach(async () => {
  deadNode = null;
  await shell(`kubectl -n holdfast-system delete --all --force --wait=false \
      daemonsets,controllerrevisions,pods,secrets,configmaps,serviceaccounts,roles,rolebindings
    kubectl delete clusterroles,clusterrolebindings -l app.kubernetes.io/name=holdfast
    kubectl delete crd --all --wait=false`);
  await untilEqual('the CRDs', async () => (await crds()).map(({ status }) => status), []);
  await api.call('DELETE', namespace);
  await api.call('PUT', `${namespace}/finalize`, { metadata: { name: 'holdfast-system' } });
});

async function addNode(name: string, labels: object = {}): Promise<void> {
  const metadata = { name, labels: { 'kubernetes.io/os': 'linux', ...labels } };
  await api.call('POST', '/api/v1/nodes', { metadata });
}

async function markPodsReady(): Promise<void> {
  const ready = { type: 'Ready', status: 'True', lastTransitionTime: new Date() };
  const status = { phase: 'Running', conditions: [ready] };
  for (; !isOver; await sleep(250)) {
    for (const pod of (await api.call<V1PodList>('GET', `${namespace}/pods`)).items) {
      // The DaemonSet controller names the pod's Node in its affinity.
      const isDead = deadNode !== null && JSON.stringify(pod.spec?.affinity).includes(deadNode);
      if (isDead || pod.status?.phase === 'Running') continue;
      const path = `${namespace}/pods/${pod.metadata?.name}/status`;
      await api.call('PATCH', path, { status }).catch((error: Error) => {
        if (!error.message.includes('NotFound')) throw error;
      });
    }
  }
}

/** Runs a script on a new workstation, which has a checkout and the files that the guides name. */
function shell(script: string, helm: Helm = 'helm', checkout = root): Promise<string> {
  const home = mkdtempSync(join(lab.directory, 'home-'));
  writeFileSync(join(home, 'holdfast.yaml'), JSON.stringify(pool));
  writeFileSync(join(home, 'join.env'), 'peers=10.0.0.11\n');
  const path = [`${root}/bin`, dirname(process.execPath), dirname(binary('kubectl')), '/usr/bin'];
  const env = ['env', '-i', `HOME=${home}`, `KUBECONFIG=${api.kubeconfig}`];
  const prelude = `cd; ln -s ${checkout}/charts .; helm() { ${binary(helm)} "$@"; }`;
  // `timeout` also ends the script's children, such as a kubectl that waits.
  const limit = ['timeout', `${patienceMs / 1_000}`];
  const argv = [...env, `PATH=${path.join(':')}`, ...limit, 'bash', '-eo', 'pipefail', '-c'];
  return must(inNamespace(lab.client.namespace, [...argv, `${prelude}\n${script}`]), {
    timeoutMs: 2 * patienceMs,
  });
}

function read(page: string): string {
  return readFileSync(join(root, page), 'utf8');
}

/** The page's shell blocks that match, each with only the lines that can run here. */
function printed(page: string, pattern: RegExp): readonly string[] {
  return [...read(page).matchAll(/```sh\n(.*?)```/gs)]
    .map(([, block = '']) => block.replaceAll(/\\\n +/g, '').replace('CHART', 'charts/holdfast'))
    .filter((block) => pattern.test(block))
    .map((block) => block.split('\n').filter((line) => runsHere.test(line)))
    .map((lines) => lines.join('\n'));
}

function firstPrinted(page: string, pattern: RegExp): string {
  return defined(printed(page, pattern)[0], `${pattern} in ${page}`);
}

function daemonSet(role: string): Promise<V1DaemonSet> {
  return api.call('GET', `/apis/apps/v1/namespaces/holdfast-system/daemonsets/holdfast-${role}`);
}

async function crds(): Promise<V1CustomResourceDefinitionList['items']> {
  const path = '/apis/apiextensions.k8s.io/v1/customresourcedefinitions';
  return (await api.call<V1CustomResourceDefinitionList>('GET', path)).items;
}

async function schemas(): Promise<unknown> {
  return (await crds()).map(({ spec }) => spec.versions);
}

async function assertHasPool(): Promise<void> {
  assert.match(await shell('kubectl get addresspools -o name'), /^addresspool\./);
}

/** Checks that an action fails with this error, and that the guide to Helm explains the error. */
async function assertExplained(action: Promise<unknown>, error: string): Promise<void> {
  await assert.rejects(action, ({ message }: Error) => message.includes(error));
  assert.ok(read('docs/guides/helm.md').includes(`\`${error}\``), `the guide lacks ${error}`);
}

const otherPages = globSync(['docs/**/*.md', 'charts/*/README.md'], { cwd: root }).sort();
for (const page of ['README.md', ...otherPages.filter((it) => it !== recoveryPage)]) {
  for (const [at, script] of printed(page, installs).entries()) {
    for (const helm of /^helm /m.test(script) ? helms : [undefined]) {
      const tool = helm === undefined ? 'kubectl' : `Helm ${helmVersions[helm]}`;
      test(`${page}: installation ${at + 1} works at the first attempt with ${tool}`, async () => {
        await shell(script, helm);
        await daemonSet('speaker');
        if (!script.includes('voters.enabled=false')) await assertHasPool();
      });
    }
  }
}

test("without --wait, the README's command fails as the guide says, and works again", async () => {
  const install = firstPrinted('README.md', installs);
  const refused = shell(install.replace(' --wait', ''));
  await assertExplained(refused, 'no matches for kind "AddressPool"');
  await shell(install);
  await assertHasPool();
});

test('with a dead Node, Helm 4 times out, and the guide completes the installation', async () => {
  deadNode = 'worker1';
  const install = shell(`${firstPrinted('README.md', installs)} --timeout 5s`);
  await assertExplained(install, 'context deadline exceeded');
  await assertHasPool();
  const completed = await shell(firstPrinted('docs/guides/helm.md', /^helm upgrade/m));
  assert.match(completed, /STATUS: deployed.*addresses from 10\.0\.0\.200-/s);
});

for (const helm of helms) {
  test(`starting over with an older chart keeps the CRDs, with Helm ${helmVersions[helm]}`, async () => {
    await installWith(helm, checkouts.current);
    await startOver(helm, checkouts.older);
  });
}

test('starting over with Helm 4 and a newer chart works, although Helm 3 owns the CRDs', async () => {
  await installWith('helm3', checkouts.older);
  const older = await schemas();
  await startOver('helm', checkouts.current);
  // No garbage collector runs here, so the older chart's pods have outlived their DaemonSets.
  await shell('kubectl -n holdfast-system delete pods --all --force');
  await shell(firstPrinted('docs/guides/upgrade.md', /^helm show crds/m));
  assert.notDeepEqual(await schemas(), older);
});

test('an upgrade of pods older than 0.15.0 is refused, and names the step between', async () => {
  await installWith('helm3', checkouts.older);
  const upgrade =
    'helm upgrade holdfast charts/holdfast -n holdfast-system --reset-then-reuse-values';
  const installed = await daemonSet('voter');
  assert.match(await shell(`! ${upgrade} 2>&1`, 'helm3'), /runs 0\.7\.0.* of 0\.15\.0 first/);
  assert.deepEqual((await daemonSet('voter')).spec, installed.spec);

  await shell(`${upgrade} --wait --set image.tag=0.14.0`, 'helm3', checkouts.older);
  assert.match(await shell(`! ${upgrade} 2>&1`, 'helm3'), /runs 0\.14\.0/);
  await shell(`${upgrade} --wait --set image.tag=0.15.0`, 'helm3', checkouts.older);
  assert.match(await shell(upgrade, 'helm3'), /STATUS: deployed/);
});

test('an installation over the CRDs of another version fails as the guide says', async () => {
  await installWith('helm3', checkouts.older);
  await shell('helm uninstall holdfast -n holdfast-system');
  const install = firstPrinted('README.md', installs);
  await assertExplained(shell(install), 'failed to install CRD');
  await shell(`${firstPrinted('docs/guides/upgrade.md', /^helm show crds/m).split('\n')[0]}
    ${install}`);
  await assertHasPool();
});

test('a pool can be applied as soon as `kubernetes connect --crds` has returned', async () => {
  await api.call('POST', '/api/v1/namespaces', { metadata: { name: 'holdfast-system' } });
  await Cluster.form(lab, { members: 1 });
  await lab.host('n1').must(['kubernetes', 'connect', '--crds', '--kubeconfig', api.kubeconfig]);
  await shell('kubectl apply -f holdfast.yaml');
  await assertHasPool();
});

async function installWith(helm: Helm, checkout: string): Promise<void> {
  const flags = '-n holdfast-system --create-namespace --wait --set addressRange=10.0.0.200';
  await shell(`helm install holdfast charts/holdfast ${flags}`, helm, checkout);
}

/** Follows the guide for a quorum that is lost for good, and checks that the CRDs are unchanged. */
async function startOver(helm: Helm, checkout: string): Promise<void> {
  for (const name of ['node2', 'node3']) await addNode(name);
  await api.call('POST', `${namespace}/configmaps`, { metadata: { name: 'holdfast-cluster' } });
  const installed = await schemas();
  await shell(firstPrinted(recoveryPage, installs), helm, checkout);
  assert.deepEqual(await schemas(), installed);
  assert.match(JSON.stringify(await daemonSet('voter')), /\/var\/lib\/holdfast-kubernetes-2/);
  await assertHasPool();
}
