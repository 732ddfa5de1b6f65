/** Packs the current build and two releases for the tests in this directory. */
import { makePackages } from './debian.ts';
import { firstRelease, latestRelease, packReleased } from './released.ts';

process.umask(0o022);
await makePackages();
await packReleased(firstRelease);
await packReleased(latestRelease);
