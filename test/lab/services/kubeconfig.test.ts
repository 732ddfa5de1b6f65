/** The commands take their credentials from a kubeconfig as the real kubectl does. */
import assert from 'node:assert/strict';
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { after, before, test } from 'node:test';
import { binary } from '../../kubernetes/binaries.ts';
import { until } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import type { Host } from '../harness/host.ts';
import { KubeApi } from '../harness/kube-api.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { must, type Outcome } from '../harness/shell.ts';

const apiVersion = 'client.authentication.k8s.io/v1';
const exec = { apiVersion, command: './login', interactiveMode: 'IfAvailable' };
/** Like a real plugin, this answers in the API version that it is asked for. */
const answer = `echo "$KUBERNETES_EXEC_INFO" | head -n 1 >> runs
  sed "s/}$/,\\"status\\":{\\"token\\":\\"$(cat token)\\"}}/" runs | tail -n 1`;

let lab: Lab;
let n1: Host;
let admin: { readonly users: readonly [{ readonly user: { readonly token: string } }] };
let token: string;
let api: KubeApi;
/** The paths of an administrator's client certificate and of its key. */
let certificate: string;
let key: string;

before(async () => {
  lab = await createLab({ hosts: 1 });
  n1 = lab.host('n1');
  certificate = join(lab.directory, 'admin.crt');
  key = join(lab.directory, 'admin.key');
  const request = 'req -x509 -newkey ed25519 -nodes -subj /O=system:masters/CN=admin'.split(' ');
  await must(['openssl', ...request, '-keyout', key, '-out', certificate]);
  api = await KubeApi.start(n1, 6443, [`--client-ca-file=${certificate}`]);
  admin = JSON.parse(readFileSync(api.kubeconfig, 'utf8'));
  token = admin.users[0].user.token;
  await Cluster.form(lab, { members: 1 });
});
after(() => lab?.close());

/** Writes a kubeconfig with this user. Beside it are the files `token` and `login`, a plugin. */
function kubeconfigOf(user: object, script = answer): string {
  const directory = mkdtempSync(join(lab.directory, 'kubeconfig-'));
  const file = join(directory, 'config');
  writeFileSync(file, JSON.stringify({ ...admin, users: [{ name: 'admin', user }] }));
  writeFileSync(join(directory, 'token'), `${token}\n`, { mode: 0o600 });
  writeFileSync(join(directory, 'login'), `#!/bin/sh\ncd ${directory}\n${script}\n`, {
    mode: 0o700,
  });
  return file;
}

function kubectl(file: string): readonly string[] {
  const flags = [`--kubeconfig=${file}`, `--cache-dir=${dirname(file)}`];
  return [binary('kubectl'), ...flags, 'get', '--raw=/api/v1/services'];
}

function connect(file: string): readonly string[] {
  return [n1.program, 'kubernetes', 'connect', '--kubeconfig', file, '--data-dir', n1.dataDir];
}

async function assertBothWork(file: string): Promise<void> {
  for (const argv of [kubectl(file), connect(file)]) {
    const { code, stderr } = await n1.exec(argv);
    assert.equal(code, 0, `${argv[0]}: ${stderr}`);
  }
}

/** Returns how Holdfast fails. */
async function assertBothFail(file: string): Promise<Outcome> {
  assert.notEqual((await n1.exec(kubectl(file))).code, 0);
  const outcome = await n1.exec(connect(file));
  assert.equal(outcome.code, 1);
  assert.ok(!outcome.stderr.includes(token));
  return outcome;
}

test('a tokenFile is relative to the kubeconfig, and takes precedence over a token', async () => {
  await assertBothWork(kubeconfigOf({ tokenFile: 'token' }));
  await assertBothWork(kubeconfigOf({ tokenFile: 'token', token: 'expired' }));
});

test('a missing tokenFile is named, unless there is a token too', async () => {
  const { stderr } = await assertBothFail(kubeconfigOf({ tokenFile: 'absent' }));
  assert.match(stderr, /tokenFile.*absent/);
  await assertBothWork(kubeconfigOf({ tokenFile: 'absent', token }));
});

test("a plugin's prompt is shown while the plugin waits for the login", async () => {
  const prompt = 'echo "enter the code ABCD" >&2; until [ -e done ]; do sleep 0.1; done';
  // An absolute path and a fixed answer, so that only the prompt is tested here.
  const fixed = JSON.stringify({ apiVersion, kind: 'ExecCredential', status: { token } });
  const plugin = join(dirname(kubeconfigOf({}, `${prompt}\necho '${fixed}'`)), 'login');
  const file = kubeconfigOf({ exec: { ...exec, command: plugin } });
  const command = n1.spawn(connect(file), { log: 'connect' });
  try {
    await until(() => command.log().includes('enter the code ABCD'), { what: 'the prompt' });
  } finally {
    writeFileSync(join(dirname(plugin), 'done'), '');
  }
  assert.equal((await command.ended).code, 0, command.log());
});

