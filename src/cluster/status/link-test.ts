/** Explains the faults that the link self-test has found. Pure. */
import { abridged } from '../../base/words.ts';
import type { NodeId } from '../../raft/types.ts';
import { faultOf, linkOf, type PathFault, resultOf, subjectOf } from '../state/link-test.ts';
import type { Allocation } from '../state/services.ts';
import { type ClusterState, memberName } from '../state/state.ts';

export interface PathProblem {
  readonly message: string;
  /** The setting that the network needs. */
  readonly hint: string;
}

export interface NetworkProblem extends PathProblem {
  readonly pools: readonly string[];
}

/** Describes `faults`, which must all be of the given kind, as one problem. */
function describe(
  state: ClusterState,
  kind: PathFault['kind'],
  faults: readonly PathFault[],
): PathProblem {
  const names = (ids: readonly NodeId[]): string =>
    abridged([...new Set(ids)].map((id) => memberName(state, id)).sort());
  const [from, to] = [names(faults.map((it) => it.from)), names(faults.map((it) => it.to))];
  switch (kind) {
    case 'silent':
      return {
        message: `no self-test packet from ${from} reaches ${to}`,
        hint: "connect them to the VIP's link, and allow any source address in its filters",
      };
    case 'source':
      return {
        message: `an anti-spoofing filter drops the client packets forwarded by ${from}`,
        hint: `allow any source address from ${from} in the IP filter or port security`,
      };
    case 'stateful':
    case 'strict':
      return {
        message: `a stateful firewall drops the connections forwarded by ${from}`,
        hint: `let the hypervisor's firewall for ${from} accept invalid packets, or turn it off`,
      };
    case 'mtu':
      return {
        message: `full-size packets cannot be forwarded from ${from} to ${to}`,
        hint: 'set the same MTU on all hosts and their switch ports',
      };
  }
}

/** One problem for each kind of fault. */
export function describeFaults(state: ClusterState, faults: readonly PathFault[]): PathProblem[] {
  const byKind = Map.groupBy(faults, ({ kind }) => (kind === 'strict' ? 'stateful' : kind));
  return [...byKind].map(([kind, some]) => describe(state, kind, some));
}

export function describeFault(state: ClusterState, fault: PathFault): PathProblem {
  return describe(state, fault.kind, [fault]);
}

/** The members that may hold the VIPs of `vip`'s pool, or serve their connections. */
export function poolMembers({ members, services }: ClusterState, vip: Allocation): NodeId[] {
  const { nodeIds = [] } = services ?? {};
  return members
    .filter(({ joinsAs, macs }) => joinsAs !== 'witness' && macs.length > 0)
    .map(({ id }) => id)
    .filter((id) => nodeIds.length === 0 || nodeIds.includes(id))
    .filter((id) => vip.selectedMembers?.includes(id) !== false);
}

/** The problems on the links of these Service VIPs, with their effect. */
export function networkProblems(state: ClusterState, vips: Iterable<Allocation>): NetworkProblem[] {
  const { paths = [] } = state;
  const found = new Map<string, PathProblem & { readonly pools: Set<string> }>();
  const seen = new Set<string>();
  for (const vip of paths.length > 0 ? vips : []) {
    const subject = subjectOf(vip);
    if (seen.has(subject)) continue;
    seen.add(subject);
    const [link, ids] = [linkOf(paths, subject), poolMembers(state, vip)];
    const faults = ids.flatMap((from) =>
      ids.flatMap((to) => faultOf(resultOf(link, from, to), from, to)),
    );
    for (const problem of describeFaults(state, faults)) {
      const entry = found.get(problem.message) ?? { ...problem, pools: new Set() };
      found.set(problem.message, entry);
      entry.pools.add(vip.pool);
    }
  }
  return [...found.values()].map(({ message, hint, pools }) => ({
    pools: [...pools],
    message:
      `${message}, so Services of pool ${abridged([...pools])} are not spread or rebalanced ` +
      'over those paths',
    hint,
  }));
}
