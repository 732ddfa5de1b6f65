/**
 * The content of a forwarding table for a set of plans, each of which lists the backends of one
 * frontend. transactions.ts installs it. Pure.
 *
 * Each frontend has a chain (dispatch.ts), so changing its backends changes one chain. DNAT runs
 * before that of other software (the first translation wins), only if the VIP is local, and only
 * for packets that open a connection. Packets of unknown connections reach the local stack, which
 * resets them. The backends' counters are named, so that they survive rule changes.
 */
import { ipFamily } from '../../base/ip.ts';
import type { slotsOf } from '../../lb/kernel/slots.ts';
import type { ForwardBackend, ForwardPlan } from '../../lb/ports.ts';
import {
  declareDispatcher,
  dispatchRule,
  elementOf,
  enterDispatcher,
  type Frontend,
} from './dispatch.ts';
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
/** Our filter chain runs before the host's own firewall (0), and applies whatever that accepts. */
const FILTER_PRIORITY = -10;
/** The seed is the same on every host, so that clients keep their backend when the VIP moves. */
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
  /** The rules of each dispatcher of the table. */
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
   * The scheduler and the backends, as a string for comparison. It leaves out `turn`, which decides
   * at which backend the rotation starts.
   */
  readonly meaning: string;
  readonly turn: number;
  readonly rules: readonly string[];
  /** The elements of the chain's set ({@link slotSetOf}), if its rules use one. */
  readonly slots?: readonly string[];
}

export const NO_RULES: ForwardRules = {
  chains: new Map(),
  counters: new Map(),
  sets: new Map(),
  dispatchers: new Map(),
};

/** @param before the installed rules; an unchanged frontend keeps its rotation position */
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
  // A connection that was sent to a backend just before its removal must still be masqueraded.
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

export function familyOf({ address }: Frontend): 4 | 6 {
  return ipFamily(address) === 4 ? 4 : 6;
}

export function chainOf(plan: Frontend): string {
  return `to${familyOf(plan)}_${worded(plan.address)}_${plan.protocol}_${plan.port}`;
}

/** The name of the counter of a frontend's connections to a backend. */
export function counterOf(
  plan: Frontend,
  { address, port }: Pick<ForwardBackend, 'address' | 'port'>,
): string {
  return `${chainOf(plan)}_${worded(address)}_${port}`;
}

/** The name of the counter of the refusals that a frontend has retried. */
export function retryCounterOf(plan: Frontend): string {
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
 * One rule for each backend, which matches that backend's slots. A map from slots to backends would
 * crash other versions of nft (see sets.ts).
 *
 * Each `numgen` counts only the connections that reach its rule, so it numbers the slots that the
 * earlier rules have left. The last rule takes the rest. That includes a packet that is in the
 * chain while it is replaced, and may see the old rules with an empty set.
 *
 * The rules share one set, each at its own offset: the kernel is slow with thousands of sets.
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
    const host = ip === 'ip6' ? `[${backend.address}]` : backend.address;
    parts.push(`counter name "${counterOf(plan, backend)}" dnat ${ip} to ${host}:${backend.port}`);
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
 * Masquerades all our connections that leave this host. Replies must return through it even if the
 * backend has a shorter path to the client, or is on the client's host. Connections to a local
 * backend keep their source address. The source port is kept if it is free: a random one would
 * sometimes hit a TIME-WAIT socket on the backend, and wait a second for the SYN retransmission.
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
