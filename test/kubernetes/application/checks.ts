/** What must hold during an {@link Outage}. The checks compare events and counts, not durations. */
import assert from 'node:assert/strict';
import { defined } from '../../../src/base/assert.ts';
import { monotonicMs, until } from '../../lab/harness/clock.ts';
import { assertNeverTwo } from '../../lab/harness/observer.ts';
import { isReturnTo } from '../../lab/harness/tenures.ts';
import { describeLoss, type LostRequest } from './evidence.ts';
import { HTTP_PORT, workers } from './manifests.ts';
import { AgentPod, localPorts } from './node-view.ts';
import { failedCalls, type OpenClients } from './open-clients.ts';
import type { Outage } from './outage.ts';

/** A keep-alive connection from the Traefik on a node to the application's dead pod. */
export interface DeadConnection {
  readonly node: string;
  readonly target: string;
}

/**
 * Established connections stay until the endpoint is withdrawn, so each costs the one request that
 * Traefik sends on it next. Call this at the fault.
 */
export async function deadConnections(outage: Outage): Promise<readonly DeadConnection[]> {
  const pod = outage.endpoints.find(({ service }) => service === 'app');
  if (pod === undefined) return [];
  const target = `${pod.address}:${HTTP_PORT}`;
  const found = outage.survivors
    .filter(({ name }) => workers.some((it) => it === name))
    .map(async (node) => {
      const ports = await localPorts(node, 'traefik', `dst ${target}`);
      outage.timeline.note(`ports of Traefik on ${node.name} connected to ${target}`, `${ports}`);
      return ports.map(() => ({ node: node.name, target }));
    });
  return (await Promise.all(found)).flat();
}

export function proxiesToDeadPod({ timeline, endpoints }: Outage, node: string): boolean {
  const addresses = timeline.value(`kube-proxy ${node}`).split(',');
  return endpoints.some(({ address }) => addresses.includes(address));
}

/** The table of an earlier outage can still exist, with the victim's pods as live endpoints. */
export function avoidsDeadPods({ timeline, endpoints }: Outage, node: string): boolean {
  const sets = timeline.value(`table ${node}`).match(/set dead_[^}]*/g) ?? [];
  const words = sets.join().split(/[^\d.]+/);
  return endpoints.every(({ address }) => words.includes(address));
}

export function hasReadyDeadPod({ timeline, endpoints }: Outage): boolean {
  const slices = timeline.value('EndpointSlices');
  const isUnknown = slices.startsWith('unreadable');
  return isUnknown || endpoints.some(({ address }) => slices.includes(` ${address} ready`));
}

/** Returns the time at which every survivor has rules and the VIPs have moved. */
export async function untilAvoided(outage: Outage): Promise<number> {
  const { application, survivors, timeline } = outage;
  const hasMoved = (vip: string): boolean =>
    survivors.some(({ name }) => name === timeline.value(`holder ${vip}`));
  await until(
    () =>
      survivors.every(({ name }) => avoidsDeadPods(outage, name)) &&
      application.balancer.vips.every(hasMoved),
    { what: 'rules on every survivor, and a live holder for each VIP' },
  );
  timeline.note(outage.victim.name, 'is avoided');
  return monotonicMs();
}

/** Waits until `status` on the voter, or else on a speaker, reports the avoidance. */
export async function untilReported({ survivors, timeline }: Outage): Promise<void> {
  const saw = (): string => timeline.value(`status ${survivors[0]?.name}`);
  await until(() => /^(?!healthy).*new connections to Services avoid its pods/s.test(saw()), {
    what: '`status` to report that the pods are avoided',
    saw,
  });
}

/** When a survivor first reported that its endpoint map is too old for steering; else Infinity. */
export function steeringEndedAt({ timeline }: Outage): number {
  const report = timeline.changes.find(({ value }) => /endpoints may be out of date/.test(value));
  return report?.at ?? Infinity;
}

