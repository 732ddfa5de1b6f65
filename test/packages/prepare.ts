/** Packs the current build and two releases for the tests in this directory. */
import { latestRelease, tooOldRelease } from '../lab/harness/released-build.ts';
import { makePackages } from './debian.ts';
import { packReleased } from './released.ts';

process.umask(0o022);
await makePackages();
await packReleased(tooOldRelease);
await packReleased(latestRelease);
