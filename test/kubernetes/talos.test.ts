/** Runs the script of docs/recipes/talos.md with the real talosctl. No Talos node is involved. */
import assert from 'node:assert/strict';
import { existsSync, mkdtempDisposableSync, readFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { test } from 'node:test';
import { parseAllDocuments } from 'yaml';
import { root } from '../../packaging/bundle.ts';
import { must } from '../lab/harness/shell.ts';
import { which } from './sources.ts';

const TALOS_VERSION = '1.12.6';
const INSTALL_TIMEOUT_MS = 600_000;
const { PATH: searchPath = '' } = process.env;

/** The directory with talosctl: one on PATH, or else a copy from conda-forge. */
async function talosctlDirectory(): Promise<string> {
  const [installed] = which('talosctl', searchPath);
  if (installed !== undefined) return dirname(installed);
  const prefix = join(root, `.cache/talosctl-${TALOS_VERSION}`);
  if (!existsSync(join(prefix, 'bin/talosctl'))) {
    assert.ok(which('micromamba', searchPath)[0], 'install micromamba, or put talosctl on PATH');
    const create = ['create', '-qy', '-p', prefix, '-c', 'conda-forge'];
    await must(['micromamba', ...create, `talosctl=${TALOS_VERSION}`], {
      timeoutMs: INSTALL_TIMEOUT_MS,
    });
  }
  return join(prefix, 'bin');
}

test('the recipe gives a valid control-plane configuration with the static pod', async () => {
  const page = readFileSync(join(root, 'docs/recipes/talos.md'), 'utf8');
  const [, script = ''] = /## Control-plane VIP[\s\S]*?```sh\n([\s\S]*?)```/.exec(page) ?? [];
  using directory = mkdtempDisposableSync(join(tmpdir(), 'holdfast-talos-'));
  const PATH = [join(root, 'bin'), await talosctlDirectory(), searchPath].join(':');
  const options = { cwd: directory.path, env: { PATH, HOME: directory.path } };
  const printed = await must(['unshare', '--net', 'sh', '-ec', script], options);
  assert.match(printed, /controlplane.yaml is valid for metal mode/);

  const read = (name: string): string => readFileSync(join(directory.path, name), 'utf8');
  const { machine } = parseAllDocuments(read('controlplane.yaml'))[0]?.toJS() ?? {};
  const [[pod], [secret]] = [machine.pods, machine.files];
  const hostPaths = pod.spec.volumes.flatMap(
    ({ hostPath }: { hostPath?: object }) => hostPath ?? [],
  );
  assert.match(secret.content, /^[0-9a-f]{64}$/);
  assert.equal(secret.permissions, 0o600);
  assert.deepEqual(
    new Set(hostPaths.map(({ path }: { path: string }) => path)),
    new Set([secret.path, '/var/lib/holdfast', '/proc/sys/net', '/dev/net', '/sys/fs/bpf']),
  );
  assert.ok(!read('worker.yaml').includes(secret.content));
});
