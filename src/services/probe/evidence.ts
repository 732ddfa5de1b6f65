/** Gathers the evidence for `holdfast service check` on the leader. */
import { OperatingError } from '../../base/errors.ts';
import { canonicalIp, ipFamily } from '../../base/ip.ts';
import { abridged, printable } from '../../base/words.ts';
import { placementReason } from '../../cluster/grants/placement.ts';
import type { ServiceDescription } from '../../cluster/service-probes.ts';
import type { Allocation } from '../../cluster/state/services.ts';
import { treatment } from '../../cluster/state/serving.ts';
import { type ClusterState, memberById } from '../../cluster/state/state.ts';
import { allocationAt, controlPlanePool } from '../../cluster/state/vip-services.ts';
import type { ServicesStatus, ServiceVipStatus } from '../../cluster/status/document.ts';
import type { NodeId } from '../../raft/types.ts';
import type { Evidence, VipEvidence } from './check.ts';
import { chooseProbers, isProbed, probeOf, type Snapshot, tcpPortsOf, usesArp } from './groups.ts';
import { fromAll, type RunProbes } from './trials.ts';

const MAX_PORTS = 4;
const MAX_OTHER_MEMBERS = 3;
const REPEATS = 4;
/**
 * How many times each ARP probe is sent. That is fewer than for SYN probes, because the holder must
 * reply to every prober, and its switch port may limit the rate of ARP packets.
 */
const ARP_REPEATS = 2;
const MAX_TEXT_CHARS = 512;

export interface EvidenceDeps {
  readonly run: RunProbes;
  /** Null while the controller has no view of Kubernetes. */
  readonly describe: (name: string) => Promise<readonly ServiceDescription[] | null>;
  /** Undefined if the member does not answer. */
  readonly statusOf: (id: NodeId, allServices: boolean) => Promise<ServicesStatus | undefined>;
}

export async function gatherEvidence(
  deps: EvidenceDeps,
  snapshot: Snapshot,
  nameOrVip: string,
): Promise<Evidence> {
  const { state, selfId } = snapshot;
  const name = serviceAt(state, nameOrVip) ?? nameOrVip;
  const [descriptions, own] = await Promise.all([deps.describe(name), deps.statusOf(selfId, true)]);
  const served = (own?.vips ?? [])
    .flatMap(({ services }) => services)
    .filter((key) => key === name || key.endsWith(`/${name}`));
  const keys = [...new Set([...served, ...(descriptions ?? []).map(({ key }) => key)])].sort();
  const [key] = keys;
  if (key === undefined) throw notFound(state, name, descriptions !== null);
  if (keys.length > 1) {
    throw new OperatingError({
      code: 'service-ambiguous',
      message: `several Services have this name: ${abridged(keys)}`,
      hint: 'give it as NAMESPACE/NAME',
    });
  }
  const vips = (own?.vips ?? [])
    .filter(({ services }) => services.includes(key))
    .sort((a, b) => Number(ipFamily(a.address)) - Number(ipFamily(b.address)))
    .flatMap((status) => {
      const vip = allocationAt(state, status.address);
      if (vip === undefined) return [];
      return examine(
        deps,
        snapshot,
        { ...vip, services: vip.services.filter((it) => it.key === key) },
        status,
      );
    });
  return { state, key, description: descriptions?.[0] ?? null, vips: await Promise.all(vips) };
}

/** The Service that has this VIP; null if `text` is no IP address. */
function serviceAt(state: ClusterState, text: string): string | null {
  const address = canonicalIp(text);
  if (address === null) return null;
  const keys = allocationAt(state, address)?.services.map(({ key }) => key) ?? [];
  if (keys[0] !== undefined && keys.length === 1) return keys[0];
  throw new OperatingError(
    keys.length === 0
      ? {
          code: 'service-not-found',
          message: `no Service has the VIP ${address}`,
          hint: 'see `holdfast service list`',
        }
      : {
          code: 'service-ambiguous',
          message: `several Services share ${address}: ${abridged(keys)}`,
          hint: 'give one of them as NAMESPACE/NAME',
        },
  );
}

