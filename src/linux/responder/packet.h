/* Finds the connection that a packet to a VIP belongs to. */
#pragma once

#include "fields.h"

#define IP_OFFSET 0x1fff
#define IP_MORE_FRAGMENTS 0x2000
#define IP6_OFFSET 0xfff8
#define FRAGMENT_HEADER_SIZE 8
#define ICMP_HEADER_SIZE 8
#define ICMP_TIME_EXCEEDED 11

#define TCP_SEQUENCE 4
#define TCP_FLAGS 13
#define TCP_FIN 0x01
#define TCP_SYN 0x02
#define TCP_RST 0x04
#define TCP_ACK 0x10
/* In `flags`, beyond those of TCP. */
#define IS_FRAGMENT 0x100
#define IS_LATER_FRAGMENT 0x200
#define IS_ICMP_ERROR 0x400

struct flow {
  struct ip_address client;
  struct ip_address vip;
  /* The first four bytes of the client's TCP header. */
  __u64 ports;
};

/* For an ICMP error, `flow` and `protocol` are those of the packet that it quotes. */
struct packet {
  struct flow flow;
  __u64 protocol;
  __u64 flags;
  __u64 sequence;
  __u64 fragment_id;
  __u64 ttl;
};

/* Hides a value from the verifier, which can then merge the paths that computed it. */
static __always_inline __u64 opaque(__u64 value) {
  volatile __u64 slot = value;
  atomic_add(&slot, 0);
  return slot;
}

static __always_inline bool has_ipv6(struct __sk_buff *skb) {
  return *(volatile __u32 *)&skb->protocol == bpf_htons(ETH_P_IPV6);
}

/* Reads the IP header at `start`, and returns the offset of the transport header. */
static __always_inline __u64 parse_ip(struct __sk_buff *skb, struct packet *packet, __u32 start,
                                      bool is_reply) {
  if (!has_ipv6(skb)) {
    /* Loads are most of the cost: one from the version to frag_off, one from the TTL to saddr. */
    __u64 first = load_field(skb, BPF_HDR_START_NET, start, 8);
    __u64 second = load_field(skb, BPF_HDR_START_NET, start + 8, 8);
    __u16 fragment = bpf_ntohs(first >> 48);
    packet->flow.client = is_reply ? load_ipv4(skb, start + offsetof(struct iphdr, daddr))
                                   : ipv4_mapped(second >> 32);
    packet->protocol = (__u8)(second >> 8);
    if (!is_reply)
      packet->ttl = (__u8)second;
    packet->fragment_id = (__u16)(first >> 32);
    if (fragment & (IP_OFFSET | IP_MORE_FRAGMENTS))
      packet->flags = IS_FRAGMENT | (fragment & IP_OFFSET ? IS_LATER_FRAGMENT : 0);
    return start + (first & 0xf) * 4;
  }
  __u32 offset = start + sizeof(struct ipv6hdr);
  packet->flow.client = load_ipv6(skb, start + offsetof(struct ipv6hdr, saddr) + 16 * is_reply);
  __u16 protocol_and_ttl = load_u16(skb, start + offsetof(struct ipv6hdr, nexthdr));
  packet->protocol = protocol_and_ttl >> 8;
  if (!is_reply)
    packet->ttl = (__u8)protocol_and_ttl;
  if (packet->protocol != IPPROTO_FRAGMENT)
    return offset;
  packet->protocol = load_u8(skb, offset);
  packet->fragment_id = load_be32(skb, offset + 4);
  packet->flags = IS_FRAGMENT | (load_u16(skb, offset + 2) & IP6_OFFSET ? IS_LATER_FRAGMENT : 0);
  return offset + FRAGMENT_HEADER_SIZE;
}

static __always_inline bool is_icmp_error(bool is_ipv6, __u8 type) {
  if (is_ipv6)
    return !(type & ICMPV6_INFOMSG_MASK);
  return type == ICMP_DEST_UNREACH || type == ICMP_TIME_EXCEEDED;
}

/* Fills in all but the VIP. Returns false for ICMP messages that belong to no connection. */
static __always_inline bool parse_packet(struct __sk_buff *skb, struct packet *packet) {
  __u64 offset = opaque(parse_ip(skb, packet, 0, false));
  if (packet->protocol == IPPROTO_ICMP || packet->protocol == IPPROTO_ICMPV6) {
    if (packet->flags || !is_icmp_error(has_ipv6(skb), load_u8(skb, offset)))
      return false;
    __u32 ports = load_be32(skb, parse_ip(skb, packet, offset + ICMP_HEADER_SIZE, true));
    packet->flow.ports = ports << 16 | ports >> 16;
    packet->flags = IS_ICMP_ERROR;
  } else if (packet->protocol == IPPROTO_TCP && !(packet->flags & IS_LATER_FRAGMENT)) {
    __u64 start = load_field(skb, BPF_HDR_START_NET, offset, 8);
    packet->flow.ports = (__u32)start;
    packet->sequence = bpf_ntohl(start >> 8 * TCP_SEQUENCE);
    packet->flags |= load_u8(skb, offset + TCP_FLAGS);
  }
  /* As in opaque(): the rest of the program is verified once for all kinds of packets. */
#pragma unroll
  for (__u32 i = 0; i < sizeof(*packet) / 8; i++)
    atomic_add((__u64 *)packet + i, 0);
  return true;
}
