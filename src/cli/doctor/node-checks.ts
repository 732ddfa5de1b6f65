/** Evaluates the facts about this node's cluster membership and network. Pure. */

import { type IpFamily, ipFamily } from '../../base/ip.ts';
import { abridged } from '../../base/words.ts';
import { unlessRolledBack } from '../../cluster/findings/definition.ts';
import type { FrontendStatus } from '../../cluster/status/document.ts';
import { YEAR_AHEAD_MS } from '../../cluster/status/expiry.ts';
import type { BaseChain } from '../../linux/host/inspection.ts';
import { apiServerChecks } from './api-server.ts';
import { bgpChecks, redirectChecks } from './bgp.ts';
import { type Check, fail, ok, warn } from './check.ts';
import { ciliumChecks } from './cilium.ts';
import { deadNodeChecks } from './dead-nodes.ts';
import type { DoctorFacts, VipFacts } from './facts.ts';
import { findingChecks, remedyOf } from './findings.ts';
import { credentialChecks } from './health-checks.ts';
import { agentHint, known, withLoadHint } from './host-checks.ts';
import { lanChecks } from './lan.ts';
import { returnPathChecks } from './return-path.ts';
import { savedFirewall } from './saved-firewall.ts';
import { serviceChecks, servicesOnlyChecks } from './services.ts';

const DAY_MS = 86_400_000;
/**
 * A certificate is normally renewed after two thirds of its lifetime. If it is still in use after
 * this larger fraction, its renewal is overdue.
 */
const RENEWAL_OVERDUE_SHARE = 0.75;
/**
 * How long conntrack should keep an idle connection. A Kubernetes watch may be idle for an hour,
 * and Linux sends its first TCP keepalive only after two hours. This is a little longer, so that
 * conntrack forgets neither kind of connection.
 */
const IDLE_WANTED_SECONDS = 7_800;
/** Above this utilization, the conntrack table is close to rejecting connections. */
const CONNTRACK_SHARE = 0.8;
/** The values of arp_ignore that can suppress replies for a VIP on its own interface. */
const ARP_IGNORE = { otherSubnets: 2, hostScope: 3, all: 8 } as const;
/**
 * The lowest safe value of the sysctl arp_announce. With a lower one, the holder may give the VIP
 * as the sender's address in ARP requests on links other than the VIP's.
 */
const ARP_ANNOUNCE_WANTED = 2;
/**
 * The value of rp_filter for strict mode, which drops a packet unless it arrives on the interface
 * through which the reply would leave.
 */
const RP_FILTER_STRICT = 1;
/** The directives that the unit needs for safety and hardening. */
const UNIT_LINES = [
  'Restart=always',
  'ExecStopPost=',
  'WatchdogSec=',
  'NoNewPrivileges=yes',
  'ProtectSystem=strict',
  'CapabilityBoundingSet=',
  'SystemCallFilter=',
] as const;

export function nodeChecks(facts: DoctorFacts): readonly Check[] {
  return [
    node(facts),
    ...servicesOnlyChecks(facts),
    ...facts.vips.flatMap((vip) => vipChecks(vip, facts)),
    ...dataPaths(facts),
    ...apiServerChecks(facts),
    ...credentialChecks(facts),
    ...bgpChecks(facts),
    ...redirectChecks(facts),
    ...serviceChecks(facts),
    ...deadNodeChecks(facts),
    ...ciliumChecks(facts),
    ...lanChecks(known(facts.status) ?? {}),
    ...sysctls(facts),
    ...facts.ports.map((port) => portCheck(port, facts)),
    ...facts.peers.map(({ name, address, problem }) =>
      problem === null
        ? ok('peer', `${name} at ${address} is reachable`)
        : fail(
            'peer',
            `${name} at ${address}: ${problem}`,
            'check that host and any firewalls in between',
          ),
    ),
    ...certificates(facts),
    unit(facts),
    ...foreign(facts),
    ...findingChecks(facts),
  ];
}

