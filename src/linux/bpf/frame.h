/* Reads the fields of ARP, IP and NDP frames. */
#pragma once

#include "common.h"

#include <linux/icmpv6.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <linux/pkt_cls.h>

/* The headers that define these are internal to the kernel or depend on libc. */
#define ICMP_DEST_UNREACH 3
#define NDISC_NEIGHBOUR_SOLICITATION 135
#define NDISC_NEIGHBOUR_ADVERTISEMENT 136

/* Offsets from the network header. */
#define ARP_SENDER_IP 14
#define ARP_TARGET_IP 24
#define ICMP_TYPE sizeof(struct iphdr) /* Routers send ICMP errors without IP options. */
#define ICMPV6_TYPE sizeof(struct ipv6hdr)
#define NDISC_TARGET (sizeof(struct ipv6hdr) + sizeof(struct icmp6hdr))

/* Reads up to 8 bytes, zero-padded. Returns 0 if the packet is too short. */
static __always_inline __u64 load_field(struct __sk_buff *skb, enum bpf_hdr_start_off header,
                                        __u32 offset, __u32 size) {
  __u64 value;
  init_buffer(&value, sizeof(value));
  bpf_skb_load_bytes_relative(skb, offset, &value, size, header);
  return value;
}

static __always_inline __u8 load_u8(struct __sk_buff *skb, __u32 offset) {
  return load_field(skb, BPF_HDR_START_NET, offset, sizeof(__u8));
}

static __always_inline __be32 load_be32(struct __sk_buff *skb, __u32 offset) {
  return load_field(skb, BPF_HDR_START_NET, offset, sizeof(__be32));
}

static __always_inline __u64 load_source_mac(struct __sk_buff *skb) {
  return load_field(skb, BPF_HDR_START_MAC, offsetof(struct ethhdr, h_source), ETH_ALEN);
}
