/**
 * Collects the facts for `doctor`. Slow probes (links, peers, the disk) run concurrently, each with
 * a generous timeout.
 */

import { existsSync, readdirSync, readFileSync, statfsSync } from 'node:fs';
import { open, rm } from 'node:fs/promises';
import { availableParallelism, loadavg, release } from 'node:os';
import { join } from 'node:path';
import type { Clock } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import { hostOf, ipFamily } from '../../base/ip.ts';
import { isOnlyAddress } from '../../base/only-address.ts';
import { probeTcp } from '../../base/tcp-probe.ts';
import { type CommonOptions, type Context, pathsOf } from '../../cli-common/context.ts';
import { announcementOf } from '../../cluster/spec/routing.ts';
import { withoutSpeakers } from '../../cluster/state/roles.ts';
import type { MemberStatus, StatusDocument } from '../../cluster/status/document.ts';
import type { AgentConfig } from '../../config/agent-config.ts';
import { readAgentConfigIfThere } from '../../config/agent-file.ts';
import { DEFAULT_GRPC_PORT, DEFAULT_HTTP_PORT, parseEndpoint } from '../../config/endpoint.ts';
import type { Paths } from '../../config/paths.ts';
import { PROBED_GUARDS, probeGuards } from '../../linux/fence/guard-probe.ts';
import { filesNaming } from '../../linux/host/address-files.ts';
import { bridgeBeforePods } from '../../linux/host/bridge-filter.ts';
import { savedTables } from '../../linux/host/firewall-files.ts';
import {
  clockSynchronized,
  conntrackUsage,
  foreignChains,
  foreignPrograms,
  inspectAsync,
  linkSysctl,
  listenersOn,
  lockableBytes,
  running,
  sysctl,
} from '../../linux/host/inspection.ts';
import { FORWARDING } from '../../linux/host/ip-forwarding.ts';
import { settingOf } from '../../linux/host/sysctls.ts';
import { hasKubeIpvsDevice } from '../../linux/ipvs/kube-proxy.ts';
import { createAddressTable } from '../../linux/netlink/address-table.ts';
import { ruleSources } from '../../linux/netlink/routing-rules.ts';
import { createPacketLink } from '../../linux/packets/packet-link.ts';
import {
  missingAmong,
  type Rights,
  rightsIn,
  rightsOfUnit,
  UNIT_RIGHTS,
} from '../../linux/process/capabilities.ts';
import { readPki } from '../../pki/files.ts';
import { parseCertificates } from '../../pki/inspect.ts';
import { hasLeftIpvsMode, httpGet } from '../../services/holder/proxy-probes.ts';
import { placeVips } from '../../vip/agent/placement.ts';
import { probeCodec } from '../../vip/frames.ts';
import { isNear } from '../../vip/interface-choice.ts';
import type { Link, VipPlacement } from '../../vip/ports.ts';
import { unmanagedOf, unmanagedRemedy } from '../../vip/unmanaged.ts';
import { askAgent } from './agent.ts';
import { apiServerOf } from './api-server.ts';
import type { CertificateFacts, DiskFacts, DoctorFacts, VipFacts } from './facts.ts';
import { openChains } from './firewall.ts';
import { gatherDeadNodes } from './gather-dead-nodes.ts';
import { advertisedAddresses, kubeletPicksIpv6, routesOnlyIpv6 } from './kubelet.ts';
import { patiently } from './patience.ts';
import { otherReplyLink } from './return-path.ts';

/**
 * How long to wait for a reply to an ARP or NDP probe. A neighbor normally replies within a
 * millisecond, but may be busy.
 */
const PROBE_MS = 200;
/**
 * The timeout for a test connection. It allows for the SYN retransmissions after one and three
 * seconds, and for a busy peer.
 */
const CONNECT_MS = 5_000;
/** The number of test writes, and their total time budget. */
const SYNCS = 5;
const SYNCS_MS = 60;
const SYNC_BYTES = 4096;
/** The unit search path, highest precedence first (systemd.unit(5)). */
const UNIT_FOLDERS = ['/etc', '/run', '/usr/lib', '/lib'].map((at) => `${at}/systemd/system`);
const UNIT = 'holdfast.service';
const OTHER_VIP_MANAGERS = ['keepalived', 'kube-vip', 'ucarp', 'vrrpd'];

interface Host {
  readonly links: readonly Link[];
  readonly ours: readonly VipPlacement[];
}

