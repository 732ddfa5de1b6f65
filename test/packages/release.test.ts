/** A release is built, signed, verified as a user would, and pushed to a real registry. */
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempDisposableSync, readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { SourceMap } from 'node:module';
import { type AddressInfo, createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { deb } from '../../packaging/packages/formats.ts';
import { attach } from '../../packaging/release/attach.ts';
import {
  buildRelease,
  checkOptions,
  type ReleaseFiles,
  type ReleaseOptions,
} from '../../packaging/release/build.ts';
import { publish } from '../../packaging/release/publish.ts';
import type { Bom } from '../../packaging/release/sbom.ts';
import { release } from '../../packaging/release.ts';
import { defaultImage } from '../../src/cli/manifest/image.ts';
import { binary, debianLayer } from '../kubernetes/binaries.ts';
import { until } from '../lab/harness/clock.ts';
import { must } from '../lab/harness/shell.ts';
import { GitHost } from './git-host.ts';

const home = mkdtempDisposableSync(join(tmpdir(), 'holdfast-release-'));
const target = join(home.path, 'release');
const maintainer = 'Release Test <release@holdfast.invalid>';
const passphrase = 'test passphrase';
/** The user `test` with the password `test`. */
const htpasswd = 'test:$2b$04$hxdy4l3EPFmB3/LLmWSrAeQGJ4GzYbLw1GHA9egMhzkqcaq76fSJ6';
const helm = binary('helm');

let registry: string;
let options: ReleaseOptions;
let files: ReleaseFiles;

function gpg(...args: readonly string[]): Promise<string> {
  const unattended = ['--batch', '--pinentry-mode=loopback', '--passphrase', passphrase];
  return must(['gpg', '--homedir', home.path, ...unattended, ...args], { cwd: home.path });
}

function write(name: string, contents: string): string {
  writeFileSync(join(home.path, name), contents);
  return join(home.path, name);
}

async function freePort(): Promise<number> {
  await using server = createServer().listen(0, '127.0.0.1');
  await once(server, 'listening');
  return (server.address() as AddressInfo).port;
}

/** With TLS and a password. Programs that start later trust its certificate. */
async function startRegistry(): Promise<Disposable> {
  const tls = { certificate: join(home.path, 'tls.crt'), key: join(home.path, 'tls.key') };
  const request = 'openssl req -x509 -nodes -subj /CN=test -addext subjectAltName=IP:127.0.0.1';
  await must([...request.split(' '), '-keyout', tls.key, '-out', tls.certificate]);
  process.env.SSL_CERT_FILE = tls.certificate;
  const config = JSON.stringify({
    version: '0.1',
    storage: { filesystem: { rootdirectory: join(home.path, 'registry') } },
    auth: { htpasswd: { realm: 'test', path: write('htpasswd', htpasswd) } },
    http: { addr: registry, tls },
  });
  return spawn('docker-registry', ['serve', write('registry.yml', config)], { stdio: 'ignore' });
}

before(async () => {
  process.env.MAINTAINER = maintainer;
  await gpg('--quick-generate-key', maintainer, 'ed25519');
  const key = { armored: await gpg('--armor', '--export-secret-keys'), passphrase };
  registry = `127.0.0.1:${await freePort()}`;
  const image = `${registry}/holdfast`;
  options = { target, image, architectures: ['x64'], formats: [deb], quick: true, key };
  files = await buildRelease(options);
});
after(async () => {
  await must(['gpgconf', '--homedir', home.path, '--kill', 'gpg-agent']);
  home.remove();
});

test('the signed checksums cover every file', async () => {
  await gpg('--verify', 'release/SHA256SUMS.asc', 'release/SHA256SUMS');
  const checked = await must(['sha256sum', '--check', 'SHA256SUMS'], { cwd: target });
  const others = readdirSync(target).filter((name) => !name.startsWith('SHA256SUMS'));
  assert.equal(others.length, 7);
  assert.equal(checked, others.map((name) => `${name}: OK\n`).join(''));
});

test('the package names the configured maintainer', async () => {
  const path = join(target, `holdfast_${release.version}_amd64.deb`);
  assert.equal(await must(['dpkg-deb', '--field', path, 'Maintainer']), `${maintainer}\n`);
});

test("the package's commands default to the published image", async () => {
  const unpacked = join(home.path, 'deb');
  await must(['dpkg-deb', '-x', join(target, `holdfast_${release.version}_amd64.deb`), unpacked]);
  const holdfast = join(unpacked, 'usr/lib/holdfast/package/bin/holdfast');
  for (const line of ['install', 'pod --vip 10.0.0.100 --secret-file /secret']) {
    const printed = await must([holdfast, 'manifest', ...line.split(' ')]);
    const images = new Set(printed.match(/(?<=\simage: "?)[^"\s]+/g));
    assert.deepEqual(images, new Set([`${options.image}:${release.version}`]), line);
  }
});

test('the source maps lead from the packaged program to its sources', async () => {
  const unpacked = join(home.path, 'mapped');
  await must(['dpkg-deb', '-x', join(target, `holdfast_${release.version}_amd64.deb`), unpacked]);
  await must(['tar', '-xf', files.sourceMaps, '-C', unpacked]);
  const cwd = join(unpacked, 'usr/lib/holdfast/package/dist');
  assert.ok(!readdirSync(cwd).some((name) => name.endsWith('.map')));

  const sought = 'function parseMac(';
  const found = await must(['grep', '-rnF', sought], { cwd });
  const [, chunk, line, text = ''] = /^(.+?):(\d+):(.*)/.exec(found) ?? assert.fail(found);
  const map = JSON.parse(readFileSync(join(unpacked, `source-maps/${chunk}.map`), 'utf8'));
  const origin = new SourceMap(map).findOrigin(Number(line), text.indexOf(sought) + 1);
  assert.ok('fileName' in origin);
  const source = readFileSync(new URL(`../../dist/${origin.fileName}`, import.meta.url), 'utf8');
  assert.ok(source.split('\n')[origin.lineNumber - 1]?.includes(sought), origin.fileName);
});

test('every file is attached to the release on the Git host, also by a second run', async () => {
  await using host = await GitHost.start(home.path);
  const { repository, token } = host;
  const request = { directory: target, repository, token, references: [options.image] };
  await assert.rejects(attach({ ...request, token: 'wrong' }), /401/);
  for (const run of ['first', 'second']) {
    await attach(request);
    assert.partialDeepStrictEqual(host.release, { tag_name: `v${release.version}`, draft: false });
    for (const name of readdirSync(target)) {
      assert.ok(host.assets.get(name)?.equals(readFileSync(join(target, name))), `${run}: ${name}`);
    }
    host.assets.set('SHA256SUMS', Buffer.from('outdated'));
  }
});

test("the SBOM lists every bundled package, Node.js and the image's packages", () => {
  const { components } = JSON.parse(readFileSync(files.sbom, 'utf8')) as Bom;
  const listed = components.map(({ name, version }) => `${name} ${version}`);
  const licenses = readFileSync(new URL('../../dist/LICENCES', import.meta.url), 'utf8');
  const bundled = licenses.match(/(?<=^=== )\S+ \S+/gm) ?? assert.fail('nothing is bundled');
  const expected = [...bundled, `node ${process.versions.node}`];
  assert.deepEqual(new Set(expected).difference(new Set(listed)), new Set());
  assert.ok(components.some(({ purl }) => /^pkg:deb\/debian\/nftables@\d.*amd64/.test(purl)));
});

test('containerd imports the archive under the default name, as k3s, RKE2 and k0s ask', async () => {
  const directory = join(home.path, 'containerd');
  const socket = join(directory, 'socket');
  const config = `version = 2
root = "${directory}/root"
state = "${directory}/state"
disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]
grpc.address = "${socket}"`;
  const program = (name: string): string => join(debianLayer, 'usr/bin', name);
  const daemon = [program('containerd'), '--config', write('containerd.toml', config)];
  using _containerd = spawn('unshare', ['--net', '--mount', ...daemon], { stdio: 'ignore' });
  const ctr = (...args: readonly string[]): Promise<string> =>
    must([program('ctr'), '--address', socket, '--namespace', 'k8s.io', ...args]);
  await until(() => ctr('version'), { what: 'containerd' });

  // k3s and RKE2 import all platforms, and k0s only the node's. None of them unpacks.
  for (const platforms of [['--all-platforms'], []]) {
    await ctr('images', 'import', '--no-unpack', ...platforms, files.image);
    assert.equal(await ctr('images', 'list', '--quiet'), `${defaultImage}\n`);
    assert.match(await ctr('images', 'check'), /\scomplete \(3\/3\)/);
    await ctr('images', 'remove', '--sync', defaultImage);
  }
});

test('wrong settings are refused with their name', async () => {
  checkOptions(options);
  assert.throws(() => checkOptions({ ...options, image: `${options.image}:1` }), /IMAGE must/);
  const key = { armored: options.key?.armored ?? '', passphrase: 'wrong' };
  assert.throws(() => checkOptions({ ...options, key }), /SIGNING_PASSPHRASE/);
  const charts = `oci://${registry}/`;
  await assert.rejects(publish({ directory: target, charts, auth: '', helm }), /overwrite/);
});

test('the published chart points to the published image', async () => {
  using _registry = await startRegistry();
  await until(() => must(['curl', '-sk', `https://${registry}/v2/`]), { what: 'the registry' });
  const auth = JSON.stringify({ auths: { [registry]: { auth: btoa('test:test') } } });
  const charts = `oci://${registry}/charts`;
  await publish({ directory: target, charts, auth, helm });

  const login = write('auth.json', auth);
  const rendered = await must([helm, 'template', `${charts}/holdfast`, '--registry-config', login]);
  const image = `${options.image}:${release.version}`;
  assert.deepEqual(new Set(rendered.match(/(?<=\simage: "?)[^"\s]+/g)), new Set([image]));
  assert.equal(
    await must(['skopeo', 'inspect', '--raw', '--authfile', login, `docker://${image}`]),
    await must(['skopeo', 'inspect', '--raw', `oci-archive:${files.image}`]),
  );
});
