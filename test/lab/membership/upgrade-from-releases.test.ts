/** Rolling upgrades from the later releases, and the way back to those with today's format. */
import { releases } from '../harness/released-build.ts';
import { hasOlderFormat, isEarly, testReturnTo, testUpgradeFrom } from './rolling-upgrade.ts';

for (const release of releases.filter((each) => !isEarly(each))) testUpgradeFrom(release);
for (const release of releases.filter((each) => !hasOlderFormat(each))) testReturnTo(release);