test('a plugin runs once for a command, and is told what kubectl tells it', async () => {
  const file = kubeconfigOf({ exec: { ...exec, provideClusterInfo: true } });
  await assertBothWork(file);
  const runs = readFileSync(join(dirname(file), 'runs'), 'utf8')
    .trim()
    .split('\n');
  assert.equal(runs.length, 2);
  const [ofKubectl, ofHoldfast] = runs.map((line) => JSON.parse(line));
  assert.deepEqual(ofHoldfast, ofKubectl);
});

test('a plugin can ask a question on a terminal', async () => {
  const question = '[ -t 2 ] && read -r code && [ "$code" = 1234 ] || exit 1';
  const file = kubeconfigOf({ exec }, `${question}\n${answer}`);
  for (const argv of [kubectl(file), connect(file)]) {
    const script = ['script', '-qec', argv.join(' '), '/dev/null'];
    const { code, stdout } = await n1.exec(script, { input: '1234\n' });
    assert.equal(code, 0, stdout);
  }
});

test('a command does not wait for a browser that its plugin has started', async () => {
  // The browser keeps the plugin's stderr open. It closes once the command has ended.
  const browser = '(until [ -e done ] || [ ! -e token ]; do sleep 0.1; done) >/dev/null &';
  const file = kubeconfigOf({ exec }, `${browser}\n${answer}`);
  const done = join(dirname(file), 'done');
  try {
    const script = `${connect(file).join(' ')} && touch ${done}`;
    const command = n1.spawn(['sh', '-c', script], { log: 'browser' });
    await until(() => existsSync(done), { what: 'the command to end', saw: () => command.log() });
  } finally {
    writeFileSync(done, '');
  }
});

test('a script can use the cached login of a plugin that is always interactive', async () => {
  const file = kubeconfigOf({ exec: { ...exec, interactiveMode: 'Always' } });
  const { code, stderr } = await n1.exec(connect(file));
  assert.equal(code, 0, stderr);
});

test('a plugin runs again once its token has expired', async () => {
  const status = { token, expirationTimestamp: '2020-01-01T00:00:00Z' };
  const file = kubeconfigOf({ exec }, `echo >> runs; echo '${JSON.stringify({ status })}'`);
  const { code, stderr } = await n1.exec(connect(file));
  assert.equal(code, 0, stderr);
  assert.ok(readFileSync(join(dirname(file), 'runs')).length > 1);
});

test('a plugin can return a client certificate', async () => {
  const [clientCertificateData, clientKeyData] = [certificate, key].map((path) =>
    readFileSync(path, 'utf8'),
  );
  const status = { clientCertificateData, clientKeyData };
  const reply = JSON.stringify({ apiVersion, kind: 'ExecCredential', status });
  await assertBothWork(kubeconfigOf({ exec }, `printf %s '${reply}'`));
});

test('a plugin does not run if the user also has a client certificate', async () => {
  const user = { exec, 'client-certificate': certificate, 'client-key': key };
  await assertBothWork(kubeconfigOf(user, 'exit 1'));
});

test('`connect --crds` succeeds for a user who may create CRDs but not read them', async () => {
  const metadata = { name: 'installer' };
  const apiGroup = 'rbac.authorization.k8s.io';
  const rules = [
    { apiGroups: ['', apiGroup], resources: ['*'], verbs: ['*'] },
    { apiGroups: ['apiextensions.k8s.io'], resources: ['*'], verbs: ['create', 'patch'] },
  ];
  await api.call('POST', `/apis/${apiGroup}/v1/clusterroles`, { metadata, rules });
  await api.call('POST', `/apis/${apiGroup}/v1/clusterrolebindings`, {
    metadata,
    roleRef: { apiGroup, kind: 'ClusterRole', ...metadata },
    subjects: [{ apiGroup, kind: 'User', ...metadata }],
  });
  const file = kubeconfigOf({ token, as: metadata.name });
  const { code, stderr } = await n1.exec([...connect(file), '--crds']);
  assert.equal(code, 0, stderr);
  assert.match(stderr, /warning: .*CRDs.*forbidden/);
});

test('a plugin does not run if the user also has a token', async () => {
  const file = kubeconfigOf({ exec, token });
  await assertBothWork(file);
  assert.ok(!existsSync(join(dirname(file), 'runs')));
});

test('an error names the plugin, and does not quote its output', async (t) => {
  const missing = kubeconfigOf({ exec: { ...exec, installHint: 'get it from the admins' } });
  rmSync(join(dirname(missing), 'login'));
  for (const [file, cause] of [
    [kubeconfigOf({ exec }, 'echo "login expired" >&2; exit 3'), /^login expired\n.*status 3/],
    [kubeconfigOf({ exec }, 'cat token'), /printed no credentials/],
    [kubeconfigOf({ exec: { ...exec, interactiveMode: 'Always' } }, 'exit 1'), /needs a terminal/],
    [missing, /ENOENT.*get it from the admins/s],
  ] as const) {
    const { stderr } = await assertBothFail(file);
    t.diagnostic(stderr);
    assert.match(stderr, /credential plugin .*login/);
    assert.match(stderr, cause);
  }
});
