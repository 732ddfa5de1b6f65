/**
 * Verifies at startup that this host is the member that its data directory belongs to. A copied
 * disk gives two hosts one identity, and they could vote twice and both hold the VIP.
 *
 * The replicated state lists the MACs of the machine that last ran this member, the *original*. A
 * machine with none of those MACs stays out of the cluster, even while the original is off. The
 * reason is that the original may have promised a leader not to vote for anyone else after the disk
 * was copied, and the copy would not know of that promise.
 *
 * Such a machine then looks for the original: it probes the member's address, and asks the leader
 * whether the member is reachable, which works with a leader of any version. If the original is
 * found, this host is a copy. If not, the disk may have been moved to new hardware, which an
 * operator must confirm.
 */
import { type Clock, type Millis, sleep } from '../base/clock.ts';
import { OperatingError } from '../base/errors.ts';
import type { Logger } from '../base/log.ts';
import type { PeerAddress } from '../cluster/ports.ts';
import { withoutSpeakers } from '../cluster/state/roles.ts';
import { type ClusterState, type Member, memberById } from '../cluster/state/state.ts';
import type { StatusDocument } from '../cluster/status/document.ts';
import type { HostMacs } from '../linux/host/macs.ts';
import { parseHostPort } from '../rpc/address.ts';
import type { MemberConnection } from '../rpc/admin/member-client.ts';
import { asideReason, consumeMoveMarker, moveMarkerPath, noteAside } from '../storage/aside.ts';

const RETRY_MS: Millis = 1_000;
const LOG_EVERY_MS: Millis = 60_000;
/**
 * How long to wait before the check if it has failed at an earlier start. systemd restarts the
 * agent after each failure, and this pause keeps a copy from restarting in a tight loop.
 */
const NEXT_START_MS: Millis = 5_000;

export interface CopyCheckDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly nodeId: string;
  /**
   * The replicated state from the data directory; null on a host that has joined, but that the
   * leader has not reached yet.
   */
  readonly state: ClusterState | null;
  /** Read anew in each round, because the interface with the known MAC may be created late. */
  readonly macs: () => HostMacs;
  /** This host's addresses, without VIPs. */
  readonly addresses: ReadonlySet<string>;
  readonly dataDir: string;
  /** The text to append to suggested commands: ` --data-dir DIR` if that flag was given. */
  readonly suffix: string;
  /** @param copy if not null, tells the peer that a copy of this member runs at these addresses */
  readonly connect: (peer: PeerAddress, copy: string | null) => MemberConnection;
  /** The MACs of other hosts that answer ARP or NDP for one of this host's addresses. */
  readonly claimants: (address: string) => Promise<readonly string[]>;
}

/**
 * Resolves when this host may run as the member.
 *
 * @throws OperatingError `node-copied` if the member runs on another host
 */
export async function refuseCopies(deps: CopyCheckDeps): Promise<void> {
  const { clock, log, nodeId, state, dataDir } = deps;
  const self = state === null ? undefined : memberById(state, nodeId);
  if (state === null || self === undefined || isSameMachine(self, deps.macs())) {
    noteAside(dataDir, null);
    return;
  }
  if (asideReason(dataDir) !== null) await sleep(clock, NEXT_START_MS);
  const beganAt = clock.now();
  let loggedAt = Number.NEGATIVE_INFINITY;
  while (!isSameMachine(self, deps.macs())) {
    if (consumeMoveMarker(dataDir)) {
      log.warn('agent.moved', { member: self.name, from: self.macs.join() });
      break;
    }
    const finding = await findOther(deps, state, self, clock.now() - beganAt);
    if (finding !== null) throw await copied(deps, state, self, finding);
    const waits = unconfirmedMove(self, dataDir);
    noteAside(dataDir, waits.line);
    if (clock.now() - loggedAt >= LOG_EVERY_MS) {
      log.warn('agent.waits', { why: waits.line });
      loggedAt = clock.now();
    }
    await sleep(clock, RETRY_MS);
  }
  noteAside(dataDir, null);
}

/** Whether this may be the machine that last ran the member. */
function isSameMachine({ macs: known }: Member, { all, stable }: HostMacs): boolean {
  return known.length === 0 || stable.size === 0 || known.some((mac) => all.has(mac));
}

/** Where the member runs; null if it was not found. */
async function findOther(
  deps: CopyCheckDeps,
  state: ClusterState,
  self: Member,
  elapsedMs: Millis,
): Promise<string | null> {
  const duplicate = await findDuplicate(deps, self);
  if (duplicate !== null) return duplicate;
  const others = withoutSpeakers(state.members).filter(({ id }) => id !== self.id);
  const answers = await Promise.all(others.map((peer) => askLeader(deps, peer, self)));
  // The leader says when it last heard from this member. If that was before this check began, it
  // may have heard this host's previous agent. Only a later contact proves that another host runs
  // as the member.
  const isAlive = answers.some((lastMs) => lastMs !== null && lastMs < elapsedMs);
  return isAlive ? self.address : null;
}

/** Where another host responds at the member's address, or null. */
async function findDuplicate(deps: CopyCheckDeps, self: Member): Promise<string | null> {
  const host = parseHostPort(self.address)?.host ?? '';
  if (deps.addresses.has(host)) {
    const macs = await deps.claimants(host);
    return macs.length === 0 ? null : `${host}, ${macs.join(' and ')}`;
  }
  const status = await statusOf(deps.connect(self, null), { linearizable: false });
  return status === null ? null : self.address;
}

/** The time since `peer`'s last contact with the member; null unless it leads with a quorum. */
async function askLeader(
  deps: CopyCheckDeps,
  peer: PeerAddress,
  self: Member,
): Promise<Millis | null> {
  const status = await statusOf(deps.connect(peer, null), { linearizable: true });
  const seen = status?.members.find(({ id }) => id === self.id);
  return seen?.reachable === true ? seen.lastContactMs : null;
}

/** Asks once, and closes the connection. Null if the request fails. */
async function statusOf(
  connection: MemberConnection,
  request: { readonly linearizable: boolean },
): Promise<StatusDocument | null> {
  try {
    return await connection.status(request);
  } catch {
    return null;
  } finally {
    connection.close();
  }
}

async function copied(
  deps: CopyCheckDeps,
  state: ClusterState,
  self: Member,
  where: string,
): Promise<OperatingError> {
  const here = [...deps.addresses].filter((address) => !isLocalOnly(address)).join(', ');
  const connections = withoutSpeakers(state.members).map((peer) => deps.connect(peer, here));
  await Promise.all(connections.map((each) => statusOf(each, { linearizable: false })));
  const reset = `holdfast reset --yes${deps.suffix}`;
  const error = new OperatingError({
    code: 'node-copied',
    message:
      `this host is a copy of ${self.name}, which runs at ${where}: it is excluded ` +
      'from the cluster',
    hint: `to make it a separate member, run \`${reset}\` and rejoin`,
  });
  noteAside(deps.dataDir, error.line);
  deps.log.error('agent.copy', { why: error.line });
  return error;
}

function unconfirmedMove(self: Member, dataDir: string): OperatingError {
  return new OperatingError({
    code: 'node-moved',
    message:
      `the data of ${self.name} was last used on another machine, which does not answer: ` +
      'this host is excluded, because both would have the same identity',
    hint:
      `if that machine is permanently off, \`touch ${moveMarkerPath(dataDir)}\`; if this disk ` +
      'is a copy, run `holdfast reset --yes` and rejoin',
  });
}

function isLocalOnly(address: string): boolean {
  return address.startsWith('127.') || address === '::1' || address.startsWith('fe80:');
}