function node(facts: DoctorFacts): Check {
  const { status, agentRuns, agentError = null, aside = null, isRoot, load } = facts;
  if (aside !== null) {
    const [message = '', ...todo] = aside.split('; ');
    return fail('agent', message, todo.join('; '));
  }
  if (agentError !== null && 'unknown' in status && !isRoot) {
    return warn('agent', agentError, 'run doctor as root');
  }
  if (agentError !== null) {
    const supervisor = facts.inPod === true ? 'Kubernetes' : 'systemd';
    const hint = `${agentHint(facts, 'readLog')}; ${supervisor} restarts a hung agent`;
    return fail('agent', `the agent is slow: ${agentError}`, withLoadHint(load, hint));
  }
  if ('unknown' in status) return fail('agent', status.unknown, agentHint(facts, 'readLog'));
  if (status.value === null) {
    return ok('agent', 'this host is not a member yet: run `holdfast init` or `holdfast join`');
  }
  if (agentRuns) return ok('agent', `${status.value.self.name} runs`);
  return fail('agent', 'the agent does not answer', agentHint(facts, 'start'));
}

function vipChecks(vip: VipFacts, facts: DoctorFacts): readonly Check[] {
  const { address, interface: link, problem } = vip;
  const hint = 'bring it up, or set another interface in agent.yaml';
  const place =
    problem === null
      ? ok('vip-interface', `${address} belongs on ${link}`)
      : fail('vip-interface', `${address}: ${problem}`, hint);
  return [
    place,
    ...(vip.isRouted ? [] : [duplicate(vip, facts)]),
    ...arpChecks(vip, facts),
    ...returnPathChecks(vip),
    ...nodeIpChecks(vip, facts),
    ...advertiseChecks(vip, facts),
  ];
}

function nodeIpChecks(
  { address, interface: link, isOnlyAddress }: VipFacts,
  { kubeletPicksIpv6 }: DoctorFacts,
): readonly Check[] {
  if (kubeletPicksIpv6 && !isOnlyAddress && ipFamily(address) === 6) {
    const message = `Kubernetes chooses the node IP by itself, and can take the VIP ${address}`;
    return [warn('vip-node-ip', message, "set the node's --node-ip to this host's own address")];
  }
  if (isOnlyAddress !== true) return [];
  const message = `${link} has no address besides ${address}, so a CNI may take it for the node IP`;
  const hint =
    "set the node's --node-ip, and for Calico IP_AUTODETECTION_METHOD=kubernetes-internal-ip";
  return [warn('vip-node-ip', message, hint)];
}

/**
 * kubeadm takes an interface's first address for the host's own, and on the holder an IPv6 VIP
 * comes first. The API server and etcd then advertise an address that moves to other hosts.
 */
function advertiseChecks({ address }: VipFacts, facts: DoctorFacts): readonly Check[] {
  if (ipFamily(address) !== 6) return [];
  const flag = "this host's own address as --apiserver-advertise-address";
  if (facts.advertisedAddresses?.includes(address)) {
    const message = `the API server or etcd advertises the VIP ${address} as this host's address`;
    return [warn('vip-advertised', message, `set this node up again, and give kubeadm ${flag}`)];
  }
  const isAwaited = 'value' in facts.status && facts.status.value?.waitingFor != null;
  if (!isAwaited || facts.routesOnlyIpv6 !== true) return [];
  const message = `Kubernetes can take the VIP ${address} for this host's own address`;
  return [warn('vip-advertised', message, `set --node-ip, and give kubeadm ${flag}`)];
}

