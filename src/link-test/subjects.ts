/** Which VIPs need the link self-test, and between which members. Pure. */
import { relayProblem } from '../cluster/assign.ts';
import { MAX_TESTED_VIPS, type TestedVip } from '../cluster/link-test.ts';
import { subjectOf } from '../cluster/state/link-test.ts';
import type { Allocation } from '../cluster/state/services.ts';
import type { ClusterState } from '../cluster/state/state.ts';
import { poolMembers } from '../cluster/status/link-test.ts';
import type { NodeId } from '../raft/types.ts';

/** A VIP to test. A Service VIP stands for all VIPs of its pool and IP family. */
export interface Subject extends TestedVip {
  readonly port: number;
  readonly members: readonly NodeId[];
}

/** The same as the relay's limit on frontends. */
const MAX_RELAYED_VIPS = 256;

export function subjectsOf(state: ClusterState): readonly Subject[] {
  return [...relayedVips(state), ...poolVips(state)]
    .filter(({ members }) => members.length > 1)
    .slice(0, MAX_TESTED_VIPS);
}

function relayedVips(state: ClusterState): readonly Subject[] {
  const members = state.members
    .filter(({ joinsAs, macs }) => joinsAs === 'voter' && macs.length > 0)
    .map(({ id }) => id);
  const subjects = new Map<string, Subject>();
  for (const frontend of state.spec.frontends) {
    const { vip: address, port, dataPath, protocol } = frontend;
    if (subjects.size >= MAX_RELAYED_VIPS) break;
    if (subjects.has(address) || protocol !== 'tcp') continue;
    if (dataPath !== 'auto' && dataPath !== 'relay') continue;
    if (relayProblem(frontend, state) !== null) continue;
    subjects.set(address, { address, pool: '', port, members });
  }
  return [...subjects.values()];
}

function poolVips(state: ClusterState): readonly Subject[] {
  const pools = new Map(state.spec.pools?.map((pool) => [pool.name, pool]));
  const isForwarded = ({ pool: name, spread, isMovable, services }: Allocation): boolean => {
    const pool = pools.get(name);
    // A routed pool is not tested, because its members may be on different links.
    if (pool === undefined || pool.announce !== undefined) return false;
    if (spread !== undefined || isMovable) return true;
    const hasTcp = services.some(({ ports }) => ports.some(({ protocol }) => protocol === 'tcp'));
    return hasTcp && pool.probe !== false;
  };
  const subjects = new Map<string, Subject>();
  for (const vip of state.services?.allocations.values() ?? []) {
    if (subjects.has(subjectOf(vip)) || !isForwarded(vip)) continue;
    const ports = vip.services.flatMap((use) => use.ports);
    const { port = 0 } = ports.find(({ protocol }) => protocol === 'tcp') ?? ports[0] ?? {};
    const { address, pool } = vip;
    subjects.set(subjectOf(vip), { address, pool, port, members: poolMembers(state, vip) });
  }
  return [...subjects.values()];
}
