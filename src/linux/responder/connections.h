/* Records which TCP connections to a VIP this host serves, and sends packets to other members. */
#pragma once

#include "packet.h"

#include <linux/errno.h>

/* A packet with this TTL or less stays on the host that receives it. That still reaches a pod. */
#define MIN_TTL 12

/* Set in a value of `recent` once the client has closed the connection. */
#define CLOSING (1U << 31)
/* A packet this far from the recorded SYN or FIN is of a later connection with the same ports. */
#define SEQUENCE_WINDOW (1U << 24)

/* Mirrored in handover.ts. */
struct handover {
  /* Distinguishes this handover's connections from those of an earlier one. */
  __u64 id;
  __u64 ifindex;
  __u64 own_mac;
  /* The next host of the ring. 0 only records connections. */
  __u64 next_mac;
  /* Where a packet goes that comes from the next host, or 0. */
  __u64 second_mac;
  /*
   * The packets with at least this TTL are an exception. Those from the host `sender_mac` have their
   * own limit. With a limit of 0, no packet is.
   */
  __u64 exception_ttl;
  __u64 sender_mac;
  __u64 sender_ttl;
  /* Where those packets go. 0 drops them. */
  __u64 exception_mac;
  /* When the exception ends, in nanoseconds of CLOCK_MONOTONIC. */
  __u64 exception_until;
  __u64 is_spread;
  /* For a ring: set once `flows` has the host's older connections, and `next_mac` is chosen. */
  __u64 is_steered;
  __u64 opened;
  __u64 closed;
};

/* Hash: struct ip_address -> struct handover. */
extern struct bpf_map handovers;
/* Hash: struct flow -> handover id and time of the last packet. Established; never evicted. */
extern struct bpf_map flows;
/* LRU hash: struct flow -> handover id and sequence number. Opening or closing connections. */
extern struct bpf_map recent;

/* A value of `flows`. Its unit of time is about a second. */
static __always_inline __u64 seen_now(__u32 id) {
  return pack_u32(id, bpf_ktime_get_ns() >> 30);
}

static __always_inline void note_recent(const struct packet *packet, __u32 state) {
  __u64 value = pack_u32(state, packet->sequence);
  bpf_map_update_elem(&recent, &packet->flow, &value, BPF_ANY);
}

/* Tracks the connection, and returns whether this host serves it. */
static __always_inline bool is_local(struct handover *handover, const struct packet *packet) {
  const struct flow *flow = &packet->flow;
  __u32 id = handover->id;
  if (packet->flags & TCP_SYN) {
    note_recent(packet, id);
    return true;
  }
  __u64 *established = bpf_map_lookup_elem(&flows, flow);
  if (established && (__u32)*established == id) {
    *established = seen_now(id);
    if (packet->flags & (TCP_FIN | TCP_RST)) {
      note_recent(packet, id | CLOSING);
      if (!bpf_map_delete_elem(&flows, flow))
        atomic_add(&handover->closed, 1);
    }
    return true;
  }
  const __u64 *seen = bpf_map_lookup_elem(&recent, flow);
  if (!seen)
    return false;
  __u64 state = *seen;
  if (((__u32)state & ~CLOSING) != id)
    return false;
  /* A server in TIME_WAIT answers a SYN with an old ACK, whose number the client's reset has. */
  if (packet->flags & (IS_ICMP_ERROR | TCP_RST))
    return true;
  if ((__u32)(packet->sequence - (state >> 32) + SEQUENCE_WINDOW) > 2 * SEQUENCE_WINDOW)
    return false;
  if (state & CLOSING || packet->flags & TCP_FIN)
    return true;
  __u64 value = seen_now(id);
  long error = bpf_map_update_elem(&flows, flow, &value, established ? BPF_ANY : BPF_NOEXIST);
  if (!error)
    atomic_add(&handover->opened, 1);
  /* With a full table, a ring would take new connections for old ones, so it ends. */
  else if ((int)error != -EEXIST && !handover->is_spread)
    bpf_map_delete_elem(&handovers, &flow->vip);
  return true;
}

/* Frees a connection that its server resets: the client sends nothing more. */
static __always_inline void note_reply(struct __sk_buff *skb, struct ip_address vip) {
  struct handover *handover = bpf_map_lookup_elem(&handovers, &vip);
  if (!handover)
    return;
  struct ip_info ip;
  __u64 flags;
  if (!parse_ip(skb, &ip) || !has_whole_tcp_header(&ip) ||
      !load_word(skb, ip.offset + TCP_FLAGS, &flags, 1) || !(flags & TCP_RST))
    return;
  struct flow flow = {.vip = vip};
  if (!parse_reply(skb, 0, &ip, &flow))
    return;
  __u32 id = handover->id;
  /* Otherwise, a packet that is still on its way would record the connection again. */
  __u64 *seen = bpf_map_lookup_elem(&recent, &flow);
  if (seen && (__u32)*seen == id)
    *seen |= CLOSING;
  const __u64 *established = bpf_map_lookup_elem(&flows, &flow);
  if (established && (__u32)*established == id && !bpf_map_delete_elem(&flows, &flow))
    atomic_add(&handover->closed, 1);
}

/* Where a packet goes, and with which TTL. */
struct hop {
  __u64 mac;
  __u64 ttl;
};

static __always_inline int pass_on(struct __sk_buff *skb, const struct handover *handover,
                                   const struct packet *packet, struct hop hop) {
  if (!set_ttl(skb, has_ipv6(skb), packet->ttl, hop.ttl))
    return TC_ACT_SHOT;
  return transmit(skb, handover->ifindex, handover->own_mac, hop.mac);
}
