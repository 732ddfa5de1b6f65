/** Follows a firewall chain and its jumps to find the rules that drop or accept a packet. */
import { nextTurn } from '../../base/slices.ts';
import type { Outcome, Verdict } from './evaluate-rule.ts';

export interface Drop {
  /** Identifies the rule within its table. */
  readonly rule: string;
  /**
   * Which clients the rule drops. `some` means that this depends on a client's address or
   * interface.
   */
  readonly clients: 'some' | 'all';
}

/** Returns, for the packet under test, the outcome of each rule in the named chain. */
export type ChainOutcomes = (chain: string) => Promise<Iterable<Outcome>>;

export interface Walk {
  readonly drops: readonly Drop[];
  /** Whether a rule is known to accept the packet, at least from some clients. */
  readonly isAccepted: boolean;
  /** Whether some rule could accept the packet. If not, a rule drops it, or the policy applies. */
  readonly mayAccept: boolean;
  /** Whether no packet reaches the chain's policy. */
  readonly isDecided: boolean;
}

/**
 * The combined conditions of the jumps that lead to a rule: whether the packet matches them, and
 * whether that depends on the client.
 */
type Path = Pick<Outcome, 'matches' | 'filtersBySource'>;

/** The walk gives up after this many chains, and assumes that the firewall drops some clients. */
const MAX_CHAINS = 200;
/**
 * The walk yields to the event loop after this many rules. A block list may have thousands, and
 * evaluating them in one go could keep this thread from renewing the lease in time.
 */
const RULES_PER_TURN = 100;

export async function walkChain(first: string, outcomesOf: ChainOutcomes): Promise<Walk> {
  const drops: Drop[] = [];
  let [isAccepted, mayAccept] = [false, false];
  let chainsLeft = MAX_CHAINS;
  let rulesSeen = 0;
  const pace = async (): Promise<void> => {
    if (++rulesSeen % RULES_PER_TURN === 0) await nextTurn();
  };

  /** Resolves to whether every packet that enters the chain gets its final verdict there. */
  async function walk(chain: string, entering: Path): Promise<boolean> {
    if (chainsLeft-- <= 0) return false;
    const progress = new ChainProgress();
    let position = 0;
    for (const outcome of await outcomesOf(chain)) {
      await pace();
      const rule = `${chain} ${position++}`;
      const { verdict } = outcome;
      if (!progress.mayMatch(outcome)) continue;
      mayAccept ||= verdict?.kind === 'accept' || outcome.hidesVerdict === true;
      if (verdict === null) continue;
      progress.record(outcome, await apply(verdict, rule, narrow(entering, outcome)));
      if (progress.isComplete) return !progress.mayReturn;
    }
    return false;
  }

  async function apply({ kind, chain }: Verdict, rule: string, path: Path): Promise<boolean> {
    if (kind === 'jump' || kind === 'goto') return walk(chain, path);
    if (kind === 'accept' && path.matches === 'yes') isAccepted = true;
    if (kind === 'drop' && (path.filtersBySource || path.matches === 'yes'))
      drops.push({ rule, clients: path.filtersBySource ? 'some' : 'all' });
    return kind !== 'return';
  }

  const isDecided = await walk(first, { matches: 'yes', filtersBySource: false });
  if (chainsLeft >= 0) return { drops, isAccepted, mayAccept, isDecided };
  const drop = { rule: 'too many chains', clients: 'some' } as const;
  return { drops: [drop], isAccepted: false, mayAccept: true, isDecided };
}

/**
 * Tracks which clients have already left a chain, so that later rules for the same clients are
 * skipped. For example, firewalld jumps to a zone's chain for an interface or source, and follows
 * that with a reject for the same interface or source. If the zone accepts the port, no client
 * reaches the reject.
 */
class ChainProgress {
  /** Whether all clients have left the chain, so that none reaches the next rule. */
  isComplete = false;
  /** Some clients may leave without a final verdict, and continue in the calling chain. */
  mayReturn = false;
  readonly #left = new Set<Outcome['selector']>();

  mayMatch({ matches, selector }: Outcome): boolean {
    return matches !== 'no' && !this.#left.has(selector);
  }

  /**
   * Notes that the clients which match a rule leave the chain there.
   *
   * @param isFinal whether their packets get a final verdict, instead of coming back to a later
   *   rule
   */
  record({ matches, filtersBySource, selector, verdict }: Outcome, isFinal: boolean): void {
    if (!isFinal && verdict?.kind === 'jump') return;
    this.mayReturn ||= !isFinal;
    if (matches !== 'yes') return;
    if (!filtersBySource) this.isComplete = true;
    else if (selector !== null) this.#left.add(selector);
  }
}

function narrow(path: Path, rule: Path): Path {
  return {
    matches: path.matches === 'yes' ? rule.matches : path.matches,
    filtersBySource: path.filtersBySource || rule.filtersBySource,
  };
}
