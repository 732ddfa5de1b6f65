/**
 * Probes a node at two TCP ports, its kubelet's and its agent's, since a firewall may hide either.
 */
import { type Clock, type Millis, sleep, within } from '../../base/clock.ts';
import type { MemberKubelet, Target } from '../../cluster/avoidance.ts';

/**
 * How long a node has to answer a probe. New connections avoid a node that is slower. But if it
 * answers within twice this time, its pods are not marked as not ready, and its connections are not
 * reset.
 */
export const ATTEMPT_MS: Millis = 400;
/** One lost packet must not make a node unreachable. */
export const ATTEMPTS = 2;

/** The outcome of a TCP handshake. An ICMP error from a router or a firewall counts as `silent`. */
export type Answer = 'accepts' | 'refuses' | 'silent';

export interface ProbeDeps {
  readonly clock: Clock;
  readonly connect: (target: Target, withinMs: Millis) => Promise<Answer>;
}

/**
 * `refusing`: the kernel runs, but neither the kubelet nor the agent does. `partial`: only one of
 * the two is running, which does not harm the pods.
 */
export type HostCondition = 'up' | 'partial' | 'refusing' | 'unreachable';

/** @param isStopping whether the agent is known to stop, although its port may still accept */
export async function probeHost(
  { clock, connect }: ProbeDeps,
  kubelet: Target & Pick<MemberKubelet, 'isAssumed'>,
  member: Target,
  isStopping = false,
  waitMs = ATTEMPT_MS,
): Promise<HostCondition> {
  const endsAt = clock.now() + waitMs;
  const answers = await Promise.all([kubelet, member].map((it) => connect(it, waitMs)));
  if (answers.every((it) => it === 'silent')) {
    // An immediate error must not shorten the time for which the node has to be unreachable.
    await sleep(clock, Math.max(0, endsAt - clock.now()));
    return 'unreachable';
  }
  if (kubelet.isAssumed || !answers.includes('refuses')) return 'up';
  const hasAgent = answers[1] === 'accepts' && !isStopping;
  return answers[0] === 'refuses' && !hasAgent ? 'refusing' : 'partial';
}

/**
 * Whether the host answers at all, for a member that is asked to confirm that a node is dead. A
 * confirmation can end connections, so the first attempt stays open during the second, and a late
 * reply to it still counts.
 */
export async function reachesHost(
  deps: ProbeDeps,
  kubelet: Target,
  member: Target,
): Promise<boolean> {
  const reaches = async (waitMs: Millis): Promise<boolean> =>
    (await probeHost(deps, kubelet, member, false, waitMs)) !== 'unreachable';
  const first = reaches(ATTEMPTS * ATTEMPT_MS);
  if (await within(deps.clock, ATTEMPT_MS, first)) return true;
  return (await Promise.all([first, reaches(ATTEMPT_MS)])).includes(true);
}
