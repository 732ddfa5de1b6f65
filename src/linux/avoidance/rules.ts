/**
 * The nftables tables that exist while a node is dead. Pure.
 *
 * The inet table drops a connection's first packet if kube-proxy has translated it to a dead
 * endpoint. That leaves no conntrack entry, so kube-proxy chooses again for the next packet. The
 * netdev table and copy.bpf.c supply that next packet at once, as a copy of the first. Once one of
 * them has passed, the connection has an entry, and the remaining copies are dropped.
 */
import type { Millis } from '../../base/clock.ts';
import type { NodePlan, Translation } from '../../cluster/avoidance.ts';
import { nftInterface, replaceTable, TABLE } from '../nftables/nft.ts';

export const AVOID_TABLE = `${TABLE}_avoid`;
export const COPY_DEVICE = 'holdfast-copy';
/** Set only from a copy's ingress until just after conntrack, before anybody else uses this bit. */
const COPY_MARK = 0x2000;
/** Just after conntrack (-200). */
const AFTER_CONNTRACK = -199;
/** Before conntrack. */
const RAW = -300;
/** After DNAT (-100), and before the filters, which reject what they do not know. */
const AFTER_DNAT = -90;
/** A flow is copied once in this time, so that a stream of datagrams is not multiplied. */
const COPY_PAUSE = '200ms';
const MAX_RECENT_FLOWS = 65_535;
/** The kernel allows 255. */
const DEVICES_PER_CHAIN = 128;

const families = [
  { ip: 'ip', type: 'ipv4_addr', has: (address: string): boolean => !address.includes(':') },
  { ip: 'ip6', type: 'ipv6_addr', has: (address: string): boolean => address.includes(':') },
] as const;
const protocols = ['tcp', 'udp'] as const;

export type Rules = Pick<NodePlan, 'avoided' | 'resetPods' | 'resetHosts'>;

export interface IngressLinks {
  readonly names: readonly string[];
  /** This host's. A bridge also receives frames for other hosts. */
  readonly macs: readonly string[];
}

function set(name: string, type: string, elements: readonly string[], lifeMs?: Millis): string {
  const timeout = lifeMs === undefined ? '' : ` flags timeout; timeout ${lifeMs}ms;`;
  const list = elements.length === 0 ? '' : ` elements = { ${[...new Set(elements)].join(', ')} };`;
  return `  set ${name} { type ${type};${timeout}${list} }\n`;
}

function chain(name: string, hook: string, rules: readonly string[]): string {
  return `  chain ${name} {\n${[hook, ...rules].map((line) => `    ${line}\n`).join('')}  }\n`;
}

/** Calls `make` for each combination of family and protocol, with its translations. */
function perGroup(
  avoided: readonly Translation[],
  make: (family: (typeof families)[number], protocol: string, own: Translation[]) => string,
): string[] {
  return families.flatMap((family) =>
    protocols.flatMap((protocol) => {
      const own = avoided.filter((it) => it.protocol === protocol && family.has(it.address));
      return own.length === 0 ? [] : make(family, protocol, own);
    }),
  );
}

/** The addresses and ports of the affected Services, as `services_ip_tcp` and so on. */
function serviceSets(avoided: readonly Translation[], lifeMs?: Millis): string[] {
  return perGroup(avoided, ({ ip, type }, protocol, own) => {
    const elements = own.map(({ address, port }) => `${address} . ${port}`);
    return set(`services_${ip}_${protocol}`, `${type} . inet_service`, elements, lifeMs);
  });
}

function toService(ip: string, protocol: string): string {
  return `${ip} daddr . ${protocol} dport @services_${ip}_${protocol}`;
}

