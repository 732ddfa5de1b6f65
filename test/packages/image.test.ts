/** The container image, as skopeo and umoci read it. Both platforms run from their own files. */
import assert from 'node:assert/strict';
import { copyFile, mkdtempDisposable } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { buildOciImage } from '../../packaging/image/build.ts';
import { release } from '../../packaging/release.ts';
import { must } from '../lab/harness/shell.ts';

let temporary: Awaited<ReturnType<typeof mkdtempDisposable>>;
let archive: string;

function build(directory: string): Promise<string> {
  const target = join(temporary.path, directory);
  return buildOciImage({ architectures: ['x64', 'arm64'], target, quick: true });
}

before(async () => {
  temporary = await mkdtempDisposable(join(tmpdir(), 'holdfast-image-test-'));
  archive = await build('first');
});
after(() => temporary?.remove());

const useNativeModules = `
  const koffi = require('/usr/lib/holdfast/node_modules/koffi');
  const { ClassicLevel } = require('/usr/lib/holdfast/node_modules/classic-level');
  const store = new ClassicLevel('/tmp/store');
  store.put('pid', String(koffi.load(null).func('int getpid()')()))
    .then(() => store.get('pid'))
    .then((pid) => console.log(process.arch, Number(pid) === process.pid));`;

for (const [platform, architecture, emulator] of [
  ['amd64', 'x64', 'qemu-x86_64-static'],
  ['arm64', 'arm64', 'qemu-aarch64-static'],
] as const) {
  test(`the ${platform} image runs Holdfast, its native modules and a shell`, async () => {
    const layout = `${join(temporary.path, platform)}:image`;
    const root = join(temporary.path, `${platform}-root`);
    const copy = ['copy', `oci-archive:${archive}`, `oci:${layout}`];
    await must(['skopeo', '--override-arch', platform, ...copy]);
    await must(['umoci', 'raw', 'unpack', '--image', layout, root]);
    await copyFile(join('/usr/bin', emulator), join(root, emulator));
    const emulated = architecture === process.arch ? [] : [`/${emulator}`];
    const inImage = (...argv: readonly string[]): Promise<string> =>
      must(['unshare', '--net', `--root=${root}`, ...emulated, ...argv]);

    const node = '/usr/lib/holdfast/bin/node';
    const version = await inImage(node, '/usr/lib/holdfast/dist/main.js', 'version');
    assert.ok(version.startsWith(`holdfast ${release.version} `), version);
    assert.equal(await inImage(node, '-e', useNativeModules), `${architecture} true\n`);
    // qemu-user has no netfilter sockets, so only check that nft finds its libraries.
    const loader = { amd64: '/lib64/ld-linux-x86-64.so.2', arm64: '/lib/ld-linux-aarch64.so.1' };
    assert.match(
      await inImage(loader[platform], '--list', '/usr/sbin/nft'),
      /libnftables\S+ => \//,
    );
    if (emulated.length === 0) assert.match(await inImage('/usr/sbin/nft', '-v'), /v1\.1\.3 /);
    await inImage('/bin/sh', '-n', '/usr/bin/holdfast');
  });
}

test('two builds from the same Debian packages give the same bytes', async () => {
  await must(['cmp', archive, await build('second')]);
});
