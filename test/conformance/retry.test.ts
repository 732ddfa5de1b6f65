/** The retry of refused connections, with this machine's nft. Needs root. */
import { createRetryNetwork, retrySuite } from './retry-suite.ts';

createRetryNetwork();
retrySuite('refused connections');
