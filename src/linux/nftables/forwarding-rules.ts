/**
 * Computes the content of an nftables forwarding table from a set of *plans*, each of which lists
 * the backends of one frontend. transactions.ts installs that content. Pure.
 *
 * Each frontend has its own chain (dispatch.ts), so changing its backends changes only that chain.
 * Our DNAT runs before that of other software, because only a connection's first translation takes
 * effect. It applies only while the VIP is on this host, and only to packets that open a
 * connection. Any other packet of an unknown connection reaches the host's own TCP stack, which
 * resets the connection. The backends' counters are named objects, so that they keep their counts
 * when rules change.
 */
import { hostPort, ipFamily } from '../../base/ip.ts';
import type { slotsOf } from '../../lb/kernel/slots.ts';
import type { ForwardBackend, ForwardPlan, FrontendEndpoint } from '../../lb/ports.ts';
import { declareDispatcher, dispatchRule, elementOf, enterDispatcher } from './dispatch.ts';
import { TABLE } from './nft.ts';
import { RETRY_CHAIN, retryChains, retryRule } from './retry-rules.ts';
import { ADDRESS_TYPE, declareSet, endpointKey } from './sets.ts';

/**
 * This table is separate from that of steering.ts, which redirects connections to the local proxies
 * and is replaced whenever one of those redirections changes.
 */
export const FORWARD_TABLE = `${TABLE}_forward`;

/**
 * Only a connection's first translation takes effect, so our DNAT runs before `dstnat` (-100),
 * where kube-proxy translates, and before the redirections of steering.ts (-110).
 */
export const NAT_PRIORITY = -111;
/** Likewise, our masquerading runs before that of other software at `srcnat` (100). */
const SOURCE_PRIORITY = 99;
/**
 * Our filter chain runs before the host's own firewall, which has priority 0. A packet that our
 * chain drops stays dropped, even if that firewall would accept it.
 */
const FILTER_PRIORITY = -10;
/**
 * The seed for hashing clients to backends. It is the same on every host, so that clients keep
 * their backend when the VIP moves.
 */
const HASH_SEED = '0x686f6c64';

export const OPENS = 'tcp flags & (fin|syn|rst|ack) == syn';

/** Installed or desired table contents: rules and counters by chain, and elements by set. */
export interface ForwardRules {
  readonly chains: ReadonlyMap<string, ChainRules>;
  /**
   * The names of each chain's counters. Those of removed backends stay, so that their counts
   * continue if they return.
   */
  readonly counters: ReadonlyMap<string, ReadonlySet<string>>;
  /**
   * The elements of each set. The sets of backends also keep removed backends, whose last
   * connections must still be masqueraded.
   */
  readonly sets: ReadonlyMap<string, ReadonlySet<string>>;
  /**
   * The rules of each *dispatcher*, a chain that sends a packet on to the chain of its frontend
   * (dispatch.ts).
   */
  readonly dispatchers: ReadonlyMap<string, readonly string[]>;
}

/** A forwarding table: its name, and its fixed contents besides the plans' rules. */
export interface ForwardTable {
  readonly name: string;
  readonly rulesOf: typeof forwardRules;
  /** The fixed part of the table's body, in nft's syntax: its own sets and its base chains. */
  readonly frame: string;
}

/**
 * Assigns a backend to each *slot*. The scheduler picks one slot for each new connection, so a
 * backend's share of the slots is its share of the connections.
 */
export type SlotsOf = typeof slotsOf;

export interface ChainRules {
  /**
   * The scheduler and the backends as one string, which is compared to find out whether the chain
   * must change. It leaves out `turn`, which only decides at which backend the rotation starts.
   */
  readonly meaning: string;
  readonly turn: number;
  readonly rules: readonly string[];
  /**
   * The slot numbers that the chain's rules look up in its set ({@link slotSetOf}). Absent if the
   * rules use no set.
   */
  readonly slots?: readonly string[];
}

export const NO_RULES: ForwardRules = {
  chains: new Map(),
  counters: new Map(),
  sets: new Map(),
  dispatchers: new Map(),
};

/**
 * Computes the table's content for these plans.
 *
 * @param before the installed rules. A frontend that has not changed keeps its position in the
 *   rotation over its backends.
 */
