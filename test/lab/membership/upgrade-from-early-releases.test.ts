/** Rolling upgrades from the first releases. */
import { releases } from '../harness/released-build.ts';
import { isEarly, testUpgradeFrom } from './rolling-upgrade.ts';

for (const release of releases.filter(isEarly)) testUpgradeFrom(release);