/** Checks for address conflicts: only the holder may reply for a VIP. */
function duplicate({ address, answering }: VipFacts, { status, isRoot }: DoctorFacts): Check {
  const name = 'vip-duplicate';
  if ('unknown' in answering) {
    const hint = isRoot ? 'bring the link up, with CAP_NET_RAW for doctor' : 'run doctor as root';
    return warn(name, `${address}: ${answering.unknown}`, hint);
  }
  const macs = answering.value;
  const vip = known(status)?.vips.find((each) => each.address === address);
  const mayAnswer = vip?.heldHere === true ? 0 : 1;
  const whose = macs.join(' and ');
  if (macs.length > mayAnswer) {
    return fail(
      name,
      `${whose} answers for ${address} as well`,
      `remove the address from that host; ${unlessRolledBack}`,
    );
  }
  if (macs.length === 0) return ok(name, `no other host answers for ${address}`);
  if (vip?.holder != null) return ok(name, `only ${whose} answers for ${address}`);
  const hint = 'if that host is not a member, remove the address from it';
  return warn(name, `${whose} answers for ${address}`, hint);
}

function arpChecks(vip: VipFacts, { agentRuns }: DoctorFacts): readonly Check[] {
  const { address, interface: link, sysctls: values } = vip;
  if (link === null) return [];
  if (ipFamily(address) === 6) {
    if ((values.disable_ipv6 ?? 0) === 0) return [];
    const message = `IPv6 is disabled on ${link}, the interface for ${address}`;
    return [fail('sysctl-ipv6', message, `sysctl net.ipv6.conf.${link}.disable_ipv6=0`)];
  }
  const ignore = values.arp_ignore ?? 0;
  const filter = values.arp_filter ?? 0;
  const announce = values.arp_announce ?? ARP_ANNOUNCE_WANTED;
  return [
    answersArp(vip, ignore)
      ? ok('sysctl-arp-ignore', `arp_ignore is ${ignore} on ${link}`)
      : fail(
          'sysctl-arp-ignore',
          `arp_ignore is ${ignore} on ${link}: the kernel would not answer for ${address}`,
          `set net.ipv4.conf.${link}.arp_ignore and net.ipv4.conf.all.arp_ignore to 0 or 1`,
        ),
    filter === 0
      ? ok('sysctl-arp-filter', `arp_filter is off on ${link}`)
      : warn(
          'sysctl-arp-filter',
          `arp_filter is on for ${link}: clients that are routed elsewhere get no answer`,
          `set net.ipv4.conf.${link}.arp_filter and net.ipv4.conf.all.arp_filter to 0`,
        ),
    announce >= ARP_ANNOUNCE_WANTED || !agentRuns
      ? ok('sysctl-arp-announce', `arp_announce is ${announce} on ${link}`)
      : warn(
          'sysctl-arp-announce',
          `arp_announce is ${announce}, and the agent cannot change it: routers on other ` +
            "links may ignore this host's ARP requests",
          `set net.ipv4.conf.all.arp_announce to ${ARP_ANNOUNCE_WANTED}`,
        ),
    reversePathCheck(vip, agentRuns),
  ];
}

function answersArp({ isRouted, isInSubnet, isOnlyAddress }: VipFacts, ignore: number): boolean {
  if (ignore === ARP_IGNORE.all) return false;
  // arp_ignore cannot harm a routed VIP, because the router sends ARP requests only for the host's
  // own address, and never for the VIP.
  if (isRouted) return true;
  if (ignore === ARP_IGNORE.otherSubnets) return isInSubnet === true;
  return ignore !== ARP_IGNORE.hostScope || isOnlyAddress !== true;
}

/**
 * Warns if strict rp_filter drops the packets of some clients. An agent relaxes that setting when
 * it runs, if it is permitted to. A strict setting is therefore a problem only if an agent is
 * running and has not relaxed it.
 */
function reversePathCheck(
  { interface: link, sysctls, otherWays = [] }: VipFacts,
  agentRuns: boolean,
) {
  const name = 'sysctl-rp-filter';
  const filter = sysctls.rp_filter ?? 0;
  const message = `rp_filter is ${filter} on ${link}`;
  if (filter !== RP_FILTER_STRICT || otherWays.length === 0 || !agentRuns) return ok(name, message);
  return warn(
    name,
    `${message}, and the agent cannot change it: packets from clients routed through ` +
      `${otherWays.join(' or ')} are dropped`,
    `set net.ipv4.conf.${link}.rp_filter to 2`,
  );
}

