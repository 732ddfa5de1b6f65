/** The plugin's choice of a pod, with a recording kubectl. The Helm test uses the real one. */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { hash } from 'node:crypto';
import { mkdtempDisposableSync, readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import type { Command } from 'commander';
import { parse } from 'yaml';
import { root } from '../../../packaging/bundle.ts';
import { describedProgram } from '../../../packaging/host-files.ts';
import { writePlugin } from '../../../packaging/release/plugin.ts';

/** Pods named `dead…` cannot be reached. A command prints its arguments and exits with 3. */
const kubectl = `#!/bin/sh
case "$*" in
  *'get pods --all-namespaces'*) [ -z "$RESTRICTED" ] || exit 1; printf '%s' "$PODS" ;;
  *'get pods'*) echo "$PODS" | grep "^$(echo "$*" | sed 's/.*--namespace=//; s/ .*//') " || : ;;
  *' dead'*) echo 'error dialing backend' >&2; exit 1 ;;
  *'sh -c :') ;;
  *support-bundle*) echo cut short ;;
  *) printf '[%s]' "$@"; exit 3 ;;
esac`;

const chart = [
  'holdfast-system a-speaker n4 speaker True <none>',
  'holdfast-system a-unready n1 voter False <none>',
  'holdfast-system a-stopping n5 voter True 2026-01-01T00:00:00Z',
  'holdfast-system dead n2 voter True <none>',
  'holdfast-system voter n3 voter True <none>',
  'a-tenant fake n3 voter True <none>',
];

function run(args: readonly string[], pods = chart, env: object = {}): string {
  using home = mkdtempDisposableSync(join(tmpdir(), 'holdfast-plugin-'));
  writeFileSync(join(home.path, 'kubectl'), kubectl, { mode: 0o755 });
  // Unless a row says otherwise, its pod has the host network and belongs to a DaemonSet.
  const rows = pods.map((row) => (row.split(' ').length > 6 ? row : `${row} true DaemonSet`));
  const { status, stdout, stderr } = spawnSync(join(root, 'bin/kubectl-holdfast'), args, {
    cwd: home.path,
    encoding: 'utf8',
    env: { PATH: `${home.path}:/usr/bin:/bin`, PODS: rows.join('\n'), ...env },
  });
  assert.deepEqual(readdirSync(home.path), ['kubectl']);
  return `${status} ${stdout}${stderr}`;
}

test('a command runs unchanged in a ready voter that answers, and its status is passed on', () => {
  assert.equal(
    run(['--context', 'my lab', 'service', 'check', '-n', 'shop', 'a *', '--kubeconfig=/a=b']),
    '3 [--context=my lab][--kubeconfig=/a=b][exec][--namespace=holdfast-system][voter]' +
      '[--container=holdfast][--][holdfast][service][check][a *][--namespace=shop]',
  );
  assert.match(run(['apply', '-f', '-']), /\[--stdin]\[--]\[holdfast]\[apply]\[-f]\[-]$/);
  assert.match(run(['doctor', '--node', 'n4']), /\[a-speaker].*\[doctor]$/);
  assert.match(run(['doctor']), /checking the node n3/);
  assert.match(run(['status'], chart.slice(1, 2)), /\[a-unready]/);
});

test('the release is found in any one namespace, and without cluster-wide permissions', () => {
  const [one, other] = ['lb voter n1 voter True <none>', 'other voter n1 voter True <none>'];
  assert.match(run(['status'], [one]), /^3 .*\[--namespace=lb]/);
  assert.match(run(['status'], [one, other]), /^1 .*found pods in lb, other; choose one/);
  assert.match(run(['status', '-n', 'other'], [one, other]), /=other].*\[status]$/);
  assert.match(run(['status'], chart, { RESTRICTED: '1' }), /^3 .*\[voter]/);
});

test('a pod that only has the label is never used', () => {
  const foreign = [
    'tenant a n1 voter True <none> <none> DaemonSet',
    'b b n1 voter True - true Job',
  ];
  assert.match(run(['status'], foreign), /^1 .*no Holdfast pod is running/);
  assert.match(run(['status'], [...foreign, 'lb voter n1 voter True <none>']), /--namespace=lb]/);
  assert.match(run(['status'], ['kube-system static n1 <none> True <none> true Node']), /^3 /);
});

test('with voters outside Kubernetes, a speaker is drained in its own pod', () => {
  const speakers = ['n4', 'n5'].map(
    (node) => `holdfast-system on-${node} ${node} speaker True <none>`,
  );
  assert.match(run(['member', 'drain', 'n5'], speakers), /\[on-n5].*\[drain]\[n5]$/);
  assert.match(run(['member', 'undrain', '-o', 'json', 'n5'], speakers), /\[on-n5]/);
  assert.match(run(['member', 'drain', 'n1'], speakers), /\[on-n4]/);
  assert.match(run(['member', 'drain', 'n4']), /\[voter]/);
});

test("the plugin's options are not taken from values, nor from a command after --", () => {
  const description = ['token', 'create', '--description', '-n', '--node', 'n4'];
  assert.match(run(description), /\[a-speaker].*\[create]\[--description]\[-n]$/);
  assert.match(run(['maintain', 'n3', '--', 'echo', '-n', 'x']), /\[--]\[echo]\[-n]\[x]$/);
});

test('every flag without a value may precede an option of the plugin', async () => {
  const flagsOf = ({ options, commands }: Command): string[] => [
    ...options.flatMap(({ long, required }) => (required || long === undefined ? [] : long)),
    ...commands.flatMap(flagsOf),
  ];
  const flags = [...new Set(flagsOf(await describedProgram()))];
  const printed = run(['status', ...flags.flatMap((flag) => [flag, '--node=n4'])]);
  assert.deepEqual(printed.match(/\[[^\]]*]\[--node=n4]/g), null, 'add it to takes_value');
});

test('errors name their cause, and leave no file', () => {
  assert.match(run(['status'], []), /^1 kubectl holdfast: no Holdfast pod is running;/);
  assert.match(run(['doctor', '--node=n9']), /^1 .*running on the node n9;/);
  assert.match(run(['doctor', '--node=n2']), /^1 .*: error dialing backend/);
  assert.match(run(['status', '--context']), /^2 .*--context needs a value/);
  assert.match(run(['reset', '--yes']), /^2 .*needs --node/);
  assert.match(run(['support-bundle', 'kubectl']), /^1 .*already exists/);
  assert.match(run(['support-bundle']), /^1 .*cannot save the support bundle of n3/s);
  assert.match(run([], []), /^0 Usage/);
});

test('the krew manifest describes the archive', async () => {
  using home = mkdtempDisposableSync(join(tmpdir(), 'holdfast-plugin-'));
  const files = { plugin: join(home.path, 'a.tar.gz'), krewManifest: join(home.path, 'a.yaml') };
  await writePlugin(files, 'https://example.com/v1/');
  const [{ uri, sha256, bin }] = parse(readFileSync(files.krewManifest, 'utf8')).spec.platforms;
  assert.deepEqual(
    [uri, sha256],
    ['https://example.com/v1/a.tar.gz', hash('sha256', readFileSync(files.plugin))],
  );
  spawnSync('tar', ['-xzf', files.plugin, '-C', home.path]);
  assert.match(`${spawnSync(join(home.path, bin), ['--help']).stdout}`, /^Usage: kubectl holdfast/);
});