/** @param copied what the netdev table copies at present, which may differ until it is replaced */
export function avoidScript(
  { avoided, resetPods, resetHosts }: Rules,
  copied: readonly Translation[],
  lifeMs: Millis,
): string {
  const withCopies = [...avoided, ...copied];
  const resets = resetPods.length + resetHosts.length > 0 ? families : [];
  const sets = [
    // Without a timeout, so that the last copies are still recognized when the others expire.
    ...serviceSets(withCopies),
    ...perGroup(avoided, ({ ip, type }, protocol, own) => {
      const elements = own.map((it) => `${it.address} . ${it.port} . ${it.endpoint}`);
      return set(`dead_${ip}_${protocol}`, `${type} . inet_service . ${type}`, elements, lifeMs);
    }),
    ...resets.flatMap(({ ip, type, has }) => [
      set(`pods_${ip}`, type, resetPods.filter(has), lifeMs),
      set(`hosts_${ip}`, type, resetHosts.filter(has), lifeMs),
    ]),
  ];
  const drops = perGroup(avoided, ({ ip }, protocol) => {
    const key = `ct original ${ip} daddr . ct original proto-dst . ${ip} daddr`;
    return `meta l4proto ${protocol} ${key} @dead_${ip}_${protocol} counter drop`;
  });
  const reject = 'counter reject with tcp reset';
  const rejects = resets.flatMap(({ ip }) => [
    // A new connection to a Service's last endpoint may still succeed if it waits.
    `meta l4proto tcp ct state established ct status dnat ${ip} daddr @hosts_${ip} ${reject}`,
    `meta l4proto tcp ct state established ${ip} daddr @pods_${ip} ${reject}`,
    `meta l4proto tcp ct status & dnat == 0 ${ip} daddr @pods_${ip} ${reject}`,
  ]);
  const check = [
    'ct status & (dnat | confirmed) == dnat jump first_packet',
    ...(rejects.length > 0 ? ['ct direction original jump resets'] : []),
  ];
  const isCopy = `meta mark & ${COPY_MARK} != 0`;
  const chains = [
    chain('first_packet', '', drops),
    chain('resets', '', rejects),
    chain('copy', '', ['ct status confirmed drop', `meta mark set meta mark ^ ${COPY_MARK}`]),
    chain(
      'prerouting',
      `type filter hook prerouting priority ${AFTER_CONNTRACK};`,
      perGroup(withCopies, ({ ip }, protocol) => `${isCopy} ${toService(ip, protocol)} jump copy`),
    ),
    chain('forward', `type filter hook forward priority ${AFTER_DNAT};`, check),
    chain('output', `type filter hook output priority ${AFTER_DNAT};`, check),
    // conntrack would take the segments of packets/nudge.ts for new connections, and change ports.
    ...resets
      .slice(0, 1)
      .map(() =>
        chain('nudges', `type filter hook output priority ${RAW};`, [
          'tcp flags == ack tcp sequence 0 tcp ackseq 0 notrack',
        ]),
      ),
  ];
  return replaceTable('inet', [...sets, ...chains].join(''), AVOID_TABLE);
}

export function copyScript(
  avoided: readonly Translation[],
  { names, macs }: IngressLinks,
  lifeMs: Millis,
): string {
  const recent = families.map(({ ip, type }) => {
    const key = `${type} . inet_service . ${type}`;
    const limits = `size ${MAX_RECENT_FLOWS}; flags dynamic, timeout; timeout ${COPY_PAUSE};`;
    return `  set recent_${ip} { type ${key}; ${limits} }\n`;
  });
  const rules = perGroup(avoided, ({ ip }, protocol) => {
    const whole = ip === 'ip' ? 'ip frag-off & 0x3fff == 0' : `ip6 nexthdr ${protocol}`;
    const first = protocol === 'tcp' ? ' tcp flags & (syn | ack) == syn' : '';
    const flow = `${ip} saddr . ${protocol} sport . ${ip} daddr`;
    const once = `${flow} != @recent_${ip} add @recent_${ip} { ${flow} }`;
    return `${whole}${first} ${toService(ip, protocol)} ${once} counter dup to "${COPY_DEVICE}"`;
  });
  const hooks: string[] = [];
  for (let at = 0; at < names.length; at += DEVICES_PER_CHAIN) {
    const devices = names.slice(at, at + DEVICES_PER_CHAIN).map(nftInterface);
    hooks.push(
      chain(
        `ingress_${hooks.length}`,
        `type filter hook ingress devices = { ${devices} } priority 0;`,
        [`ether daddr @macs meta mark & ${COPY_MARK} == 0 jump copy`],
      ),
    );
  }
  const sets = [set('macs', 'ether_addr', macs), ...serviceSets(avoided, lifeMs), ...recent];
  return replaceTable(
    'netdev',
    [...sets, chain('copy', '', rules), ...hooks].join(''),
    AVOID_TABLE,
  );
}