/** Finds frontends whose requested data path is missing or blocked. */
function dataPaths({ status }: DoctorFacts): readonly Check[] {
  const hint = 'fix the reported cause, or set dataPath: auto';
  return (known(status)?.frontends ?? []).flatMap((frontend) => {
    const { name, dataPath, dataPathReason, dataPathTrouble: problem } = frontend;
    if (problem !== undefined)
      return [fail('data-path', `${name} via ${dataPath}: ${problem}`, hint)];
    if (frontend.relayFallback === true) return [relayFallback(frontend)];
    const isMissing = dataPath === 'none' && frontend.requestedDataPath !== 'none';
    return isMissing ? [fail('data-path', `${name}: ${dataPathReason}`, hint)] : [];
  });
}

function sysctls(facts: DoctorFacts): readonly Check[] {
  const frontends = known(facts.status)?.frontends ?? [];
  const routed = frontends.filter(({ dataPath }) => ['nftables', 'ipvs'].includes(dataPath));
  return [
    forwarding(facts, 4),
    forwarding(facts, 6),
    ...conntrackChecks(facts.conntrack, routed.length > 0),
  ];
}

function forwarding(facts: DoctorFacts, family: IpFamily): Check {
  const [name, sysctl, isOn] =
    family === 4
      ? ['sysctl-ip-forward', 'net.ipv4.ip_forward', facts.ipForward]
      : ['sysctl-ip6-forward', 'net.ipv6.conf.all.forwarding', facts.ip6Forward];
  const status = known(facts.status);
  const isOfFamily = ({ address }: { readonly address: string }): boolean =>
    ipFamily(address) === family;
  const proxied = (status?.frontends ?? []).filter((it) => it.missingSysctl && isOfFamily(it));
  const missing = proxied[0]?.missingSysctl;
  if (missing !== undefined) {
    return warn(
      name,
      `${missing} is 0, so the slower proxy serves ${abridged(proxied.map((it) => it.name))}`,
      `set dataPath: proxy to accept this, or set ${missing}=1 in /etc/sysctl.d, with a firewall ` +
        'rule that keeps this host from becoming a router (see the guide "Load balancing")',
    );
  }
  if (isOn) return ok(name, `${sysctl} is on`);
  if (status?.services?.proxy === 'ready' && status.services.vips.some(isOfFamily)) {
    const message = `${sysctl} is 0, so this node cannot forward the clients of Services to pods`;
    return warn(name, message, `set ${sysctl}=1 in /etc/sysctl.d, as Kubernetes requires`);
  }
  return ok(name, `${sysctl} is off, and nothing needs it`);
}

function conntrackChecks(conntrack: DoctorFacts['conntrack'], isUsed: boolean): readonly Check[] {
  if (conntrack === null) return [];
  const { count, max, establishedSeconds } = conntrack;
  const used = `conntrack holds ${count} of ${max} connections`;
  const capacity =
    count > max * CONNTRACK_SHARE
      ? warn(
          'sysctl-conntrack',
          used,
          'raise net.netfilter.nf_conntrack_max, or new connections are dropped',
        )
      : ok('sysctl-conntrack', used);
  const name = 'sysctl-conntrack-timeout';
  const idle = `conntrack expires idle connections after ${establishedSeconds} s`;
  if (!isUsed || establishedSeconds >= IDLE_WANTED_SECONDS) return [capacity, ok(name, idle)];
  const sysctl = `net.netfilter.nf_conntrack_tcp_timeout_established=${IDLE_WANTED_SECONDS}`;
  return [capacity, warn(name, `${idle}, which breaks idle watches`, `sysctl ${sysctl} or more`)];
}

