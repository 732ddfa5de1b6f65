/** `make image`: one OCI archive for amd64 and arm64, into images/. */
import { stat } from 'node:fs/promises';
import { join } from 'node:path';
import { defaultImage } from '../../src/cli/manifest/image.ts';
import { root } from '../bundle.ts';
import { buildOciImage } from './build.ts';

process.umask(0o022);
console.log(`building ${defaultImage} for amd64 and arm64`);
const target = join(root, 'images');
const path = await buildOciImage({ architectures: ['x64', 'arm64'], target, quick: false });
console.log(`${path}  ${((await stat(path)).size / 1_000_000).toFixed(1)} MB`);
