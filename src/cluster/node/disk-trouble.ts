/**
 * What a node says of its disk where it cannot write for now (rule R13): other than after an error,
 * it goes on, because renewing a lease needs no disk, but a member whose disk is well is a better
 * place for the VIP.
 */
import type { Millis } from '../../base/clock.ts';
import { OperatingError } from '../../base/errors.ts';
import type { PeerStatus, RaftStatus } from '../../raft/rawnode.ts';
import type { Eligibility, Index, NodeId } from '../../raft/types.ts';
import { diskUnwritable, hasCode } from '../reasons.ts';

/** A write that takes longer says that the disk is not to be relied on. */
const stallMs: Millis = 1_000;
/** So long a leader waits for the others to say whether their disks are any better. */
const patienceMs: Millis = 1_000;

const noRoom = 'there is no space left on the disk of its log';
const stalled = 'its disk has not finished a write for more than a second';

/** What a node knows of its own disk. */
export class DiskWatch {
  #trouble: string | null = null;
  #since: Millis = 0;

  /** In words for a person; null where it can write. */
  get trouble(): string | null {
    return this.#trouble;
  }

  /** Looks anew; whether the trouble is another one than before. */
  changes(now: Millis, isFull: boolean, oldestWriteAt: Millis | null): boolean {
    const isStalled = oldestWriteAt !== null && now - oldestWriteAt > stallMs;
    const trouble = isFull ? noRoom : isStalled ? stalled : null;
    if (trouble === this.#trouble) return false;
    this.#trouble = trouble;
    this.#since = now;
    return true;
  }

  /** All disks may be full at once: the others notice by the same write, and say so a bit later. */
  isNews(now: Millis): boolean {
    return this.#trouble !== null && now - this.#since < patienceMs;
  }
}

export function withTrouble(trouble: string): Eligibility {
  return { eligible: false, ...diskUnwritable(trouble) };
}

/** Whether it is the disk that makes a member ineligible. */
export function isOfDisk(eligibility: Eligibility): boolean {
  return !eligibility.eligible && hasCode(eligibility, 'disk-unwritable');
}

/** A vote has to be written before it is given: who wrote the newest entry could do that too. */
function canVote({ eligibility, recentlyActive, match }: PeerStatus, lastIndex: Index): boolean {
  const isWell = eligibility === null || !isOfDisk(eligibility);
  return recentlyActive && isWell && match === lastIndex;
}

/**
 * Whether the others could elect a leader without the vote of `status.id`. If not, what it gave up
 * nobody could take.
 */
export function othersCanElect({ config, id, peers, lastIndex }: RaftStatus): boolean {
  const writing = peers.filter((peer) => canVote(peer, lastIndex));
  const voters = new Set(writing.map((peer): NodeId => peer.id));
  const able = config.voters.filter((voter) => voter !== id && voters.has(voter));
  return able.length > config.voters.length / 2;
}

/**
 * Whether so many voters cannot write that nobody could be elected, whoever asks: a vote has to be
 * written before it is given.
 *
 * @param isOwn whether the leader, whose `status` it is, is one of them
 */
export function isElectionBarred({ config, id, peers }: RaftStatus, isOwn: boolean): boolean {
  const barred = peers.filter(({ eligibility }) => eligibility !== null && isOfDisk(eligibility));
  const mute = new Set([...barred.map((peer): NodeId => peer.id), ...(isOwn ? [id] : [])]);
  return config.voters.filter((voter) => mute.has(voter)).length >= config.voters.length / 2;
}

/** Whether any voting follower of the leader with this `status` cannot write its log. */
export function hasFollowerDiskTrouble({ peers }: RaftStatus): boolean {
  return peers.some(
    ({ isLearner, eligibility }) => !isLearner && eligibility !== null && isOfDisk(eligibility),
  );
}

/** For `status`. */
export function diskAlarms(trouble: string | null): readonly string[] {
  if (trouble === null) return [];
  return [`this host cannot write its log: ${trouble}; see \`df\` and \`dmesg\``];
}

export function diskNotWell(trouble: string): OperatingError {
  return new OperatingError({
    code: 'disk-trouble',
    message: `the leader cannot write its log: ${trouble}; nothing was changed`,
    hint:
      'free disk space on the leader (`df`) or check for I/O stalls (`dmesg`); writes resume ' +
      'automatically',
    facts: { trouble },
  });
}
