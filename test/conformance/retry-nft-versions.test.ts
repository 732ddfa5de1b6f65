/** The retry of refused connections, with each version of nft. Needs root. */
import { nftVersions, pathWithNft } from '../lab/harness/nft-versions.ts';
import { createRetryNetwork, retrySuite } from './retry-suite.ts';

createRetryNetwork();
for (const version of nftVersions) {
  retrySuite(`nft ${version}`, () => {
    process.env.PATH = pathWithNft(version);
  });
}
