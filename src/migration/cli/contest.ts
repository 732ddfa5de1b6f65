/**
 * During a migration, makes this host win the election of the *old tool*, the one that Holdfast
 * replaces, so that the old tool releases the VIP. The election is VRRP for keepalived, and a
 * Kubernetes Lease for kube-vip.
 */

import { openElectionSocket } from '../../linux/sockets/election-socket.ts';
import { LeaseHolder, leasePath } from '../lease.ts';
import type { MigrationRecord } from '../record.ts';
import { FAST_ADVERT_MS, VrrpAdvertiser } from '../vrrp-advertiser.ts';
import { type MigrationDeps, readStatus } from './deps.ts';
import { ClusterApi } from './kubernetes/api.ts';

export interface Contest {
  /** Makes this host win the election, and keep winning it. */
  begin(): Promise<void>;
  /** Why the old tool on other hosts may not see that this host has won, or null. */
  readonly problem: string | null;
  /**
   * Stops this process's part in the election. Call it before the process exits. This host remains
   * the winner, so the old tool on other hosts still does not take the VIP.
   */
  leave(): Promise<void>;
  /** Gives up the election in such a way that the old tool on this host wins it next. */
  handBack(): Promise<void>;
}

export async function openContest(
  deps: MigrationDeps,
  { lease, elections }: Pick<MigrationRecord, 'lease' | 'elections'>,
): Promise<Contest> {
  const { clock } = deps;
  if (lease === null) return byVrrp(new VrrpAdvertiser(clock, elections, openElectionSocket));
  const { ask } = await ClusterApi.open(clock, lease.kubeconfig);
  const path = leasePath(lease);
  const node = (await readStatus(deps)).self.name;
  const holder = new LeaseHolder(
    clock,
    (method, body) => ask(method, path, body),
    `holdfast-${node}`,
  );
  return {
    begin: () => holder.hold(),
    leave: () => holder.leave(),
    // Write the identity of this host's kube-vip, by default its node name, into the Lease as its
    // holder. When that kube-vip finds its own name there, it continues as the leader.
    handBack: () => holder.handTo(lease.identity ?? node.toLowerCase()),
    get problem() {
      return holder.problem;
    },
  };
}

/**
 * Takes part in keepalived's VRRP election. `leave` can simply stop sending advertisements, because
 * the agent on the VIP's holder goes on sending them (agent/old-election.ts).
 */
function byVrrp(speaker: VrrpAdvertiser): Contest {
  return {
    begin: async () => speaker.speak(FAST_ADVERT_MS),
    leave: async () => speaker.close(),
    handBack: async () => speaker.close(),
    get problem() {
      return speaker.problem;
    },
  };
}
