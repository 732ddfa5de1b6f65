/**
 * Implements `migrate rollback`, which returns the VIP to the old tool on this host. There is a gap
 * between Holdfast releasing the VIP and the old tool taking it. During that gap the VIP is kept on
 * the loopback interface, so that this host, and no other, goes on answering for it.
 */

import { type Millis, sleep } from '../../base/clock.ts';
import { applyEditBy } from '../../cli-common/spec-change.ts';
import type { Spec } from '../../cluster/spec/spec.ts';
import { StandIn } from '../../linux/host/stand-in.ts';
import { type MigrationRecord, removeMigration } from '../record.ts';
import { openContest } from './contest.ts';
import {
  hasTaken,
  leadHere,
  type MigrationDeps,
  readStatus,
  serve,
  waitForHolder,
  waitUntil,
} from './deps.ts';
import { returnToKubernetes } from './kubernetes/conclude.ts';
import { returnRouted } from './kubernetes/routed-rollback.ts';
import { only, putBack, without } from './spec-edits.ts';

/**
 * How long to wait for the old tool to take the VIP. It is enough for a keepalived with long
 * advertisement intervals to become master.
 */
const TAKEOVER_TIMEOUT_MS: Millis = 50_000;
/**
 * How long the VIP may stay on the loopback interface. A rollback gives kube-vip's Lease to this
 * host for 60 s, after which another host may take the VIP. The loopback address expires sooner, so
 * that two hosts never answer for the VIP.
 */
const LOOPBACK_LIFETIME_SECONDS = 55;
const POLL_MS: Millis = 1;

export interface GivenBack {
  readonly vips: readonly string[];
  /** Whether Holdfast held the VIPs until now. */
  readonly moved: boolean;
}

/** @param start the command that starts the old tool on this host */
export async function giveBack(
  deps: MigrationDeps,
  record: MigrationRecord,
  start: string,
): Promise<GivenBack> {
  const { vips } = record;
  const moved = vips.length > 0 && hasTaken(await readStatus(deps), vips);
  await returnToKubernetes(deps, record, async () => {
    if (moved)
      return (record.kubernetes?.isRouted ? returnRouted : returnHere)(deps, record, start);
    // An interrupted `migrate run` may have added the VIP and its frontends to the spec, although
    // Holdfast never took the VIP from the old tool. Such entries are removed here.
    const isOurs = (await readStatus(deps)).vips.some(({ address }) => vips.includes(address));
    if (isOurs) {
      await applyEditBy(deps.agent, { yes: true }, (spec) => without(spec, new Set(vips)));
    }
    deps.printLine('starting the old tool …');
    await serve(start);
  });
  removeMigration(deps.paths);
  return { vips, moved };
}

async function returnHere(
  deps: MigrationDeps,
  record: MigrationRecord,
  start: string,
): Promise<void> {
  const { clock, printLine, agent } = deps;
  const { vips } = record;
  await leadHere(deps);
  const contest = await openContest(deps, record);
  const standIn = new StandIn(vips, LOOPBACK_LIFETIME_SECONDS);
  const removed: Spec[] = [];
  try {
    // Holdfast takes part in the old tool's election, so that the old tools of the other hosts
    // cannot take the VIP before the one on this host has started.
    await contest.begin();
    printLine('releasing the VIP …');
    await keepingOnLoopback(deps, standIn, async () => {
      await applyEditBy(agent, { yes: true }, (spec) => {
        removed[0] = only(spec, new Set(vips));
        return without(spec, new Set(vips));
      });
    });
    printLine('starting the old tool …');
    await serve(start);
    if (record.lease !== null) await contest.handBack();
    await waitUntil(clock, () => standIn.isReplaced(), {
      withinMs: TAKEOVER_TIMEOUT_MS,
      problem: () => 'the old tool did not take the VIP',
      hint: 'see its log, then run `holdfast migrate rollback`',
    });
    standIn.close();
  } catch (error) {
    const [former] = removed;
    if (former === undefined) throw error;
    printLine('the old tool has not taken over, so Holdfast keeps the VIP …');
    await putBack(agent, former);
    await waitForHolder(deps, vips);
    standIn.close();
    await contest.begin();
    await contest.leave();
    throw error;
  } finally {
    if (record.lease === null) await contest.handBack();
  }
}

/**
 * Keeps the VIP on the loopback interface while `act` runs. The agent removes a released VIP from
 * every interface, so the address has to be added again and again.
 */
async function keepingOnLoopback(
  { clock }: MigrationDeps,
  standIn: StandIn,
  act: () => Promise<void>,
): Promise<void> {
  let isOver = false;
  const acting = act().finally(() => {
    isOver = true;
  });
  const settledMs = 200;
  let until = Number.POSITIVE_INFINITY;
  while (clock.now() < until) {
    standIn.keep();
    if (isOver && until === Number.POSITIVE_INFINITY) until = clock.now() + settledMs;
    await sleep(clock, POLL_MS);
  }
  await acting;
}
