/*
 * Sends the packets of connections that this host does not serve to another member: along the ring
 * of former holders ("Connection handover" in docs/design/connections.md), or as spread.h decides.
 */
#pragma once

#include "connections.h"
#include "spread.h"

/*
 * The TTL counts the hops in a ring, so that no loop is possible whatever the members believe. The
 * first hop lowers it to MIN_TTL + MAX_HOPS - 1.
 */
#define MAX_HOPS 4

/*
 * Until the agent has listed this host's older connections, an unknown packet may belong to one of
 * them or to another host, and a wrong guess would reset the connection. So a client's packet is
 * dropped, and TCP sends it again. A packet that a member has passed on is delivered: this is how
 * the previous holder sends this host's own connections back while the VIP returns.
 */
static __always_inline bool must_wait(const struct handover *handover, const struct spread *spread,
                                      const struct packet *packet) {
  if (packet->ttl < MIN_TTL + MAX_HOPS)
    return false;
  return handover->is_spread ? !spread && !has_search_ttl(packet) : !handover->is_steered;
}

/*
 * The MAC for a packet that would usually go to `next`, or 0 to drop it. Both rules serve rings
 * whose hosts may disagree about the order. services/holder/ring.ts and reordering.ts explain them.
 */
static __always_inline __u64 next_in_ring(struct __sk_buff *skb, const struct handover *handover,
                                          __u64 ttl, __u64 next) {
  __u64 second = opaque(handover->second_mac);
  __u64 exception_ttl = opaque(handover->exception_ttl);
  __u64 sender_ttl = opaque(handover->sender_ttl);
  if (!(second | exception_ttl | sender_ttl))
    return next;
  __u64 sender = load_source_mac(skb);
  __u64 limit = sender == handover->sender_mac ? sender_ttl : exception_ttl;
  if (limit && ttl >= limit && bpf_ktime_get_ns() < handover->exception_until)
    return handover->exception_mac;
  return second && sender == next ? second : next;
}

/*
 * The verdict for a packet to `vip` that has passed the fence. `if_unknown` is the verdict for a TCP
 * packet whose connection is not recorded here, and that goes to no other member.
 */
static __always_inline int hand_over(struct __sk_buff *skb, const struct ip_info *ip,
                                     struct handover *handover, struct ip_address vip,
                                     int if_unknown) {
  struct packet packet = {.flow.vip = vip};
  if (!parse_packet(skb, ip, &packet))
    return TC_ACT_UNSPEC;
  __u64 ttl = packet.ttl;
  /* Where the packet goes unless its connection is local. */
  struct hop hop = {};
  const struct spread *spread = bpf_map_lookup_elem(&spreads, &packet.flow.vip);
  if (ttl > MIN_TTL && spread) {
    __u64 sender = load_source_mac(skb);
    bool is_search = has_search_ttl(&packet) && peer_state(handover, sender) != NO_PEER;
    if (is_search && ttl % 2 == 0)
      hop = (struct hop){sender, ttl - 1};
    else {
      struct hop chosen = choose_hop(handover, spread, &packet, sender, is_search);
      if (chosen.mac != handover->own_mac)
        return chosen.mac ? pass_on(skb, handover, &packet, chosen) : TC_ACT_SHOT;
    }
  } else if (ttl > MIN_TTL && !(packet.flags & IS_OVERTAKEN)) {
    /*
     * A fragment that came ahead of the first has stayed here, so the others stay too. This host
     * can then reassemble the segment, and resets a connection that would otherwise hang.
     */
    hop.mac = handover->next_mac;
    hop.ttl = (ttl < MIN_TTL + MAX_HOPS ? ttl : MIN_TTL + MAX_HOPS) - 1;
  }
  /* A fragment with a doubtful header says nothing about a connection. The first one decides. */
  bool is_doubtful = ip->fragment == LATER_FRAGMENT && packet.flags & IS_OVERTAKEN;
  if (packet.protocol != IPPROTO_TCP || packet.flags & HAS_NO_HEADER || is_doubtful ||
      is_local(handover, &packet))
    return TC_ACT_UNSPEC;
  if (must_wait(handover, spread, &packet))
    return TC_ACT_SHOT;
  if (!hop.mac)
    return if_unknown;
  hop.mac = next_in_ring(skb, handover, ttl, hop.mac);
  return hop.mac ? pass_on(skb, handover, &packet, hop) : TC_ACT_SHOT;
}
