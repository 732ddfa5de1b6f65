/**
 * How the old tool elects who has the address, and how this host wins: by VRRP for keepalived, by
 * the Lease in Kubernetes for kube-vip. The old one then lets go by itself.
 */
import type { MigrationRecord } from '../../config/migration-file.ts';
import { openElectionSocket } from '../../linux/sockets/election-socket.ts';
import { parseKubeconfig } from '../../migration/kubeconfig.ts';
import { LeaseHolder } from '../../migration/lease.ts';
import { hastyMs, Speaker } from '../../migration/speaker.ts';
import { readInput } from '../input.ts';
import { apiClient } from './api-client.ts';
import { look, type MigrationWorld } from './world.ts';

export interface Contest {
  /** From now on nobody goes before this host. */
  begin(): Promise<void>;
  /** Why it may not be heard, or null. */
  readonly problem: string | null;
  /** This process is about to end, and the others are to stay out. */
  leave(): Promise<void>;
  /** The old tool of this host is to be the next. */
  handBack(): Promise<void>;
}

export async function openContest(
  world: MigrationWorld,
  { lease, elections }: Pick<MigrationRecord, 'lease' | 'elections'>,
): Promise<Contest> {
  const { clock } = world;
  if (lease === null) return byVrrp(new Speaker(clock, elections, openElectionSocket));
  const { parseYaml } = await import('../yaml.ts');
  const parsed = parseYaml(await readInput(noTerminal, lease.kubeconfig));
  const ask = apiClient(clock, parseKubeconfig(parsed.ok ? parsed.value : null, lease.kubeconfig));
  const path = `/apis/coordination.k8s.io/v1/namespaces/${lease.namespace}/leases/${lease.name}`;
  // Both call a host by its own name, unless they were told others.
  const node = (await look(world)).self.name;
  const holder = new LeaseHolder(
    clock,
    (method, body) => ask(method, path, body),
    `holdfast-${node}`,
  );
  return {
    begin: () => holder.hold(),
    leave: () => holder.leave(),
    // kube-vip calls itself after its node, and goes on where its own name stands.
    handBack: () => holder.handTo(node),
    get problem() {
      return holder.problem;
    },
  };
}

/** The agent that holds the address speaks on. */
function byVrrp(speaker: Speaker): Contest {
  return {
    begin: async () => speaker.speak(hastyMs),
    leave: async () => speaker.close(),
    handBack: async () => speaker.close(),
    get problem() {
      return speaker.problem;
    },
  };
}

const noTerminal = {
  out: () => undefined,
  err: () => undefined,
  isScreen: false,
  readInput: async () => '',
};
