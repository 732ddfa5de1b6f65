/**
 * Finds stalls: clients that one backend fails to answer. Pure.
 *
 * The ratio of completed to started handshakes proves nothing, because anyone can send SYNs. So a
 * stall is a client that retransmits SYNs to one backend in vain, while another backend replies to
 * it. That rules out a spoofed source, which receives no replies at all, and a port scanner, which
 * receives replies from all backends.
 *
 * With `source-hash`, a client reaches only one backend, so no other backend's replies can confirm
 * its stall.
 */
import type { Millis } from '../../base/clock.ts';
import type { HandshakeDetails } from '../ports.ts';

export interface Stall {
  readonly client: string;
  /** The backend's address. */
  readonly member: string;
  /** Age of the newest unanswered SYN. */
  readonly lastAgoMs: Millis;
  /** No other backend has replied to this client, so its address may be spoofed. */
  readonly isUnconfirmed?: true;
}

/** A stall needs this many failed connections in a row, because fewer may be packet loss. */
const MIN_CONNECTIONS = 3;
/**
 * TCP first retransmits a SYN after a second. A SYN that is repeated sooner than this is only a
 * duplicate, and does not show that the client got no answer.
 */
const MIN_RETRANSMISSION_MS: Millis = 900;
/** A SYN counts as unanswered only after this time, because the reply may still be in flight. */
const ROUND_TRIP_MS: Millis = 300;
const MAX_AGE_MS: Millis = 600_000;

/** @param healthyForMs how long each usable backend has been so, by address */
export function findStalls(
  { unanswered, answered }: HandshakeDetails,
  healthyForMs: ReadonlyMap<string, Millis>,
  isSourceHash = false,
): readonly Stall[] {
  const answers = Map.groupBy(answered, ({ client }) => client);
  const failed = unanswered.filter(({ client, member, firstAgoMs, lastAgoMs }) => {
    const replies = answers.get(client) ?? [];
    if (firstAgoMs - lastAgoMs < MIN_RETRANSMISSION_MS) return false;
    const repliedAgoMs = replies.find((each) => each.member === member)?.agoMs ?? MAX_AGE_MS;
    return firstAgoMs < Math.min(MAX_AGE_MS, repliedAgoMs, healthyForMs.get(member) ?? 0);
  });
  const stalls: Stall[] = [];
  for (const [client, failures] of Map.groupBy(failed, (each) => each.client)) {
    const byMember = Map.groupBy(failures, ({ member }) => member);
    const working = (answers.get(client) ?? []).filter(({ member }) => !byMember.has(member));
    for (const [member, all] of byMember) {
      const lost = all.filter(({ lastAgoMs }) => lastAgoMs >= ROUND_TRIP_MS);
      const beganAgoMs = Math.max(...lost.map(({ firstAgoMs }) => firstAgoMs));
      if (lost.length < MIN_CONNECTIONS) continue;
      const stall = { client, member, lastAgoMs: Math.min(...lost.map((each) => each.lastAgoMs)) };
      if (working.some(({ agoMs }) => agoMs < beganAgoMs)) stalls.push(stall);
      else if (isSourceHash) stalls.push({ ...stall, isUnconfirmed: true });
    }
  }
  return stalls;
}
