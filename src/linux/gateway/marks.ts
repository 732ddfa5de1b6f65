/**
 * The marks that select a pool's routing table. A packet carries one only until it has been routed.
 *
 * kube-proxy uses 0xc000, Calico and Tailscale the upper half, and Cilium's rules match on 0x0f00.
 * Cilium's IPsec key can set 0x1000 too, so a mark without a slot is never ours.
 */

/** Also the conntrack mark of the connections that arrived on their pool's interface. */
export const GATEWAY_BIT = 0x1000;
export const SLOT_MASK = 0x3f;
export const MARK_MASK = 0x10ff;

/**
 * - `reply`: to a client. Takes the pool's table.
 * - `request`: from a client. Only the reverse-path check takes the pool's table.
 * - `egress`: from a pod. Takes the pool's table in place of the host's default route.
 */
export const kindBits = { reply: 0, request: 0x40, egress: 0x80 } as const;

export function markOf(kind: keyof typeof kindBits, slot: number): number {
  return GATEWAY_BIT | kindBits[kind] | slot;
}

export const hex = (value: number): string => `0x${(value >>> 0).toString(16)}`;

/** An nftables statement that keeps the bits of other programs. */
export function setMark(kind: keyof typeof kindBits, slot: number): string {
  return `meta mark set meta mark & ${hex(~MARK_MASK)} | ${hex(markOf(kind, slot))}`;
}
