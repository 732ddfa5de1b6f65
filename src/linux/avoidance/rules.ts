/**
 * The nftables table that exists while a node is dead, and keeps connections away from that node's
 * pods. Pure.
 *
 * The table's NAT chain steers new connections to live pods. It comes before kube-proxy's chain,
 * and the first chain that translates a connection wins.
 *
 * Some new connections are left to kube-proxy instead. If kube-proxy chooses a dead endpoint for
 * one, the table drops the packet. That leaves no conntrack entry, so kube-proxy chooses again when
 * the client retransmits.
 *
 * An open connection to a dead pod is recognized by its conntrack entry, and is ended by a `reject`
 * before DNAT.
 *
 * An ingress controller connects to a pod's own address instead of a Service's. A *redirect* is a
 * rule that steers such connections from a dead pod to a live one.
 */

import type { Millis } from '../../base/clock.ts';
import { mapping, type Work } from '../../base/slices.ts';
import type { Rules, Steering, Target } from '../../cluster/avoidance.ts';
import { chain } from '../nftables/chain-text.ts';
import { replaceTable, TABLE } from '../nftables/nft.ts';
import { declareSet } from '../nftables/sets.ts';

export const AVOID_TABLE = `${TABLE}_avoid`;
/** Before conntrack. */
const RAW = -300;
/**
 * After conntrack, and before DNAT. Behind a bridge, a reset that is sent after DNAT would have the
 * wrong source address.
 */
const BEFORE_DNAT = -150;
/** After the NAT chains of the control-plane VIP, and before kube-proxy's (-100). */
const BEFORE_PROXY = -105;
/** After DNAT (-100), and before the filters, which reject what they do not know. */
const AFTER_DNAT = -90;
/** After kube-proxy's masquerading (100), which must see its mark in order to clear it. */
const AFTER_SNAT = 105;
/**
 * The name of the set that switches the table on. The rules apply only while the set has its
 * elements, and those expire unless the agent renews them. So the table stops acting if the agent
 * dies.
 */
export const ACTIVE_SET = 'active';
const isActive = `meta l4proto @${ACTIVE_SET}`;
const reset = 'meta l4proto tcp counter reject with tcp reset';
/** The pod addresses that may have redirected connections. These elements do not expire. */
export const REDIRECTED_SETS = { ip: 'redirected_ip', ip6: 'redirected_ip6' } as const;

const families = [
  { ip: 'ip', type: 'ipv4_addr', has: (address: string): boolean => !address.includes(':') },
  { ip: 'ip6', type: 'ipv6_addr', has: (address: string): boolean => address.includes(':') },
] as const;
const protocols = ['tcp', 'udp'] as const;

/** @param redirected see {@link REDIRECTED_SETS} */
export function* avoidScript(
  rules: Rules,
  lifeMs: Millis,
  redirected: readonly string[],
): Work<string> {
  const check = [
    `ct status & (dnat | confirmed) == dnat ${isActive} jump drops`,
    // Reset new connections to a dead pod's own address. This rule comes after DNAT, so it spares
    // an ingress controller's connections, which have been redirected to a live pod by then.
    ...families.map(
      ({ ip }) => `ct state new ct status & dnat == 0 ${ip} daddr @pods_${ip} ${isActive} ${reset}`,
    ),
  ];
  const ending = [`ct direction original ${isActive} jump resets`, 'jump redirects'];
  const parts = [
    declareSet(ACTIVE_SET, ['inet_proto'], {
      settings: ['flags timeout', `timeout ${lifeMs}ms`],
      elements: protocols,
    }),
    ...(yield* steering(rules)),
    ...drops(rules),
    ...resets(rules),
    ...endedRedirects(rules, redirected),
    // Exempt the segments that make idle clients send a packet (packets/nudge.ts) from conntrack,
    // which would take them for new connections and change their ports.
    chain('nudges', [
      `type filter hook output priority ${RAW};`,
      'tcp flags == ack tcp sequence 0 tcp ackseq 0 notrack',
    ]),
    ...['forward', 'output'].map((hook) => baseChain('filter', hook, AFTER_DNAT, check)),
    ...['prerouting', 'output'].map((hook) =>
      chain(`end_${hook}`, [`type filter hook ${hook} priority ${BEFORE_DNAT};`, ...ending]),
    ),
  ];
  return replaceTable('inet', parts.join(''), AVOID_TABLE);
}

export const expireScript = `flush set inet ${AVOID_TABLE} ${ACTIVE_SET}\n`;
const activation = `add element inet ${AVOID_TABLE} ${ACTIVE_SET} { ${protocols.join(', ')} }\n`;
export const renewScript = expireScript + activation;

export function redirectedAddresses({ steered }: Pick<Rules, 'steered'>): Set<string> {
  return new Set(steered.flatMap(({ isRedirect, address }) => (isRedirect ? address : [])));
}

