/** Decides which Node each member runs on. Pure. */

import type { AmbiguousMember } from '../../cluster/kubernetes.ts';
import type { MemberHost } from './protocol.ts';

interface KnownNode {
  readonly name: string;
  readonly addresses: readonly string[];
  readonly isNotReady: boolean;
  readonly hasMachineId?: true;
  readonly kubelet?: { readonly address: string; readonly port: number };
}

export interface NodeMatches {
  readonly memberByNode: ReadonlyMap<string, MemberHost>;
  /** The names of the Nodes that members' hosts have left behind under former names. */
  readonly stale: ReadonlySet<string>;
  /** By member ID, the name of the Node that the rules chose, even if that Node is stale. */
  readonly firstChoices: ReadonlyMap<string, string>;
  readonly ambiguous: readonly AmbiguousMember[];
}

/** The ways in which a Node can match a member, the most reliable first. */
const rules: readonly ((node: KnownNode, member: MemberHost) => boolean)[] = [
  (node, member) => node.addresses.includes(member.address),
  (node, member) => node.name === member.name,
  (node, member) =>
    node.name.startsWith(`${member.name}.`) || member.name.startsWith(`${node.name}.`),
];

/**
 * Matches each member to a Node: by its address, or else by its name, or else by its name without
 * the domain.
 *
 * Suppose that the host n2 registers again as n2.example.com. Its old Node stays behind as not
 * ready, and still has the member's name and address. So if a member has several Nodes, the only
 * ready one takes precedence over those rules.
 */
export function matchNodes(
  members: readonly MemberHost[],
  nodes: readonly KnownNode[],
): NodeMatches {
  const memberByNode = new Map<string, MemberHost>();
  const nodeByMember = new Map<MemberHost, KnownNode>();
  const isFree = ({ name }: KnownNode): boolean => !memberByNode.has(name);
  for (const matches of rules) {
    for (const member of members.filter((it) => !nodeByMember.has(it))) {
      const [node, second] = nodes.filter((each) => isFree(each) && matches(each, member));
      if (node === undefined || second !== undefined) continue;
      memberByNode.set(node.name, member);
      nodeByMember.set(member, node);
    }
  }

  const stale = new Set<string>();
  const ambiguous: AmbiguousMember[] = [];
  const unmatched = nodes.filter(isFree);
  for (const member of members) {
    const matched = nodeByMember.get(member);
    const candidates = candidatesOf(member, matched, unmatched.filter(isFree));
    if (candidates.length < 2) continue;
    const names = candidates.map(({ name }) => name).sort();
    const [ready, second] = candidates.filter(({ isNotReady }) => !isNotReady);
    if (ready === undefined || second !== undefined) {
      ambiguous.push({ member: member.name, nodes: names });
      continue;
    }
    if (matched !== undefined) memberByNode.delete(matched.name);
    memberByNode.set(ready.name, member);
    for (const name of names) stale.add(name);
  }
  const firstChoices = new Map([...nodeByMember].map(([{ id }, { name }]) => [id, name]));
  return { memberByNode, stale: stale.difference(memberByNode), firstChoices, ambiguous };
}

/**
 * The Nodes that the member's host may have registered.
 *
 * A Node of another host can match a member too, for example if all Nodes have the same ExternalIP.
 * The member must not move there when its own Node fails. So once the rules have chosen a Node,
 * another Node counts only if its kubelet has the same address as the chosen Node's. If they
 * have chosen none, the matching Nodes count only if all their kubelets have the same address.
 */
function candidatesOf(
  member: MemberHost,
  matched: KnownNode | undefined,
  free: readonly KnownNode[],
): readonly KnownNode[] {
  if (matched === undefined) {
    const byRule = rules.map((matches) => free.filter((node) => matches(node, member)));
    const found = byRule.find(({ length }) => length > 0) ?? [];
    const hosts = new Set(found.map(({ name, kubelet }) => kubelet?.address ?? name));
    return hosts.size === 1 && new Set(found.map(kindOf)).size === 1 ? found : [];
  }
  const onSameHost = free.filter(
    ({ kubelet }) => kubelet !== undefined && kubelet.address === matched.kubelet?.address,
  );
  const alike = onSameHost.filter((node) => kindOf(node) === kindOf(matched));
  return [matched, ...alike.filter((node) => rules.some((matches) => matches(node, member)))];
}

/**
 * A virtual kubelet that runs on a host may register a Node with that host's address. Unlike the
 * host's own kubelet under a new name, it listens on another port, or reports no machine ID. So two
 * Nodes can be the same kubelet's only if they are of the same kind.
 */
function kindOf({ kubelet, hasMachineId }: KnownNode): string {
  return `${kubelet?.port} ${hasMachineId === true}`;
}
