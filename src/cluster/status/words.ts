/** What the status document says in a word or two, the same in a terminal and on a page. */
import { count } from '../../base/words.ts';
import type { StatusDocument } from './document.ts';

const verdictWords: Readonly<Record<StatusDocument['verdict'], string>> = {
  healthy: 'HEALTHY',
  degraded: 'DEGRADED',
  down: 'DOWN',
  unknown: 'UNKNOWN',
};

export function verdictWord({ verdict, waitingFor = null }: StatusDocument): string {
  if (verdict === 'healthy' && waitingFor !== null) return 'WAITING';
  // A newer member may know further ones.
  return verdictWords[verdict] ?? 'UNKNOWN';
}

/** An agent that is down, or has just joined, knows no VIP: which is not the same as none. */
export function noVipPhrase({ verdict }: StatusDocument): string {
  return verdict === 'unknown' ? 'the VIP state is not known on this host' : 'no VIP is configured';
}

/** How many more failures the VIP survives; empty where another sentence says it better. */
export function failuresPhrase({ cluster, warnings }: StatusDocument): string {
  if (cluster.quorum === false) return warnings.length > 0 ? '' : 'the quorum is lost';
  if (cluster.failuresLeft === null) return '';
  if (cluster.failuresLeft === 0) return 'it survives no further failure';
  return `it survives ${count(cluster.failuresLeft, 'more failure')}`;
}