export async function gather(context: Context, options: CommonOptions): Promise<DoctorFacts> {
  const { clock } = context;
  const paths = pathsOf(options);
  const agent = await patiently(context, 'the agent', askAgent(context, options));
  const document = 'value' in agent.status ? agent.status.value : null;
  const config = await readAgentConfigIfThere(paths.config).catch(() => null);
  const host = readHost(clock);
  const placed = config?.role === 'speaker' ? [] : placements(document, config, host.links);
  const unit = readUnit();
  const rights = unit === null ? UNIT_RIGHTS : rightsOfUnit(unit.text);
  const isRoot = process.geteuid?.() === 0;
  // The check for dead nodes needs root, an agent and a quorum. It is skipped silently without
  // them, because other checks report which one is missing.
  const canAskLeader = isRoot && agent.agentRuns && !agent.agentError && document?.cluster.quorum;
  const [[guards, chains], answering, peers, disk, deadNodes] = await Promise.all([
    patiently(context, 'nft', Promise.all([guardsOf(document, rights), foreignChains()])),
    Promise.all(placed.map((vip) => askFor(clock, vip, host.links))),
    Promise.all(
      peersOf(document).map((peer) =>
        patiently(context, `${peer.name} at ${peer.address}`, connectTo(clock, peer)),
      ),
    ),
    patiently(
      context,
      'the disk',
      inspectAsync(() => measureDisk(clock, paths)),
    ),
    canAskLeader
      ? patiently(context, 'the other nodes', gatherDeadNodes(context, options, document)).catch(
          (error: unknown) => ({ unknown: describeError(error) }),
        )
      : null,
  ]);
  const addresses = placed.map(({ address }) => address);
  const sources = ruleSources();
  const vips = placed.map((vip, i): VipFacts => {
    const silent = { unknown: 'cannot probe: the VIP has no interface' };
    const link = host.links.find(({ name }) => name === vip.interface);
    return {
      ...vip,
      answering: answering[i] ?? silent,
      sysctls: sysctlsOf(vip),
      otherWays: otherWaysOf(vip, host.links),
      isInSubnet: link !== undefined && isNear(vip.address, link),
      replyLink: otherReplyLink(vip, host.links, sources),
      isOnlyAddress: link?.loopback === false && isOnlyAddress(vip.address, link, addresses),
    };
  });
  const on = vips.flatMap(({ address, interface: link }) =>
    link === null || !host.links.some(({ name }) => name === link)
      ? []
      : [{ address, interface: link }],
  );
  const dropsInput =
    'value' in chains && chains.value.some((it) => it.hook === 'input' && it.policy === 'drop');
  return {
    wallNowMs: clock.wallNow(),
    isRoot,
    deadNodes,
    sharedLan: sharedLanOf(document, host.links),
    load: (loadavg()[0] ?? 0) / availableParallelism(),
    ...agent,
    guards,
    missingCapabilities: agent.agentRuns ? [] : missingWithin(rights),
    lockableBytes: lockableBytes(),
    kernelRelease: release(),
    vips,
    conntrack: conntrack(),
    ...(await kubeIpvsArp()),
    podBridge: bridgeBeforePods((document?.members ?? []).map(({ address }) => hostOf(address))),
    advertisedAddresses: advertisedAddresses(),
    routesOnlyIpv6: routesOnlyIpv6(host.links),
    kubeletPicksIpv6: kubeletPicksIpv6(host.links),
    ipForward: settingOf(FORWARDING[4]) !== '0',
    ip6Forward: ![null, '0'].includes(settingOf(FORWARDING[6])),
    ports: ports(document, config),
    peers,
    clockSynchronized: clockSynchronized(),
    disk,
    certificates: await inspectAsync(async () => certificates(paths)),
    unit,
    inPod: context.environment.watchdogFile !== undefined,
    hasSystemd: existsSync('/run/systemd/system'),
    foreign: {
      chains,
      openChains: dropsInput
        ? await openChains(document, memberPort(config), host.links).catch(() => [])
        : [],
      programs: foreignPrograms(on),
      addresses: unmanaged(vips, host),
      files: vips.flatMap(({ address }) => filesNaming(address).map((file) => ({ address, file }))),
      savedTables: savedTables(),
      otherVipManagers: running(OTHER_VIP_MANAGERS),
    },
    apiServer: agent.agentRuns ? await apiServerOf(context, options) : null,
  };
}

/**
 * Lists the guards, such as the fences, as the running agent reports them. Without an agent, tests
 * which guards an agent with these privileges would get.
 */
