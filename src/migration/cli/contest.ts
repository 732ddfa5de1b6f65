/**
 * Wins the old tool's own election, so that it releases the VIP: VRRP for keepalived, the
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
  /** Why the other hosts may not see that, or null. */
  readonly problem: string | null;
  /** Call before this process exits. The other hosts remain backups. */
  leave(): Promise<void>;
  /** Lets this host's old tool win next. */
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
    // kube-vip's identity is its node name, and it resumes a Lease that names it.
    handBack: () => holder.handTo(lease.identity ?? node.toLowerCase()),
    get problem() {
      return holder.problem;
    },
  };
}

/** After `leave`, the holder's agent continues to advertise. */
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
