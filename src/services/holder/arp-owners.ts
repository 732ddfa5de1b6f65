/**
 * Decides which host answers ARP and NDP in a pool that has both `ecmp` and `arp`.
 *
 * With ECMP, n1, n2 and n3 all hold the VIP and serve the packets that a router sends them. But
 * clients on the same link need a single MAC. So only the *owner*, the member that the leader has
 * assigned the VIP to, answers ARP and sends gratuitous ARP announcements.
 *
 * A host without a grant cannot know whether the owner is still alive, so that host answers ARP
 * too. It does not announce the VIP, because every other holder without a grant would hear the
 * announcement and give the VIP up (rule K2 in docs/design/without-quorum.md).
 */
import type { Allocation } from '../../cluster/state/services.ts';
import type { ClusterState } from '../../cluster/state/state.ts';
import type { NodeId } from '../../raft/types.ts';
import type { Place, VipAnnouncer } from '../../vip/ports.ts';

/**
 * By address, how this host holds back. For a `silent` VIP, it neither answers ARP or NDP nor
 * announces. For an `answers-only` VIP, it only answers. For a VIP that is not listed, it does
 * both.
 */
export type ArpRoles = ReadonlyMap<string, 'silent' | 'answers-only'>;

export function arpRolesOf(
  vips: readonly Allocation[],
  { spec, services }: ClusterState,
  selfId: NodeId,
  hasGrant: boolean,
): ArpRoles {
  const roles = new Map<string, 'silent' | 'answers-only'>();
  const pools = new Set(spec.pools?.filter((it) => it.ecmp && it.arp).map(({ name }) => name));
  if (pools.size === 0) return roles;
  for (const { address, pool } of vips) {
    if (!pools.has(pool)) continue;
    const assignment = services?.assignments.get(address);
    if (!hasGrant) roles.set(address, 'answers-only');
    else if (assignment?.owner !== selfId || assignment.revoked) roles.set(address, 'silent');
  }
  return roles;
}

/**
 * Suppresses the announcements of the VIPs in {@link ArpRoles}. When a VIP leaves that list, as
 * when this host becomes its owner, the announcements begin.
 */
export class ArpOwners {
  #roles: ArpRoles = new Map();
  /** By address, the link of each VIP that this host holds, whether or not the VIP is announced. */
  readonly #places = new Map<string, Place>();
  #neighbors: VipAnnouncer | null = null;

  isSilent(address: string): boolean {
    return this.#roles.get(address) === 'silent';
  }

  /** Wraps the announcer that sends ARP and NDP, so that it skips the VIPs that have a role. */
  filter(neighbors: VipAnnouncer): VipAnnouncer {
    this.#neighbors = neighbors;
    return {
      begin: (places) => {
        for (const place of places) this.#places.set(place.vip.address, place);
        neighbors.begin(places.filter(({ vip }) => !this.#roles.has(vip.address)));
      },
      see: (vip, link) => {
        const { mac } = link;
        if (mac !== null && this.#places.has(vip.address)) {
          this.#places.set(vip.address, { vip, link: { ...link, mac } });
        }
        neighbors.see(vip, link);
      },
      defend: (address) => neighbors.defend(address),
      end: (address) => {
        this.#places.delete(address);
        neighbors.end(address);
      },
    };
  }

  /**
   * Replaces the roles, and starts or ends the announcements accordingly.
   *
   * @param updateKernel receives the VIPs whose role has changed. It runs first, so that the kernel
   *   answers for a VIP by the time that the VIP is announced.
   */
  set(roles: ArpRoles, updateKernel: (addresses: readonly string[]) => void): void {
    const before = this.#roles;
    const changed = [...new Set([...before.keys(), ...roles.keys()])].filter(
      (address) => before.get(address) !== roles.get(address),
    );
    if (changed.length === 0) return;
    this.#roles = roles;
    updateKernel(changed);
    const starting: Place[] = [];
    for (const address of changed) {
      const place = this.#places.get(address);
      if (roles.has(address)) this.#neighbors?.end(address);
      else if (place !== undefined) starting.push(place);
    }
    this.#neighbors?.begin(starting);
  }
}
