/** What is in the packages, as rpm, groff, the shells and an emulator see it. */
import assert from 'node:assert/strict';
import { createHash } from 'node:crypto';
import { readdirSync, readFileSync } from 'node:fs';
import { mkdtempDisposable } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { root } from '../../packaging/bundle.ts';
import { tarball } from '../../packaging/packages/formats.ts';
import { pack } from '../../packaging/packages/pack.ts';
import { release } from '../../packaging/release.ts';
import { must, run } from '../lab/harness/shell.ts';
import { makePackages, packages } from './debian.ts';

let temporary: Awaited<ReturnType<typeof mkdtempDisposable>>;
/** The .deb, unpacked. */
let tree: string;

before(async () => {
  temporary = await mkdtempDisposable(join(tmpdir(), 'holdfast-contents-'));
  tree = join(temporary.path, 'tree');
  await must(['dpkg-deb', '-x', packaged('.deb'), tree]);
});
after(() => temporary?.remove());

function packaged(ending: string): string {
  const name = readdirSync(packages).find((each) => each.endsWith(ending));
  assert.ok(name !== undefined, `no ${ending} in ${packages}: run make test-packages`);
  return join(packages, name);
}

function sums(folder: string): ReadonlyMap<string, string> {
  const files = readdirSync(folder, { withFileTypes: true }).filter((file) => file.isFile());
  return new Map(
    files.map(({ name }) => [
      name,
      createHash('sha256')
        .update(readFileSync(join(folder, name)))
        .digest('hex'),
    ]),
  );
}

test('two builds give the same bytes', async () => {
  const again = join(temporary.path, 'again');
  await makePackages(again);
  assert.deepEqual(sums(again), sums(packages));
});

test('rpm accepts the package, which starts nothing by itself', async () => {
  const rpm = packaged('.rpm');
  assert.match(await must(['rpm', '-K', '--nosignature', rpm]), /digests OK/);
  const format = '%{NAME} %{VERSION} %{ARCH} %{LICENSE}';
  const arch = process.arch === 'arm64' ? 'aarch64' : 'x86_64';
  const told = await must(['rpm', '-qp', '--qf', format, rpm]);
  assert.equal(told, `holdfast ${release.version} ${arch} Apache-2.0`);

  const scripts = await must(['rpm', '-qp', '--scripts', rpm]);
  assert.doesNotMatch(scripts, /systemctl (?:start|enable)/);
  assert.match(scripts, /^postinstall[^\n]*\n\/usr\/lib\/holdfast\/package\/install --restart$/m);
  assert.match(scripts, /^preinstall.*to 0\.15\.0 first/ms);
  const files = await must(['rpm', '-qlvp', rpm]);
  for (const line of files.trim().split('\n')) {
    assert.match(line, /^(?:l|[d-].{4}-..-.)\S* +\d+ root +root /, 'only root may write it');
  }
  const examples = ['cluster.yaml', 'alerts.yaml', 'dashboard.json'];
  for (const path of [
    '/usr/bin/holdfast',
    '/usr/bin/kubectl-holdfast',
    '/usr/lib/systemd/system/holdfast.service',
    '/usr/lib/systemd/system/holdfast-local.service',
    '/usr/share/doc/holdfast/NOTICE',
    '/usr/share/doc/holdfast/docs/recipes/k3s.md',
    '/usr/share/doc/holdfast/cluster.schema.json',
    '/usr/share/doc/holdfast/agent.schema.json',
    ...examples.map((name) => `/usr/share/doc/holdfast/examples/${name}`),
  ]) {
    assert.ok(files.includes(` ${path}`), path);
  }
});

test('the man page renders cleanly with groff, and names every command', async () => {
  const page = join(temporary.path, 'holdfast.8');
  await must([
    'sh',
    '-c',
    `gzip -dc "$0" > "$1"`,
    `${tree}/usr/share/man/man8/holdfast.8.gz`,
    page,
  ]);
  const plain = ['-P-c', '-P-b', '-P-u'];
  const { stdout, stderr } = await run(['groff', '-man', '-Tascii', '-ww', ...plain, page]);
  assert.equal(stderr, '');
  const { stdout: help } = await run([join(root, 'bin/holdfast'), 'help']);
  const commands = [...help.matchAll(/^ {2}([a-z]+) /gm)].map(([, name = '']) => name);
  assert.ok(commands.length > 15);

  for (const name of commands.filter((each) => each !== 'help')) {
    assert.match(stdout, new RegExp(`^ {3}${name}\\b`, 'm'));
  }
});

test('fish and zsh complete commands, options, and their values', async () => {
  const fish = `${tree}/usr/share/fish/vendor_completions.d/holdfast.fish`;
  const ask = (words: string) => must(['fish', '-c', `source ${fish}; complete -C '${words}'`]);
  assert.match(await ask('holdfast member can'), /^can-stop\t/);
  assert.match(await ask('holdfast status --output j'), /^json/);

  const zsh = `${tree}/usr/share/zsh/vendor-completions/_holdfast`;
  // What zsh's own helpers are given is what they would offer.
  const script = `
    compdef() { : }
    source ${zsh}
    _describe() { print -l -- "\${(P@)@[-1]}" }
    compadd() { shift; print -l -- "$@" }
    words=(holdfast member '') CURRENT=3; _holdfast
    words=(holdfast status --output '') CURRENT=4; _holdfast`;
  const offered = await must(['zsh', '-f', '-c', script]);
  assert.match(offered, /^can-stop:/m);
  assert.match(offered, /^json$/m);
});

test('the program for arm64 runs, and loads its native parts', async () => {
  const target = join(temporary.path, 'arm64');
  await pack({ architecture: 'arm64', formats: [tarball], target, quick: true });
  await must(['sh', '-c', 'tar -xzf "$0"/*.tar.gz -C "$0" --strip-components=1', target]);
  const emulated = [
    'qemu-aarch64-static',
    '-L',
    '/usr/aarch64-linux-gnu',
    join(target, 'bin/node'),
  ];

  const version = await must([...emulated, join(target, 'dist/main.js'), 'version']);
  assert.match(version, new RegExp(`^holdfast ${release.version} `));
  const script = `
    const koffi = require('koffi');
    const { ClassicLevel } = require('classic-level');
    const store = new ClassicLevel('store');
    store.put('pid', String(koffi.load(null).func('int getpid()')()))
      .then(() => store.get('pid'))
      .then((pid) => console.log(process.arch, Number(pid) === process.pid));`;
  const said = await must([...emulated, '-e', script], { cwd: target });
  assert.equal(said.trim(), 'arm64 true');
});