async function examine(
  { run, statusOf }: EvidenceDeps,
  snapshot: Snapshot,
  vip: Allocation,
  status: ServiceVipStatus,
): Promise<VipEvidence> {
  const { address } = vip;
  const { spec, services } = snapshot.state;
  const pool = spec.pools?.find(({ name }) => name === vip.pool);
  const shared = vip.pool === controlPlanePool && spec.vips.find((it) => it.address === address);
  const owner = shared ? snapshot.selfId : services?.assignments.get(address)?.owner;
  const holder = (status.holder && owner) ?? null;
  const nameOf = (id: NodeId): string => memberById(snapshot.state, id)?.name ?? id;
  const placement = shared
    ? 'a control-plane VIP stays with the leader'
    : services && placementReason(services, snapshot.hosts, vip, nameOf);
  const known = {
    status,
    holder,
    ...(placement && { placement }),
    usesArp: shared ? shared.announce === undefined : pool === undefined || usesArp(pool),
  };
  if (holder === null) return { ...known, results: [], host: null };
  const others = [...snapshot.hosts.keys()].filter(
    (id) => id !== holder && treatment(snapshot.statesOf(id, vip), 'takes') === '-',
  );
  const targets = [holder, ...others.slice(0, pool && isProbed(pool) ? MAX_OTHER_MEMBERS : 0)];
  const probes = tcpPortsOf(vip)
    .slice(0, MAX_PORTS)
    .flatMap((port) => targets.map((id) => probeOf('syn', { address, port }, id)));
  const arp = known.usesArp ? [probeOf('arp', { address, port: 0 }, holder)] : [];
  const [results, reply] = await Promise.all([
    fromAll({ ids: chooseProbers(snapshot, vip), run }, [
      ...repeated(probes, REPEATS),
      ...repeated(arp, ARP_REPEATS),
    ]),
    statusOf(holder, true),
  ]);
  return { ...known, results, host: reply ? hostFacts(reply, vip) : null };
}

function repeated<T>(items: readonly T[], length: number): T[] {
  return Array.from({ length }, () => items).flat();
}

/**
 * The holder may be a speaker, which is trusted less than a voter. So the text of its reply is
 * shortened and made printable.
 */
function hostFacts(
  { proxy, serviceProxy, admitsAllPorts, reversePath, returnPath, vips }: ServicesStatus,
  { address, pool }: Allocation,
): VipEvidence['host'] {
  const text = (value: unknown): string => printable(String(value), MAX_TEXT_CHARS);
  const own = Array.isArray(vips) ? vips.find((it) => it?.address === address) : undefined;
  const known = {
    proxy,
    ...(admitsAllPorts === true && { admitsAllPorts }),
    ...(serviceProxy && { serviceProxy }),
    ...(own?.holderState && { state: text(own.holderState) }),
  };
  if (!Array.isArray(reversePath)) return { ...known, reversePath: undefined };
  const found = ipFamily(address) === 4 && reversePath.find((it) => it?.pool === pool);
  const detour = (Array.isArray(returnPath) ? returnPath : []).find(
    (it) => it?.pool === pool && it.family === ipFamily(address),
  );
  return {
    ...known,
    ...(detour && {
      returnPath: {
        message: text(detour.message),
        hint: text(detour.hint),
        isFault: detour.isFault === true,
      },
    }),
    reversePath: found ? [{ pool, message: text(found.message), hint: text(found.hint) }] : [],
  };
}

function notFound(state: ClusterState, name: string, hasList: boolean): OperatingError {
  const shown = printable(name, MAX_TEXT_CHARS);
  if (hasList) {
    return new OperatingError({
      code: 'service-not-found',
      message: `there is no Service ${shown} of type LoadBalancer`,
      hint: 'see `kubectl get services --all-namespaces`',
    });
  }
  const isConnected = state.kubernetes !== undefined;
  return new OperatingError({
    code: 'service-not-found',
    message:
      `${shown} has no VIP, and Holdfast ` +
      `${isConnected ? 'cannot reach' : 'is not connected to'} Kubernetes`,
    hint: `run \`holdfast kubernetes ${isConnected ? 'status' : 'connect'}\``,
  });
}
