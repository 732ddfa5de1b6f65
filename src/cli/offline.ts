/**
 * Builds the status from this host's disk and kernel when no agent responds, and marks it as
 * incomplete. It never waits, and reports whatever cannot be read as a warning.
 */
import { alarmFromLine } from '../base/alarm.ts';
import type { Clock } from '../base/clock.ts';
import { describeError, errorCode, OperatingError } from '../base/errors.ts';
import type { Detection } from '../cluster/findings/finding.ts';
import type { SpecDocument } from '../cluster/operations.ts';
import { specToDocument } from '../cluster/spec/document.ts';
import type { ClusterState } from '../cluster/state/state.ts';
import { replay } from '../cluster/state/state-machine.ts';
import type { StatusDocument, VipStatus } from '../cluster/status/document.ts';
import { type OfflineFacts, offlineStatus } from '../cluster/status/status.ts';
import type { Paths } from '../config/paths.ts';
import { version } from '../config/version.ts';
import { createAddressTable } from '../linux/netlink/address-table.ts';
import { asideReason } from '../storage/aside.ts';
import { readIdentity } from '../storage/data-dir.ts';
import { readOffline } from '../storage/read-offline.ts';
import type { VipPlacement } from '../vip/ports.ts';

interface Disk {
  readonly self: OfflineFacts['self'];
  readonly state: ClusterState | null;
  readonly term: number | null;
  /** Disk problems that made the result incomplete. */
  readonly warnings: readonly string[];
}

/**
 * The errors of a full or read-only disk. They occur even though the status only reads, because
 * opening the Raft log needs write access.
 */
const unwritable: ReadonlySet<string | undefined> = new Set(['data-unusable', 'data-not-writable']);

/**
 * @param stalled an agent is running but unresponsive, so do not suggest starting one
 * @throws OperatingError `data-missing` and others if this host is not a node, or its data is
 *   corrupt
 */
export async function readStatusOffline(
  paths: Paths,
  clock: Clock,
  stalled: boolean,
  isPod = false,
): Promise<StatusDocument> {
  const disk = await readDisk(paths);
  const kernel = readKernel(clock);
  const aside = asideReason(paths.dataDir);
  const left = kernel.held.map(
    ({ address }): Detection => ({
      code: 'vip-left-behind',
      subject: address,
      message: `${address} is still on this host`,
    }),
  );
  const unread = [...disk.warnings, ...kernel.warnings].map((line) => ({
    ...alarmFromLine('host-unreadable', line),
    subject: line,
  }));
  const detections = [whyAway(aside, stalled), ...(stalled ? [] : left), ...unread];
  const document = offlineStatus({ ...disk, version, heldHere: kernel.held, detections, isPod });
  if (!stalled || document.vips.length > 0) return document;
  // The unresponsive agent has locked the Raft log, so the spec's VIPs cannot be read. But the
  // kernel shows which VIPs this host holds.
  return { ...document, vips: kernel.held.map(heldVip) };
}

function whyAway(aside: string | null, stalled: boolean): Detection {
  if (aside !== null) return alarmFromLine('agent-excluded', aside);
  return stalled
    ? { code: 'agent-unresponsive', message: 'the agent runs but did not answer' }
    : { code: 'agent-stopped', message: 'the agent is not running on this host' };
}

/**
 * The spec as it was last written here.
 *
 * @throws OperatingError `spec-unknown`, and as {@link readStatusOffline}
 */
export async function readSpecOffline(paths: Paths): Promise<SpecDocument> {
  const { state } = await readDisk(paths);
  if (state === null) {
    throw new OperatingError({
      code: 'spec-unknown',
      message: 'cannot read the spec: the Raft log is locked by another process or unreadable',
    });
  }
  const { clusterName, spec, specRevision: revision } = state;
  return specToDocument({ clusterName, revision, spec });
}

/**
 * Why the last agent on this host refused to take part in the cluster, and the remedy. For example,
 * its disk was copied from another member. Null if it took part.
 */
export function whyAside(paths: Paths): string | null {
  return asideReason(paths.dataDir);
}

function heldVip({ address, interface: link }: VipPlacement): VipStatus {
  return {
    address,
    interface: link,
    interfaceFrom: null,
    holder: null,
    heldHere: true,
    since: null,
    reason: 'the VIP is on this host, but fenced while the agent does not renew its lease',
    observedBy: {},
  };
}

async function readDisk(paths: Paths): Promise<Disk> {
  const { clusterId, nodeId: id, name } = await readIdentity(paths.raft);
  const unknown = { self: { id, name, clusterId }, state: null, term: null, warnings: [] };
  try {
    const view = await readOffline(paths.raft);
    if (view.kind === 'locked') return unknown;
    const { snapshot, hard, committed } = view;
    const state = snapshot === undefined ? null : replay(snapshot, committed);
    return { ...unknown, state, term: hard.term };
  } catch (error) {
    if (!unwritable.has(errorCode(error))) throw error;
    return { ...unknown, warnings: [describeError(error)] };
  }
}

function readKernel(clock: Clock): {
  readonly held: readonly VipPlacement[];
  readonly warnings: readonly string[];
} {
  try {
    using table = createAddressTable(clock);
    return { held: table.ours(), warnings: [] };
  } catch (error) {
    const why = describeError(error);
    return { held: [], warnings: [`the addresses of this host cannot be read: ${why}`] };
  }
}