function* steering({ steered, hairpins }: Rules): Work<string[]> {
  if (steered.length === 0) return [];
  const names = new Map<string, string>();
  const definitions: string[] = [];
  /** Rules with the same sources or targets share one set or chain. */
  const shared = (prefix: string, content: unknown, define: (name: string) => string): string => {
    const key = JSON.stringify(content);
    const name = names.get(key) ?? `${prefix}_${names.size}`;
    if (!names.has(key)) definitions.push(define(name));
    names.set(key, name);
    return name;
  };
  const ruleOf = (rule: Steering): string => {
    const { address, protocol, port, sources, except = [], mark, targets } = rule;
    const { ip, type } = families[address.includes(':') ? 1 : 0];
    const live = shared('live', [protocol, targets], (it) => chain(it, choice(protocol, targets)));
    const setOf = (clients: readonly string[]): string =>
      shared('clients', clients, (it) =>
        declareSet(it, [type], { settings: ['flags interval', 'auto-merge'], elements: clients }),
      );
    let from = sources === null ? '' : ` ${ip} saddr @${setOf(sources)}`;
    if (except.length > 0) from += ` ${ip} saddr != @${setOf(except)}`;
    const marking = mark === 0 ? '' : ` meta mark set meta mark | ${mark}`;
    return `${ip} daddr ${address} ${protocol} dport ${port}${from}${marking} counter goto ${live}`;
  };
  const { any = [], host = [] } = Object.groupBy(steered, (it) => (it.isFromHost ? 'host' : 'any'));
  const rules = yield* mapping(any, ruleOf);
  const hostRules = yield* mapping(host, ruleOf);
  // A pod that is steered to itself must be masqueraded, or it would reply to itself without
  // passing this host's NAT.
  const masquerades = families.flatMap(({ ip, has }) =>
    hairpins.filter(has).map((it) => `${ip} saddr ${it} ${ip} daddr ${it} masquerade`),
  );
  return [
    ...definitions,
    chain('steering', rules),
    chain('host_steering', ['jump steering', ...hostRules]),
    chain('hairpins', masquerades),
    baseChain('nat', 'prerouting', BEFORE_PROXY, [`${isActive} jump steering`]),
    baseChain('nat', 'output', BEFORE_PROXY, [`${isActive} jump host_steering`]),
    baseChain('nat', 'postrouting', AFTER_SNAT, [`ct status dnat ${isActive} jump hairpins`]),
  ];
}

/**
 * Returns a series of rules that picks one of the targets, each with the same probability. A map
 * for each Service could do the same, but nft loads rules much faster than maps.
 */
function choice(protocol: string, targets: readonly Target[]): string[] {
  return targets.map(({ address, port }, at) => {
    const left = targets.length - at;
    const to = address.includes(':') ? `ip6 to [${address}]` : `ip to ${address}`;
    const chance = left === 1 ? '' : `numgen random mod ${left} 0 `;
    return `${chance}meta l4proto ${protocol} dnat ${to}:${port}`;
  });
}

function drops({ avoided }: Rules): string[] {
  const sets: string[] = [];
  const rules: string[] = [];
  for (const { ip, type, has } of families) {
    for (const protocol of protocols) {
      const name = `dead_${ip}_${protocol}`;
      const elements = avoided
        .filter((it) => it.protocol === protocol && has(it.address))
        .map((it) => `${it.address} . ${it.port} . ${it.endpoint}`);
      const key = `ct original ${ip} daddr . ct original proto-dst . ${ip} daddr`;
      sets.push(declareSet(name, [type, 'inet_service', type], { elements }));
      rules.push(`meta l4proto ${protocol} ${key} @${name} counter drop`);
    }
  }
  return [...sets, chain('drops', rules)];
}

function resets({ resetPods, resetHosts }: Rules): string[] {
  const rejects = families.flatMap(({ ip }) => [
    `ct reply ${ip} saddr @pods_${ip} ${reset}`,
    // Reset the connections that a Service has sent to the dead node's own address: their replies
    // come from that address, but their original destination is another. The status `dnat` cannot
    // identify them, because IPVS translates without setting it.
    `ct reply ${ip} saddr @hosts_${ip} ct original ${ip} daddr != @hosts_${ip} ${reset}`,
  ]);
  // SYNs are not reset. Even if the dead pod is a Service's last endpoint, a new connection may
  // still succeed if its client keeps waiting.
  const handshakes = 'ct state new tcp flags & syn == syn return';
  return [
    ...families.flatMap(({ ip, type, has }) => [
      declareSet(`pods_${ip}`, [type], { elements: resetPods.filter(has) }),
      declareSet(`hosts_${ip}`, [type], { elements: resetHosts.filter(has) }),
    ]),
    chain('resets', [handshakes, ...rejects]),
  ];
}

/**
 * Returns the chain that rejects redirected connections once their redirect has ended or expired.
 * Conntrack would otherwise go on sending them to the substitute pod.
 */
function endedRedirects(rules: Rules, redirected: readonly string[]): string[] {
  if (redirected.length === 0) return [chain('redirects', [])];
  const current = [...redirectedAddresses(rules)];
  const admissions = families.map(({ ip }) => `${ip} daddr @redirecting_${ip} ${isActive} accept`);
  const selections = families.map(
    ({ ip }) =>
      `ct status dnat ct direction original ${ip} daddr @${REDIRECTED_SETS[ip]} goto redirected`,
  );
  return [
    ...families.flatMap(({ ip, type, has }) => [
      declareSet(REDIRECTED_SETS[ip], [type], { elements: redirected.filter(has) }),
      declareSet(`redirecting_${ip}`, [type], { elements: current.filter(has) }),
    ]),
    chain('redirected', [
      ...admissions,
      // The rules that accept packets appear a second time. While the set `active` is being
      // renewed, one lookup can miss both the old element and the new one, and without a second
      // lookup a valid connection would be rejected.
      ...admissions,
      reset,
      'counter reject',
    ]),
    chain('redirects', selections),
  ];
}

function baseChain(type: string, hook: string, priority: number, rules: readonly string[]): string {
  return chain(`${type}_${hook}`, [`type ${type} hook ${hook} priority ${priority};`, ...rules]);
}
