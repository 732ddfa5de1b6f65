/**
 * Probes whether a node is alive. It tries two TCP ports, the kubelet's and the Holdfast agent's,
 * because a firewall may hide either one.
 */
import { type Clock, type Millis, sleep, within } from '../../base/clock.ts';
import type { MemberKubelet, Target } from '../../cluster/avoidance.ts';

/**
 * How long a node has to answer a probe. If it takes longer, new connections avoid it. Marking its
 * pods as not ready and resetting its connections need stronger evidence, and happen only if the
 * node does not answer within twice this time.
 */
export const ATTEMPT_MS: Millis = 400;
/**
 * A node is probed this many times before it counts as unreachable, so that one lost packet is not
 * enough.
 */
export const ATTEMPTS = 2;

/** The outcome of a TCP handshake. An ICMP error from a router or a firewall counts as `silent`. */
export type Answer = 'accepts' | 'refuses' | 'silent';

export interface ProbeDeps {
  readonly clock: Clock;
  readonly connect: (target: Target, withinMs: Millis) => Promise<Answer>;
}

/**
 * What a probe found. `up`: both the kubelet and the agent run. `partial`: only one of them runs,
 * which does not harm the pods. `refusing`: the host's kernel answers, but neither of them runs.
 * `unreachable`: nothing answers.
 */
export type HostCondition = 'up' | 'partial' | 'refusing' | 'unreachable';

/**
 * @param isStopping whether the node's agent is known to be shutting down, even though its port may
 *   still accept connections
 */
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
    // The connection attempts may have failed at once, for example with an ICMP error. Wait out the
    // full time anyway, so that a node is not declared unreachable sooner than after a timeout.
    await sleep(clock, Math.max(0, endsAt - clock.now()));
    return 'unreachable';
  }
  if (kubelet.isAssumed || !answers.includes('refuses')) return 'up';
  const hasAgent = answers[1] === 'accepts' && !isStopping;
  return answers[0] === 'refuses' && !hasAgent ? 'refusing' : 'partial';
}

/**
 * Whether the host answers at all. A member calls this when the leader asks it to confirm that a
 * node is dead. A wrong confirmation can end working connections, so a slow host gets extra time:
 * the first attempt stays open during the second, and a late reply to it still counts.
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