export function forwardRules(
  plans: readonly ForwardPlan[],
  before: ForwardRules,
  slots: SlotsOf,
): ForwardRules {
  const chains = new Map<string, ChainRules>();
  const counters = new Map<string, ReadonlySet<string>>();
  const sets = new Map<string, Set<string>>();
  const dispatching: string[] = [];
  const retrying: string[] = [];
  const put = (set: string, element: string): void => {
    const elements = sets.get(set) ?? new Set();
    sets.set(set, elements.add(element));
  };
  for (const plan of plans) {
    const family = familyOf(plan);
    const at = elementOf(plan);
    if (plan.backends.length === 0) {
      put(`refused${family}`, at);
      continue;
    }
    const chain = chainOf(plan);
    const stands = before.chains.get(chain);
    const meaning = meaningOf(plan);
    const turn = stands === undefined ? 0 : stands.turn + 1;
    const isSame = stands?.meaning === meaning;
    const made = (): ChainRules => ({ meaning, turn, ...translation(plan, slots(plan, turn)) });
    chains.set(chain, isSame ? stands : made());
    const counting = plan.backends.map((backend) => counterOf(plan, backend));
    if (plan.retries === true) {
      counting.push(retryCounterOf(plan));
      retrying.push(retryRule(plan, retryCounterOf(plan)));
    }
    counters.set(chain, new Set([...(before.counters.get(chain) ?? []), ...counting]));
    put(`frontends${family}`, at);
    dispatching.push(dispatchRule(plan, chain));
    put(`vips${family}`, plan.address);
    for (const { address, port } of plan.backends) {
      put(`backends${family}`, `${address} . ${plan.protocol} . ${port}`);
    }
  }
  // Keep removed backends in the sets that select what is masqueraded. A connection that was sent
  // to a backend just before its removal must still be masqueraded.
  for (const [name, elements] of sets) {
    if (!name.startsWith('backends')) continue;
    for (const element of before.sets.get(name) ?? []) elements.add(element);
  }
  const dispatchers = new Map([
    ['frontends', dispatching],
    [RETRY_CHAIN, retrying],
  ]);
  return { chains, counters, sets, dispatchers };
}

export function familyOf({ address }: FrontendEndpoint): 4 | 6 {
  return ipFamily(address) === 4 ? 4 : 6;
}

export function chainOf(plan: FrontendEndpoint): string {
  return `to${familyOf(plan)}_${worded(plan.address)}_${plan.protocol}_${plan.port}`;
}

/** The name of the counter of a frontend's connections to a backend. */
export function counterOf(
  plan: FrontendEndpoint,
  { address, port }: Pick<ForwardBackend, 'address' | 'port'>,
): string {
  return `${chainOf(plan)}_${worded(address)}_${port}`;
}

/**
 * The name of the counter of a frontend's connections that a backend has refused, and that were
 * left to try another backend (retry-rules.ts).
 */
export function retryCounterOf(plan: FrontendEndpoint): string {
  return `${chainOf(plan)}_retried`;
}

function worded(address: string): string {
  return address.replaceAll(/[.:]/g, '_');
}

function meaningOf({ scheduler, backends }: ForwardPlan): string {
  const targets = backends.map(({ name, address, port, weight }) => [name, address, port, weight]);
  return JSON.stringify([scheduler, targets]);
}

/**
 * Builds a frontend's DNAT rules. Each new connection gets a *slot* number, and each backend has
 * one rule, which matches that backend's slots. A single map from slots to backends is not used,
 * because it would crash other versions of nft (see sets.ts).
 *
 * nft's counter `numgen` counts only the connections that reach its rule. So each rule numbers only
 * the slots that the earlier rules have not taken. The last rule has no condition, and takes all
 * remaining connections. It thereby also catches a packet that passes the chain while the chain is
 * being replaced, and that may see the old rules with an empty set.
 *
 * The rules keep their slots in one shared set, each rule at its own offset, because the kernel is
 * slow with thousands of sets.
 */
