/**
 * Returns routed VIPs to kube-vip in a rollback. For a routed VIP, this host cannot see from any
 * interface that kube-vip has taken it over. So this module finds out by probing the ports of the
 * VIPs' frontends.
 */
import { type Millis, sleep } from '../../../base/clock.ts';
import { applyEditBy } from '../../../cli-common/spec-change.ts';
import type { MigrationRecord } from '../../record.ts';
import { openContest } from '../contest.ts';
import { type MigrationDeps, serve, waitUntil } from '../deps.ts';
import { probePort } from '../port-probe.ts';
import { only, putBack, without } from '../spec-edits.ts';
import { withoutIdleRouting } from './pool-edits.ts';
import { currentSpec } from './service-takeover.ts';

/**
 * How long to wait between removing the VIPs from the spec and starting kube-vip, so that all
 * members can apply the change. A member that had not applied it could answer the probes in
 * kube-vip's place, or later remove the VIP that kube-vip has added.
 */
const RELEASED_AFTER_MS: Millis = 1_000;
const ANSWERS_WITHIN_MS: Millis = 50_000;

export async function returnRouted(
  deps: MigrationDeps,
  record: MigrationRecord,
  start: string,
): Promise<void> {
  const { agent, clock, printLine } = deps;
  const vips = new Set(record.vips);
  const former = only(await currentSpec(deps), vips);
  const contest = await openContest(deps, record);
  const answers = async (): Promise<boolean> => {
    const probes = former.frontends.map(({ vip, port }) =>
      probePort(clock, { address: vip, port, source: null, sendsData: false }),
    );
    return probes.length === 0 || (await Promise.all(probes)).includes('open');
  };
  // Give the Lease back to kube-vip before releasing the VIP, because the Kubernetes API may be
  // reachable only through the VIP.
  await contest.handBack();
  printLine('releasing the VIP …');
  await applyEditBy(agent, { yes: true }, (spec) => withoutIdleRouting(without(spec, vips)));
  await sleep(clock, RELEASED_AFTER_MS);
  try {
    printLine('starting the old tool …');
    await serve(start);
    await waitUntil(clock, answers, {
      withinMs: ANSWERS_WITHIN_MS,
      everyMs: 500,
      problem: () => 'the old tool did not take the VIP',
      hint: 'see its log, then run `holdfast migrate rollback`',
    });
  } catch (error) {
    printLine('the old tool has not taken over, so Holdfast keeps the VIP …');
    await putBack(agent, former);
    await contest.leave();
    throw error;
  }
}