function portCheck({ port, what, listeners }: DoctorFacts['ports'][number], facts: DoctorFacts) {
  const name = 'port';
  if (listeners.length === 0) {
    if (!facts.agentRuns || what === 'vip') return ok(name, `${port} is free (${what})`);
    if ((facts.agentError ?? facts.aside ?? null) !== null)
      return ok(name, `no process listens on ${port} yet (${what})`);
    return fail(name, `no process listens on ${port} (${what})`, agentHint(facts, 'readLog'));
  }
  const described = listeners.map(
    ({ address, program }) => `${program ?? 'somebody'} on ${address}`,
  );
  const names = [...new Set(described)].join(', ');
  const vips = new Set(facts.vips.map(({ address }) => address));
  if (what === 'vip') {
    const onVip = listeners.filter(({ address }) => vips.has(address));
    if (onVip.length === 0)
      return ok(name, `${port} is also used by ${names}: the frontend takes precedence on the VIP`);
    return warn(
      name,
      `${port} of a VIP is in use by ${names}`,
      'stop that process, or change the frontend port',
    );
  }
  if (facts.agentRuns) return ok(name, `${port} is used by the agent (${what})`);
  return fail(
    name,
    `${port} (${what}) is in use by ${names}`,
    'stop that process, or change agent.yaml',
  );
}

function certificates(facts: DoctorFacts): readonly Check[] {
  const { certificates: found, status, wallNowMs, isRoot } = facts;
  if (known(status) === null && 'value' in status) return [];
  if ('unknown' in found) {
    if (!isRoot) return [warn('certificate', found.unknown, 'run doctor as root')];
    return [fail('certificate', found.unknown, 'restore the files, or reset and rejoin')];
  }
  const caEnds = found.value.find(({ isCa }) => isCa)?.notAfterMs ?? Number.POSITIVE_INFINITY;
  return found.value.map(({ what, isCa, notBeforeMs, notAfterMs }) => {
    // No certificate is valid for longer than its CA. If this one expires together with the CA, a
    // renewed one would too, so the CA must be rotated instead.
    const remedy = notAfterMs >= caEnds ? 'holdfast cert rotate-ca' : 'holdfast cert renew';
    const days = Math.floor((notAfterMs - wallNowMs) / DAY_MS);
    const until = `${what} is valid until ${new Date(notAfterMs).toISOString()}, ${days} days`;
    if (wallNowMs > notAfterMs) return fail('certificate', `${what} has expired`, remedy);
    if (wallNowMs < notBeforeMs) {
      return fail('certificate', `${what} is not valid yet`, 'set the clock of this host');
    }
    if (isCa === true) {
      const isDue = notAfterMs - wallNowMs <= YEAR_AHEAD_MS;
      return isDue ? warn('certificate', until, remedy) : ok('certificate', until);
    }
    const used = (wallNowMs - notBeforeMs) / (notAfterMs - notBeforeMs);
    return used > RENEWAL_OVERDUE_SHARE
      ? warn('certificate', `${until}, and was not renewed in time`, remedy)
      : ok('certificate', until);
  });
}

function unit({ unit: found, hasSystemd, inPod }: DoctorFacts): Check {
  const name = 'unit';
  if (inPod === true) return ok(name, 'Kubernetes runs the agent');
  if (found === null) {
    const message = hasSystemd ? 'holdfast.service is not installed' : 'systemd is not running';
    const hint = '`holdfast unit > /etc/systemd/system/holdfast.service`';
    return warn(
      name,
      message,
      `use the packaged unit, which restarts the agent and cleans up: ${hint}`,
    );
  }
  const missing = UNIT_LINES.filter((line) => !new RegExp(`^${line}`, 'm').test(found.text));
  if (missing.length === 0) return ok(name, `${found.path} is installed and hardened`);
  return warn(name, `${found.path} lacks ${missing.join(', ')}`, 'install the packaged unit');
}

