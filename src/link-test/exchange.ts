/**
 * One exchange of the link self-test, in which the members send each other test packets to learn
 * whether the network passes forwarded traffic. The leader directs the exchange, and starts each
 * step only when all members have finished the previous one. So a slow host only delays the result,
 * and is not mistaken for a network that drops packets.
 */
import {
  type LinkTestReply,
  type LinkTestRequest,
  MAX_TESTED_LINKS,
  type TestedLink,
} from '../cluster/link-test.ts';
import { type LinkPaths, linkPaths, subjectOf } from '../cluster/state/link-test.ts';
import type { Member } from '../cluster/state/state.ts';
import type { NodeId } from '../raft/types.ts';
import { judge, type PacketKind } from './packets.ts';
import type { Subject } from './subjects.ts';

export interface Exchange {
  readonly token: number;
  readonly subjects: readonly Subject[];
  /** The members that are up. */
  readonly members: readonly Pick<Member, 'id' | 'macs'>[];
  /**
   * Whether members also send the SYN-ACK of each test connection, which matters only to a stateful
   * firewall.
   */
  readonly withReplies: boolean;
  /** Null if the member refuses or does not reply. */
  readonly call: (id: NodeId, request: LinkTestRequest) => Promise<LinkTestReply | null>;
}

interface Group {
  readonly subjects: string[];
  readonly members: readonly NodeId[];
  readonly link: TestedLink;
}

const opening: readonly PacketKind[] = ['own', 'syn'];
const closing: readonly PacketKind[] = ['ack', 'data', 'midstream', 'reset'];

/** Runs one exchange. If a member misses a step, its paths get the result `untested`. */
export async function runExchange(exchange: Exchange): Promise<readonly LinkPaths[]> {
  const { token, subjects, members, withReplies, call } = exchange;
  const step = async (
    ids: Iterable<NodeId>,
    fields: Partial<LinkTestRequest>,
  ): Promise<ReadonlyMap<NodeId, LinkTestReply>> => {
    const request = { token, step: '', vips: [], links: [], packets: [], ...fields };
    const replies = [...ids].map(async (id) => [id, await call(id, request)] as const);
    return new Map((await Promise.all(replies)).flatMap(([id, it]) => (it ? [[id, it]] : [])));
  };
  const needed = new Set(subjects.flatMap((subject) => subject.members));
  const ids = members.map(({ id }) => id).filter((id) => needed.has(id));
  const vips = subjects.map(({ address, pool }) => ({ address, pool }));
  let replies = await step(ids, { step: 'listen', vips });
  const groups = groupByLink(exchange, replies);
  const links = groups.map(({ link }) => link);
  for (const packets of withReplies ? [opening, ['reply'], closing] : [[...opening, ...closing]]) {
    replies = await step(replies.keys(), { step: 'send', links, packets });
  }
  replies = await step(replies.keys(), { step: 'report', links });

  let offset = 0;
  return groups.map(({ subjects, members, link }) => {
    const hosts = new Map(link.hosts.map(({ id, mtu }, at) => [id, { mtu, at: offset + at }]));
    offset += link.hosts.length;
    return linkPaths(subjects, members, (from, to) => {
      const [sender, receiver] = [hosts.get(from), hosts.get(to)];
      const received = sender && replies.get(to)?.received[sender.at];
      if (!sender || !receiver || received === undefined || !replies.has(from)) return 'untested';
      return judge(received, sender.mtu, receiver.mtu);
    });
  });
}

/** Groups the VIPs to be tested. Those that use the same interface on each host share one test. */
function groupByLink(
  { subjects, members }: Exchange,
  replies: ReadonlyMap<NodeId, LinkTestReply>,
): readonly Group[] {
  const macs = new Map(members.map(({ id, macs }) => [id, macs]));
  const groups = new Map<string, Group>();
  for (const [vip, subject] of subjects.entries()) {
    const present = subject.members.flatMap((id) => {
      const found = replies.get(id)?.interfaces[vip];
      return found !== undefined && macs.get(id)?.includes(found.mac) ? { ...found, id } : [];
    });
    const interfaces = present.map(({ id, index }) => `${id}:${index}`);
    const key = `${subject.address.includes(':')} ${subject.members} ${interfaces}`;
    const hosts = present.map(({ id, mac, mtu }) => ({ id, mac, mtu }));
    const link = { vip, port: subject.port, hosts };
    const group = groups.get(key) ?? { subjects: [], members: subject.members, link };
    group.subjects.push(subjectOf(subject));
    groups.set(key, group);
  }
  return [...groups.values()].slice(0, MAX_TESTED_LINKS);
}