async function guardsOf(
  document: StatusDocument | null,
  rights: Rights,
): Promise<DoctorFacts['guards']> {
  const reported = document?.self.guards ?? [];
  if (reported.length > 0) return { from: 'agent', list: reported };
  const gaps = await probeGuards(rights);
  const list = PROBED_GUARDS.map((name) => {
    const gap = gaps.find(({ guard }) => guard === name);
    const { problem = null, remedy = null, slow = false } = gap ?? {};
    return { name, problem, cure: remedy, slow };
  });
  return { from: 'probe', list };
}

/** The capabilities that an agent started from here with these privileges would lack. */
function missingWithin(rights: Rights): readonly string[] {
  const own = rightsIn();
  return missingAmong(new Set([...rights].filter((name) => own.has(name))));
}

function readHost(clock: Clock): Host {
  using table = createAddressTable(clock);
  return { links: table.links(), ours: table.ours() };
}

type Placed = Pick<VipFacts, 'address' | 'interface' | 'problem' | 'isRouted'>;

/**
 * The interface of each VIP, chosen as the agent would choose it. Empty while this host has no
 * spec.
 */
function placements(
  document: StatusDocument | null,
  config: AgentConfig | null,
  links: readonly Link[],
): readonly Placed[] {
  const local = config ?? { interface: null, interfaces: {} };
  const vips = (document?.vips ?? []).map(
    ({ address, interface: link, interfaceFrom, ...vip }) => ({
      ...announcementOf(vip),
      address,
      interface: interfaceFrom === 'subnet' ? null : link,
      onConflict: 'defend' as const,
    }),
  );
  return placeVips(vips, links, local);
}

async function askFor(
  clock: Clock,
  vip: Placed,
  links: readonly Link[],
): Promise<VipFacts['answering']> {
  const { address, interface: link } = vip;
  if (link === null || !links.some(({ name, up }) => name === link && up)) {
    return { unknown: 'cannot probe: its interface is not up' };
  }
  return inspectAsync(async () => {
    const packets = createPacketLink(clock, probeCodec);
    const answers = await packets.probe(link, { addresses: [address], waitMs: PROBE_MS });
    return answers.get(address) ?? [];
  });
}

function sharedLanOf(document: StatusDocument | null, links: readonly Link[]): string | undefined {
  const others = peersOf(document).map(({ address }) => hostOf(address));
  return links.find((link) => !link.loopback && others.some((it) => isNear(it, link)))?.name;
}

async function kubeIpvsArp(): Promise<Pick<DoctorFacts, 'kubeIpvsArp'>> {
  if (!hasKubeIpvsDevice()) return {};
  const read = (name: string): number => linkSysctl('ipv4', 'all', name);
  const isLeftover = await hasLeftIpvsMode(httpGet);
  return {
    kubeIpvsArp: { ignore: read('arp_ignore'), announce: read('arp_announce'), isLeftover },
  };
}

function sysctlsOf({ address, interface: link }: Placed): Readonly<Record<string, number>> {
  if (link === null) return {};
  const [family, names] =
    ipFamily(address) === 6
      ? (['ipv6', ['disable_ipv6']] as const)
      : (['ipv4', ['arp_ignore', 'arp_announce', 'arp_filter', 'rp_filter']] as const);
  return Object.fromEntries(names.map((name) => [name, linkSysctl(family, link, name)]));
}

/**
 * The interfaces other than the VIP's through which this host may reply to its clients: that of the
 * default route, and any that are in the VIP's subnet too.
 */
function otherWaysOf({ address, interface: own }: Placed, links: readonly Link[]): string[] {
  const family = ipFamily(address);
  return links
    .filter((link) => link.name !== own && link.mac !== null)
    .filter(
      (link) => isNear(address, link) || (family !== null && link.defaultRouteOf.includes(family)),
    )
    .map(({ name }) => name);
}

function peersOf(document: StatusDocument | null): readonly MemberStatus[] {
  const members = withoutSpeakers(document?.members ?? []);
  return members.filter(({ name }) => name !== document?.self.name);
}

async function connectTo(
  clock: Clock,
  { name, address }: MemberStatus,
): Promise<DoctorFacts['peers'][number]> {
  const endpoint = parseEndpoint(address, DEFAULT_GRPC_PORT);
  if (endpoint === null) return { name, address, problem: 'not HOST:PORT' };
  const outcome = await probeTcp(
    clock,
    { address: endpoint.host, port: endpoint.port },
    CONNECT_MS,
  );
  if (outcome.kind === 'connected') return { name, address, problem: null };
  const silence =
    `no connection within ${CONNECT_MS / 1_000} s: the host is down, unreachable ` +
    'or overloaded';
  return {
    name,
    address,
    problem: outcome.kind === 'timeout' ? silence : whyNoConnection(outcome.code),
  };
}