function foreign(facts: DoctorFacts): readonly Check[] {
  const { foreign: found } = facts;
  return [
    ...found.addresses.map(({ address, interface: link, remedy }) =>
      fail(
        'foreign-address',
        `${address} is configured on ${link} outside Holdfast`,
        remedy ?? remedyOf('vip-unmanaged'),
      ),
    ),
    ...(found.files ?? []).map(({ address, file }) =>
      warn(
        'foreign-file',
        `${file} configures ${address}: after a reboot, two hosts may answer until the ` +
          'agent starts',
        'remove the address from the file, or delete the file',
      ),
    ),
    ...(found.savedTables ?? []).map(savedFirewall),
    ...found.otherVipManagers.map((manager) =>
      warn(
        'foreign-rival',
        `${manager} runs here as well`,
        'check that it does not manage the same VIP',
      ),
    ),
    foreignPrograms(found.programs, facts),
    ...foreignChains(found.chains, facts),
  ];
}

/** The hint for a fact that could not be collected. */
function recheckHint(found: { readonly cause?: string }, { isRoot, load }: DoctorFacts): string {
  if (found.cause === 'slow')
    return withLoadHint(load, 'run doctor again: the ruleset may be very large');
  if (found.cause === 'missing') return 'install nftables';
  if (found.cause === 'crashed') return 'install nftables 1.1.2 or later';
  return isRoot ? 'give doctor CAP_NET_ADMIN and CAP_BPF' : 'run doctor as root';
}

function foreignPrograms(found: DoctorFacts['foreign']['programs'], facts: DoctorFacts): Check {
  const name = 'foreign-programs';
  if ('unknown' in found) return warn(name, found.unknown, recheckHint(found, facts));
  const theirs = found.value.filter(({ count }) => count > 0);
  if (theirs.length === 0) return ok(name, 'no other TCX programs are attached to a VIP interface');
  const where = theirs.map(({ interface: link, count }) => `${count} on ${link}`).join(', ');
  return ok(name, `other TCX programs are attached (${where}); the fence runs before them`);
}

function foreignChains(
  found: DoctorFacts['foreign']['chains'],
  facts: DoctorFacts,
): readonly Check[] {
  const name = 'foreign-rules';
  if ('unknown' in found) return [warn(name, found.unknown, recheckHint(found, facts))];
  const problems = found.value.flatMap((chain) => {
    const problem = chainProblem(chain, facts.foreign.openChains ?? []);
    return problem === null ? [] : [problem];
  });
  return problems.length > 0 ? problems : [ok(name, 'no conflicting firewall rules found')];
}

function chainProblem(
  { family, table, name, hook, policy }: BaseChain,
  openChains: readonly string[],
): Check | null {
  const which = `${family} ${table} ${name}`;
  const id = 'foreign-rules';
  if (family === 'arp') {
    // Calico's ARP table needs no warning, because it filters only the interfaces of pods.
    if (table === 'calico-arp' && policy === 'accept') return null;
    return warn(id, `the chain ${which} filters ARP`, 'check that it accepts ARP for the VIP');
  }
  if (family === 'netdev') {
    return warn(id, `the chain ${which} filters an interface`, 'check that it accepts VIP traffic');
  }
  if (policy !== 'drop') return null;
  if (hook === 'output') {
    return warn(id, `the chain ${which} drops output`, 'accept output to lo, and tcp port 7443');
  }
  if (hook !== 'input' || openChains.includes(which)) return null;
  return warn(id, `the chain ${which} drops input`, 'accept tcp port 7443 and the frontend ports');
}

function relayFallback({ name, dataPath, dataPathReason }: FrontendStatus): Check {
  return warn(
    'data-path',
    `${name} uses ${dataPath} instead of relay, so its connections are reset when the VIP moves, ` +
      `and backends do not see client addresses (${dataPathReason})`,
    `fix the reported cause, or set dataPath: ${dataPath} to accept this`,
  );
}
