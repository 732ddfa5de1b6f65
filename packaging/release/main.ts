/** `make release` and `make publish`. docs/contributing/releasing.md describes their settings. */
import { readdir, rm } from 'node:fs/promises';
import { join } from 'node:path';
import { binary } from '../../test/kubernetes/binaries.ts';
import { root } from '../bundle.ts';
import { deb, rpm, tarball } from '../packages/formats.ts';
import { release } from '../release.ts';
import { attach } from './attach.ts';
import { buildRelease, checkOptions, type ReleaseOptions } from './build.ts';
import { destinations } from './destinations.ts';
import { publish } from './publish.ts';

const directory = join(root, 'release');
const { TAG, GH_TOKEN, DOWNLOAD_URL, SIGNING_KEY, SIGNING_PASSPHRASE = '' } = process.env;

async function build(): Promise<void> {
  const options: ReleaseOptions = {
    target: directory,
    image: destinations(process.env).image,
    ...(DOWNLOAD_URL && { downloadUrl: DOWNLOAD_URL }),
    architectures: ['x64', 'arm64'],
    formats: [tarball, deb, rpm],
    quick: false,
    onProgress: console.log,
    ...(SIGNING_KEY && { key: { armored: SIGNING_KEY, passphrase: SIGNING_PASSPHRASE } }),
  };
  checkOptions(options);
  await rm(directory, { recursive: true, force: true });
  await buildRelease(options);
  for (const name of await readdir(directory)) console.log(`release/${name}`);
  if (!SIGNING_KEY) console.log('not signed, because SIGNING_KEY is not set');
}

async function push(): Promise<void> {
  console.log('pushing the image and the chart');
  const { charts, auth, repository } = destinations(process.env);
  const references = await publish({ directory, charts, auth, helm: binary('helm') });
  console.log(references.join('\n'));
  if (repository === null || !GH_TOKEN) {
    console.log('the files are not attached to a release: that needs a workflow with GH_TOKEN');
    return;
  }
  console.log(await attach({ directory, repository, token: GH_TOKEN, references }));
}

process.umask(0o022);
try {
  if (TAG && TAG !== `v${release.version}`) {
    throw new Error(`the tag is ${TAG}, but package.json has version ${release.version}`);
  }
  await (process.argv[2] === 'publish' ? push() : build());
} catch (error) {
  console.error(`release: ${(error as Error).message}`);
  process.exitCode = 1;
}
