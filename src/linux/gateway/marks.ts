/**
 * The packet marks that select a pool's routing table. A packet carries one only until it has been
 * routed. A mark consists of a kind (bits 0x3000) and the pool's slot, a number from 1 to 63.
 *
 * The bits avoid those of other programs: kube-proxy uses 0xc000, Calico and Tailscale the upper
 * half, Cilium's rules match on 0x0f00, and KubeSpan's on 0x60. One overlap remains: Cilium's IPsec
 * key and the CNI's portmap plugin also set bits of 0x3000. So a mark counts as ours only if it has
 * a slot too.
 */

/** The conntrack mark of the connections that arrived on their pool's interface. */
export const CONNECTION_MARK = 0x1000;
export const LAST_SLOT = 63;
export const MARK_MASK = 0x309f;

/**
 * The kinds of mark, and when each selects the pool's routing table:
 *
 * - `reply`: a packet to a client. It is always routed by the pool's table.
 * - `request`: a packet from a client. It is routed as usual, and only the kernel's reverse-path
 *   check (`rp_filter`) of it uses the pool's table.
 * - `egress`: a packet that a pod sends out. It uses the pool's table where it would otherwise take
 *   the host's default route.
 */
const kindBits = { reply: 0x1000, request: 0x2000, egress: 0x3000 } as const;
export type MarkKind = keyof typeof kindBits;
export const markKinds = Object.keys(kindBits) as readonly MarkKind[];

export function markOf(kind: MarkKind, slot: number): number {
  return kindBits[kind] | ((slot & 0x20) << 2) | (slot & 0x1f);
}

export const hex = (value: number): string => `0x${(value >>> 0).toString(16)}`;

/** An nftables statement that sets our mark, and keeps the bits of other programs. */
export function setMark(kind: MarkKind, slot: number): string {
  return `meta mark set meta mark & ${hex(~MARK_MASK)} | ${hex(markOf(kind, slot))}`;
}
