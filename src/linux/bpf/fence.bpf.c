/*
 * The fence: drops frames to and from a VIP once the lease has expired. All other frames continue
 * to the next program on the interface.
 *
 * With the `relay` data path every member serves connections of the VIP. TCP forwarded by another
 * member, its replies, and ICMP errors for path MTU discovery therefore pass without a lease.
 */
#include "common.h"
#include "deadline.h"
#include "frame.h"

enum direction { INGRESS, EGRESS };

/* Mirrors `Vip` in fence-program.ts. */
struct vip {
  enum { VIP_HELD = 1, VIP_RELAYED = 2 } mode;
};

/* Hash: struct ip_address -> struct vip. */
extern struct bpf_map vips;
/* Hash used as a set: MAC addresses of members, zero-padded to 8 bytes. */
extern struct bpf_map members;

static __always_inline const struct vip *ipv4_vip_at(struct __sk_buff *skb, __u32 offset) {
  struct ip_address address = ipv4_mapped(load_be32(skb, offset));
  return bpf_map_lookup_elem(&vips, &address);
}

static __always_inline const struct vip *ipv6_vip_at(struct __sk_buff *skb, __u32 offset) {
  struct ip_address address;
  init_buffer(&address, sizeof(address));
  if (bpf_skb_load_bytes_relative(skb, offset, &address, sizeof(address), BPF_HDR_START_NET))
    return NULL;
  return bpf_map_lookup_elem(&vips, &address);
}

static __always_inline bool is_from_member(struct __sk_buff *skb) {
  __u64 mac = load_source_mac(skb);
  return bpf_map_lookup_elem(&members, &mac);
}

static __always_inline bool is_relayed(struct __sk_buff *skb, enum direction direction,
                                       const struct vip *vip, bool is_tcp, bool is_icmp_error) {
  if (vip->mode != VIP_RELAYED)
    return false;
  if (direction == EGRESS)
    return is_tcp;
  return (is_tcp || is_icmp_error) && is_from_member(skb);
}

/* Each of the next three returns the VIP that the host must hold for the frame to pass, or NULL. */

static __always_inline const struct vip *classify_arp(struct __sk_buff *skb,
                                                      enum direction direction) {
  if (direction == EGRESS)
    return ipv4_vip_at(skb, ARP_SENDER_IP);
  /* A gratuitous ARP passes: this host is also a client and must learn the new holder's MAC. */
  if (load_be32(skb, ARP_SENDER_IP) == load_be32(skb, ARP_TARGET_IP))
    return NULL;
  return ipv4_vip_at(skb, ARP_TARGET_IP);
}

static __always_inline const struct vip *classify_ipv4(struct __sk_buff *skb,
                                                       enum direction direction) {
  const struct vip *vip = ipv4_vip_at(skb, direction == INGRESS ? offsetof(struct iphdr, daddr)
                                                                : offsetof(struct iphdr, saddr));
  if (!vip)
    return NULL;
  __u8 protocol = load_u8(skb, offsetof(struct iphdr, protocol));
  bool is_error = protocol == IPPROTO_ICMP && load_u8(skb, ICMP_TYPE) == ICMP_DEST_UNREACH;
  return is_relayed(skb, direction, vip, protocol == IPPROTO_TCP, is_error) ? NULL : vip;
}

static __always_inline const struct vip *classify_ipv6(struct __sk_buff *skb,
                                                       enum direction direction) {
  __u8 protocol = load_u8(skb, offsetof(struct ipv6hdr, nexthdr));
  __u8 icmp_type = protocol == IPPROTO_ICMPV6 ? load_u8(skb, ICMPV6_TYPE) : 0;
  const struct vip *vip = ipv6_vip_at(skb, direction == INGRESS ? offsetof(struct ipv6hdr, daddr)
                                                                : offsetof(struct ipv6hdr, saddr));
  if (vip) {
    bool is_error = icmp_type == ICMPV6_PKT_TOOBIG;
    return is_relayed(skb, direction, vip, protocol == IPPROTO_TCP, is_error) ? NULL : vip;
  }
  /* Neighbour discovery carries the VIP in its payload. */
  __u8 fenced = direction == INGRESS ? NDISC_NEIGHBOUR_SOLICITATION : NDISC_NEIGHBOUR_ADVERTISEMENT;
  return icmp_type == fenced ? ipv6_vip_at(skb, NDISC_TARGET) : NULL;
}

static __always_inline const struct vip *classify(struct __sk_buff *skb, enum direction direction) {
  switch (skb->protocol) {
  case bpf_htons(ETH_P_ARP):
    return classify_arp(skb, direction);
  case bpf_htons(ETH_P_IP):
    return classify_ipv4(skb, direction);
  case bpf_htons(ETH_P_IPV6):
    return classify_ipv6(skb, direction);
  default:
    return NULL;
  }
}

static __always_inline int fence(struct __sk_buff *skb, enum direction direction) {
  /* The lease covers every control-plane VIP, so the holder can skip parsing. */
  if (deadline_is_valid(CELL_LEASE_DEADLINE) || !classify(skb, direction))
    return TC_ACT_UNSPEC;

  __u64 *drops = lookup_u32(&cells, CELL_DROPS);
  if (drops)
    atomic_add(drops, 1);
  return TC_ACT_SHOT;
}

SEC("tc")
int fence_ingress(struct __sk_buff *skb) {
  return fence(skb, INGRESS);
}

SEC("tc")
int fence_egress(struct __sk_buff *skb) {
  return fence(skb, EGRESS);
}