function translation(
  plan: ForwardPlan,
  all: readonly ForwardBackend[],
): Pick<ChainRules, 'rules' | 'slots'> {
  const ip = ipFamily(plan.address) === 4 ? 'ip' : 'ip6';
  const isHashed = plan.scheduler === 'source-hash';
  const backends = [...new Set(all)];
  const rules: string[] = [];
  const slots: string[] = [];
  let numbered = all;
  for (const backend of backends) {
    const slot = isHashed
      ? `jhash ${ip} saddr mod ${numbered.length} seed ${HASH_SEED}`
      : `numgen inc mod ${numbered.length}`;
    const own = backend === backends.at(-1) ? [] : indexesOf(backend, numbered);
    const parts = [`meta l4proto ${plan.protocol}`];
    if (own.length === 1) parts.push(`${slot} ${own[0]}`);
    if (own.length > 1) {
      const offset = rules.length * all.length;
      parts.push(`${slot} offset ${offset} @${slotSetOf(chainOf(plan))}`);
      slots.push(...own.map((index) => String(offset + index)));
    }
    const target = hostPort(backend.address, backend.port);
    parts.push(`counter name "${counterOf(plan, backend)}" dnat ${ip} to ${target}`);
    rules.push(parts.join(' '));
    if (!isHashed) numbered = numbered.filter((each) => each !== backend);
  }
  return { rules, slots };
}

export function slotSetOf(chain: string): string {
  return `${chain}_slots`;
}

function indexesOf(backend: ForwardBackend, slots: readonly ForwardBackend[]): number[] {
  const indexes: number[] = [];
  for (let at = slots.indexOf(backend); at >= 0; at = slots.indexOf(backend, at + 1)) {
    indexes.push(at);
  }
  return indexes;
}

/**
 * Declares the sets and the chain that {@link forwardRules} fills. Every forwarding table has them.
 */
export const DECLARATIONS = declareDispatcher('frontends') + declareSets(4) + declareSets(6);

function declareSets(family: 4 | 6): string {
  return (
    declareSet(`refused${family}`, endpointKey(family)) +
    declareSet(`backends${family}`, endpointKey(family)) +
    declareSet(`vips${family}`, [ADDRESS_TYPE[family]])
  );
}

/**
 * Masquerades every connection that we forward to another host. The replies must return through
 * this host to be translated back, even if the backend has a shorter path to the client, or is on
 * the client's host. Connections to a backend on this host keep their source address.
 *
 * Masquerading keeps the client's source port if that is free. A random port would sometimes match
 * a socket in TIME-WAIT on the backend, and the client would wait a second to retransmit its SYN.
 */
export const SENDING = `  chain sending {
    type nat hook postrouting priority ${SOURCE_PRIORITY}; policy accept;
    oifname "lo" return
    ct status & dnat != dnat return
    ${sending(4)}
    ${sending(6)}
  }
`;

export const REFUSING = `  chain refusing {
    type filter hook input priority ${FILTER_PRIORITY}; policy accept;
    ${OPENS} ip daddr . meta l4proto . th dport @refused4 reject with tcp reset
    ${OPENS} ip6 daddr . meta l4proto . th dport @refused6 reject with tcp reset
    meta l4proto != udp accept
    ip daddr . meta l4proto . th dport @refused4 reject with icmpx type port-unreachable
    ip6 daddr . meta l4proto . th dport @refused6 reject with icmpx type port-unreachable
  }
`;

/** Dispatches a packet that opens a connection to the chain of its frontend. */
export const CHOOSING = `    tcp flags & (fin|syn|rst|ack) != syn return
${enterDispatcher('frontends')}`;

/** The table of the `nftables` data path, which translates connections to a VIP on its holder. */
export const forwardTable: ForwardTable = {
  name: FORWARD_TABLE,
  rulesOf: forwardRules,
  frame: `  chain choose {
    fib daddr type != local return
${CHOOSING}  }
  chain arriving {
    type nat hook prerouting priority ${NAT_PRIORITY}; policy accept;
    jump choose
  }
  chain leaving {
    type nat hook output priority ${NAT_PRIORITY}; policy accept;
    jump choose
  }
${SENDING}${REFUSING}${retryChains()}`,
};

function sending(family: 4 | 6): string {
  const ip = family === 4 ? 'ip' : 'ip6';
  const original = `ct original ${ip} daddr @vips${family}`;
  const translated = `${ip} daddr . meta l4proto . th dport @backends${family}`;
  return `${original} ${translated} masquerade`;
}
