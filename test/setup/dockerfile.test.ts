/** The Dockerfile, built by rootless Buildah. Debian's Node.js stands in for the base image. */
import assert from 'node:assert/strict';
import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { root } from '../../packaging/bundle.ts';
import { config, imageFile } from '../../packaging/image/build.ts';
import { supervisor } from '../../src/cli/manifest/image.ts';
import { until } from '../lab/harness/clock.ts';
import { createLab } from '../lab/harness/lab.ts';
import { must } from '../lab/harness/shell.ts';
import { freshDebian } from './debian.ts';

/** The first test leaves the image's files here for the second. */
const image = join(root, '.cache/dockerfile-image');
const buildah = 'buildah --storage-driver overlay';
const standIn = '--pull=never --build-arg BASE=localhost/base';
const build = `${buildah} build --layers --isolation chroot ${standIn}`;

test('an unprivileged user builds each target', async (t) => {
  rmSync(image, { recursive: true, force: true });
  const { asRoot, asUser, clone } = await freshDebian(t);
  // Like the real base image, the stand-in has no make, git or package lists.
  const absent = ['home', 'srv', 'usr/bin/make', 'usr/bin/git', 'var/lib/apt/lists/*_*'];
  const excludes = absent.map((path) => `--exclude='./${path}'`).join(' ');
  await asRoot(`tar -C / --one-file-system ${excludes} -cf /srv/base.tar .
    apt-get update -qq
    export DEBIAN_FRONTEND=noninteractive
    apt-get install -qq --no-install-recommends buildah uidmap netavark`);
  await asUser(`${buildah} from --name base scratch; ${buildah} add base /srv/base.tar /
    ${buildah} config --env NODE_EXTRA_CA_CERTS --env npm_config_registry base
    ${buildah} commit --rm base localhost/base`);

  await asUser(`${build} -t holdfast -o ../image .`);
  await must(['cp', '-a', '--no-preserve=ownership', join(clone, '../image'), image]);
  const inspected = await asUser(`${buildah} inspect --type image holdfast 2>/dev/null`);
  const { Labels, ...expected } = config;
  assert.partialDeepStrictEqual(JSON.parse(inspected).OCIv1.config, expected);

  await t.test('the image has the same files as the archive', async () => {
    await asUser(`${build} --target archive -o images .
      ${buildah} from --name archive oci-archive:images/${imageFile}
      ${buildah} unshare --mount files=archive sh -c 'diff -r --no-dereference "$files" ../image'`);
  });

  await t.test('the packages match their checksums', async () => {
    await asUser(`${build} --target packages -o packages .`);
    const checked = await asUser('cd packages && sha256sum --check SHA256SUMS');
    assert.equal(checked.match(/: OK$/gm)?.length, 6);
  });
});

/** What a container runtime mounts. They end with its mount namespace. */
const contain = `cd "$0"
for path in proc sys dev; do mount -o X-mount.mkdir --rbind /$path $path; done
for path in run etc/holdfast var/lib/holdfast; do mount -o X-mount.mkdir -t tmpfs tmpfs $path; done
exec env -i ${config.Env.join(' ')} chroot . sh -c "$1"`;

test('the image runs an agent, which holds its VIP', async () => {
  await using lab = await createLab({ hosts: 1 });
  const start = `holdfast init --name n1 --vip ${lab.vip} && exec ${supervisor} agent`;
  const agent = lab
    .host('n1')
    .spawn(['unshare', '--mount', 'sh', '-ec', contain, image, start], { log: 'container' });
  await until(async () => (await lab.client.exec(['ping', '-c1', '-W1', lab.vip])).code === 0, {
    what: 'the VIP to answer',
  }).catch((cause: unknown) => {
    throw new Error(agent.log(), { cause });
  });
});
