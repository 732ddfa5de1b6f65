/**
 * Implements `recover` on a stopped node: checks that the other members are down, and rewrites the
 * log with this node as the only member.
 */

import { existsSync } from 'node:fs';
import { agentHints, agentRunning } from '../base/agent-hints.ts';
import { OperatingError } from '../base/errors.ts';
import { checkFenced, newEpoch, type Survivor, survivorOf } from '../cluster/state/epoch.ts';
import { CLOCK_DRIFT } from '../cluster/timing/timing.ts';
import { type Paths, rejoinMark } from '../config/paths.ts';
import { lockNamespace } from '../linux/process/netns-lock.ts';
import { readPki } from '../pki/files.ts';
import { forgetRecentVips, noteDiverged, noteRollback } from '../storage/aside.ts';
import type { StoreContents } from '../storage/log-storage.ts';
import { readOffline } from '../storage/read-offline.ts';
import { rewriteLog } from '../storage/rewrite.ts';
import { verifyMembersFenced } from './fencing.ts';
import type { Deps } from './init.ts';
import { existingNode, finishNode } from './node-dir.ts';

export interface Recovered {
  readonly clusterId: string;
  readonly clusterName: string;
  readonly nodeName: string;
  readonly term: number;
  /** The names of the members that the operator has declared dead (`--fenced`), now removed. */
  readonly fenced: readonly string[];
  /**
   * How long the agent waits before it claims the VIP, so that any earlier leader's lease has ended
   * (rule R2 in docs/design/lease.md).
   */
  readonly waitMs: number;
}

/**
 * How long to wait for the lock on the Raft log, which a concurrent `status` holds only briefly.
 */
const LOCK_WAIT_MS = 2_000;

/** @throws OperatingError if a precondition fails, before anything is written */
export async function recoverNode(fenced: readonly string[], deps: Deps): Promise<Recovered> {
  const { paths, clock, printLine } = deps;
  const existing = await existingNode(paths);
  if (existing === null) throw noMemberHere(paths);
  using _lock = await lockNamespace();
  const { config } = existing;
  if (readPki(paths.pki).ca.key === null) throw cannotAdmit();
  const { survivor, promiseMaxMs } = await survivorAtRest(paths);
  const { state, self } = survivor;
  const others = state.members.filter(({ id }) => id !== self.id);
  if (others.length === 0) throw alone(self.name);
  checkFenced(state.members, self.name, fenced);
  printLine('checking that the other members are down …');
  await verifyMembersFenced(state, others, config, clock);
  // If this voter was removed from its cluster, a file may tell its agent to erase the log and
  // join again at the next start. `finishNode` deletes that file, to keep the recovered log.
  if (existsSync(rejoinMark(paths))) await finishNode(paths);
  await rewriteLog(paths.raft, { clock, maxMs: LOCK_WAIT_MS }, (found) =>
    newEpoch(survivorIn(found)),
  );
  noteDiverged(paths.raft, false);
  noteRollback(paths.dataDir, null);
  forgetRecentVips(paths.dataDir);
  return {
    clusterId: state.clusterId,
    clusterName: state.clusterName,
    nodeName: self.name,
    term: survivor.at.term,
    fenced: others.map(({ name }) => name),
    waitMs: owedMs(promiseMaxMs),
  };
}

/**
 * How long a starting node must wait before it votes. Before it stopped, it may have promised a
 * leader to vote for nobody during the next `promiseMaxMs`, and that leader's lease relies on the
 * promise. The wait is that long, plus a margin for clock drift.
 */
export function owedMs(promiseMaxMs: number): number {
  return Math.ceil(promiseMaxMs * (1 + 2 * CLOCK_DRIFT));
}

/**
 * Reads the state of the stopped node in `paths`.
 *
 * @throws OperatingError `agent-running` and those of {@link survivorOf}
 */
export async function survivorAtRest(
  paths: Paths,
): Promise<{ readonly survivor: Survivor; readonly promiseMaxMs: number }> {
  const view = await readOffline(paths.raft);
  if (view.kind === 'locked') throw agentRunning(paths.dataDir);
  const { identity, hard, snapshot, entries } = view;
  return {
    survivor: survivorIn({ identity, hard, snapshot, entries }),
    promiseMaxMs: hard.promiseMaxMs,
  };
}

function survivorIn({ identity, hard, snapshot, entries }: StoreContents): Survivor {
  const { term, commit } = hard;
  return survivorOf({ term, commit, snapshot, entries }, identity.nodeId);
}

function noMemberHere(paths: Paths): OperatingError {
  return new OperatingError({
    code: 'data-missing',
    message: `there is no node in ${paths.dataDir}`,
    hint: 'run this on a surviving member, or restore a snapshot with `holdfast snapshot restore`',
  });
}

function alone(name: string): OperatingError {
  return new OperatingError({
    code: 'nothing-to-recover',
    message: `${name} is the only member of its cluster and needs no recovery`,
    ...agentHints.start,
  });
}

/**
 * The error for a node that lacks the CA's key. As the only member, it could not sign the
 * certificates of other hosts, so none could ever join.
 */
export function cannotAdmit(): OperatingError {
  return new OperatingError({
    code: 'ca-key-missing',
    message: 'this node has no CA key, so no other host could join it',
    hint: 'do this on a voter',
  });
}