/** Waits until that member's last event about avoidance is of this kind. */
export async function untilEvent({ survivors }: Outage, kind: string): Promise<void> {
  const agent = await AgentPod.on(defined(survivors[0], 'a survivor'));
  let kinds: readonly string[] = [];
  const isLast = async (): Promise<boolean> => {
    const events = await agent.holdfast('events -o json');
    kinds = events.match(/services\.(?:avoiding-nodes|avoidance-ended)/g) ?? [];
    return kinds.at(-1) === kind;
  };
  await until(isLast, { everyMs: 2_000, what: `the event ${kind}`, saw: () => kinds });
}

/** Also checks that the fault has hit each kind of client that depends on the resets. */
export async function assertNoneHangs(clients: OpenClients): Promise<void> {
  await clients.untilNoneHangs();
  for (const group of await clients.records())
    assert.ok(group.bypassesSurvivors || failedCalls(group).length > 0, `${group.name}: not hit`);
}

/** Removes at most one request per connection: the first that Traefik can have sent on it. */
function withoutThoseOn(
  connections: readonly DeadConnection[],
  lost: readonly LostRequest[],
): readonly LostRequest[] {
  return connections.reduce((rest, { node, target }) => {
    const isMatch = (line: string): boolean =>
      line.startsWith(`traefik@${node} `) && line.includes(`//${target}"`);
    const first = rest.find(({ hop, trace }) => hop === 'Traefik to app' && trace.some(isMatch));
    return rest.filter((request) => request !== first);
  }, lost);
}

/** Only the loss of the sole voter ends the grants, so only its VIPs are adopted. */
async function assertOneHolder({ application, victim }: Outage, vip: string): Promise<void> {
  const wire = await application.balancer.observer.report(vip);
  const announcements = wire.records.filter(({ kind }) => kind === 'announce');
  const wasVoter = victim.name === 'n1';
  const overlaps = wasVoter
    ? wire.overlaps.filter((it) => !isReturnTo(victim.name, it, announcements))
    : wire.overlaps;
  assertNeverTwo({ ...wire, overlaps });
}

/**
 * Ends the outage's record, checks it, and returns its figures.
 *
 * @param unsteered a period in which requests may fail, unless `status` is HEALTHY
 */
export async function assertSurvived(
  outage: Outage,
  avoidedAt: number,
  connections: readonly DeadConnection[],
  unsteered = { from: Infinity, to: Infinity },
): Promise<string> {
  const { application, survivors, timeline } = outage;
  const { faultAt, requests, lost, changes } = await outage.finish();
  const assertNone = (found: readonly LostRequest[], what: string): void => {
    const first = found.slice(0, 10).map((it) => describeLoss(it, faultAt));
    const summary = `${found.length} of ${requests.length} requests failed ${what}`;
    assert.ok(found.length === 0, [summary, ...first].join('\n'));
  };
  assertNone(
    lost.filter(({ endedAt }) => (endedAt ?? Infinity) < faultAt),
    'before the fault',
  );
  const unexcused = withoutThoseOn(connections, lost);
  const wasSteered = ({ startedAt, endedAt }: LostRequest): boolean =>
    startedAt >= avoidedAt && ((endedAt ?? Infinity) < unsteered.from || startedAt > unsteered.to);
  assertNone(unexcused.filter(wasSteered), 'although the rules existed and the VIPs had moved');

  // No status can report a fault before it is detected.
  const subject = `status ${survivors[0]?.name}`;
  const detected = changes.find(
    (it) => it.subject === subject && it.at > faultAt && /^(?:degraded|down)/.test(it.value),
  );
  assert.ok(detected !== undefined, '`status` never reported the fault');
  const isHealthyAt = (at: number): boolean =>
    at > detected.at && timeline.value(subject, at).startsWith('healthy');
  assertNone(
    unexcused.filter(({ startedAt }) => isHealthyAt(startedAt)),
    'while `status` was HEALTHY',
  );
  for (const vip of application.balancer.vips) await assertOneHolder(outage, vip);

  const seconds = ((avoidedAt - faultAt) / 1_000).toFixed(1);
  const excused = `${lost.length - unexcused.length} of them on established connections`;
  return `avoided after ${seconds} s; ${lost.length} of ${requests.length} lost, ${excused}`;
}