function whyNoConnection(code: string): string {
  if (code === 'ECONNREFUSED') return 'connection refused: no agent is listening';
  if (code === 'EHOSTUNREACH' || code === 'ENETUNREACH') {
    return `no connection: the host is unreachable (${code})`;
  }
  return `no connection: ${code}`;
}

async function measureDisk(clock: Clock, paths: Paths): Promise<DiskFacts> {
  const path = existsSync(paths.dataDir) ? paths.dataDir : join(paths.dataDir, '..');
  const { bavail, bsize } = statfsSync(path);
  const file = join(path, `.holdfast-doctor-${process.pid}`);
  const handle = await open(file, 'wx', 0o600);
  const took: number[] = [];
  try {
    const begun = clock.now();
    while (took.length < SYNCS && clock.now() - begun < SYNCS_MS) {
      const at = clock.now();
      await handle.write(Buffer.alloc(SYNC_BYTES));
      await handle.datasync();
      took.push(clock.now() - at);
    }
  } finally {
    await handle.close();
    await rm(file, { force: true });
  }
  took.sort((a, b) => a - b);
  const median = took[Math.floor(took.length / 2)] ?? 0;
  return { path, freeBytes: bavail * bsize, fsyncMs: { median, max: took.at(-1) ?? 0 } };
}

function conntrack(): DoctorFacts['conntrack'] {
  const usage = conntrackUsage();
  const establishedSeconds = sysctl(['net/netfilter/nf_conntrack_tcp_timeout_established']);
  return usage === null || establishedSeconds === null ? null : { ...usage, establishedSeconds };
}

function memberPort(config: AgentConfig | null): number {
  return parseEndpoint(config?.listen ?? '', DEFAULT_GRPC_PORT)?.port ?? DEFAULT_GRPC_PORT;
}

function ports(document: StatusDocument | null, config: AgentConfig | null): DoctorFacts['ports'] {
  const http =
    parseEndpoint(config?.http.listen ?? '', DEFAULT_HTTP_PORT)?.port ?? DEFAULT_HTTP_PORT;
  const frontends = (document?.frontends ?? []).map(({ port }) => port);
  const wanted = [
    { port: memberPort(config), what: 'members' },
    { port: http, what: 'http' },
    ...[...new Set(frontends)].map((port) => ({ port, what: 'vip' })),
  ];
  const listeners = listenersOn(wanted.map(({ port }) => port));
  return wanted.map(({ port, what }) => ({
    port,
    what,
    listeners: listeners.filter((each) => each.port === port),
  }));
}

function certificates(paths: Paths): readonly CertificateFacts[] {
  const { certificate, ca } = readPki(paths.pki);
  return [
    ["this node's certificate", certificate, false] as const,
    ["the cluster's CA", ca.certificate, true] as const,
  ].flatMap(([what, pem, isCa]) => {
    const [leaf] = parseCertificates(pem) ?? [];
    if (leaf === undefined) return [];
    const { validFromDate, validToDate } = leaf;
    return [
      { what, isCa, notBeforeMs: validFromDate.getTime(), notAfterMs: validToDate.getTime() },
    ];
  });
}

/** The unit and its drop-ins, read from their files. */
function readUnit(): DoctorFacts['unit'] {
  const path = UNIT_FOLDERS.map((folder) => join(folder, UNIT)).find((file) => existsSync(file));
  if (path === undefined) return null;
  const dropIns = UNIT_FOLDERS.map((folder) => join(folder, `${UNIT}.d`))
    .filter((folder) => existsSync(folder))
    .flatMap((folder) => readdirSync(folder).map((name) => join(folder, name)))
    .filter((file) => file.endsWith('.conf'));
  try {
    const text = [path, ...dropIns].map((file) => readFileSync(file, 'utf8')).join('\n');
    return { path, text };
  } catch {
    return { path, text: '' };
  }
}

/** The VIPs that another program has added to this host's interfaces. */
function unmanaged(
  vips: readonly Placed[],
  { links, ours }: Host,
): DoctorFacts['foreign']['addresses'] {
  const addresses = vips.map(({ address }) => address);
  return unmanagedOf(addresses, links, ours).map((vip) => ({
    address: vip.address,
    interface: vip.interface,
    remedy: unmanagedRemedy(vip, filesNaming(vip.address)),
  }));
}
