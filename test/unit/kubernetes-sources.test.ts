/** How the Kubernetes lab gets its binaries without micromamba. The release server is a mock. */
import assert from 'node:assert/strict';
import { createHash } from 'node:crypto';
import { once } from 'node:events';
import { mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { helmVersions, kubernetesVersion } from '../kubernetes/binaries.ts';
import { fromPath, fromRelease, goArchitecture, helmFromRelease } from '../kubernetes/sources.ts';
import { must } from '../lab/harness/shell.ts';

const script = (version: string): string => `#!/bin/sh\necho Kubernetes ${version}\n`;
const kubelet = script(kubernetesVersion);
const checksum = createHash('sha256').update(kubelet).digest('hex');

function scratch(t: TestContext): string {
  const directory = mkdtempSync(join(tmpdir(), 'holdfast-sources-'));
  t.after(() => rmSync(directory, { recursive: true }));
  return directory;
}

async function mirror(
  t: TestContext,
  files: Readonly<Record<string, string | Buffer>>,
): Promise<string> {
  const server = createServer(({ url = '' }, response) => {
    const body = files[url.replace(`/${kubernetesVersion}/bin/linux/${goArchitecture}/`, '')];
    response.writeHead(body === undefined ? 404 : 200, { connection: 'close' }).end(body);
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  t.after(() => server.close());
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
}

test('a release binary with the right checksum is stored as an executable', async (t) => {
  const directory = scratch(t);
  const url = await mirror(t, { kubelet, 'kubelet.sha256': checksum });
  assert.equal(await fromRelease('kubelet', directory, url), await fromPath('kubelet', directory));
});

test('a truncated or missing release binary is an error and leaves no file', async (t) => {
  const directory = scratch(t);
  const url = await mirror(t, { kubelet: kubelet.slice(0, -2), 'kubelet.sha256': checksum });
  await assert.rejects(fromRelease('kubelet', directory, url), /does not match its checksum/);
  await assert.rejects(fromRelease('kubeadm', directory, url), /HTTP 404.*on PATH/);
  assert.deepEqual(readdirSync(directory), []);
});

test('Helm is unpacked from its release archive', async (t) => {
  const [cwd, platform] = [scratch(t), `linux-${goArchitecture}`];
  mkdirSync(join(cwd, platform));
  writeFileSync(join(cwd, platform, 'helm'), script(helmVersions.helm3), { mode: 0o755 });
  await must(['tar', '-czf', 'archive', platform], { cwd });
  const archive = readFileSync(join(cwd, 'archive'));
  const name = `/helm-${helmVersions.helm3}-${platform}.tar.gz`;
  const sum = `${createHash('sha256').update(archive).digest('hex')}  ${name}`;
  const url = await mirror(t, { [name]: archive, [`${name}.sha256sum`]: sum });
  const path = await helmFromRelease('helm3', scratch(t), url);
  assert.equal(await fromPath('helm3', dirname(path)), path);
  assert.equal(await fromPath('helm', dirname(path)), null);
});

test('only the pinned Kubernetes version is taken from PATH', async (t) => {
  const [other, pinned] = [scratch(t), scratch(t)];
  writeFileSync(join(other, 'kubelet'), script(`${kubernetesVersion}0`), { mode: 0o755 });
  writeFileSync(join(pinned, 'kubelet'), kubelet, { mode: 0o755 });
  assert.equal(await fromPath('kubelet', other), null);
  assert.equal(await fromPath('kubelet', `${other}:${pinned}`), join(pinned, 'kubelet'));
});
