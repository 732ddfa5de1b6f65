/*
 * Decides whether a packet belongs to this host's backend.
 *
 * After DNAT, addresses and ports do not identify a connection. A client may use one source port
 * for the VIP, for a second frontend and for the backend's own address, and all three map to the
 * same socket tuple. conntrack keeps them apart by remapping the source port of the later ones.
 * So a socket with the tuple may belong to another connection, and the right socket may have
 * another tuple. The relay therefore identifies a connection by its sequence numbers:
 *
 * - Normally they match the socket with the expected tuple, and no state is needed.
 * - Each accepted SYN is recorded in `recent`. A connection that continues from there without a
 *   matching socket was remapped. It is tracked in `remapped` until the client closes it, so that
 *   a high rate of new connections cannot evict it.
 */
#pragma once

#include "packet.h"

/* How far reordering displaces a sequence number. */
#define NARROW_WINDOW (1 << 20)
/* How far packet loss displaces it: more than a TCP window with tuned buffers. */
#define WIDE_WINDOW (1 << 26)
/* How much a client can send before it receives an ACK. */
#define INITIAL_WINDOW (1 << 17)

enum ownership {
  NOT_OWNED,
  OWNED,
  /* A socket has the tuple, but eBPF cannot read its sequence numbers. */
  MAYBE_OPENING,
  MAYBE_CLOSING,
};

enum socket_match {
  /* No socket, or that of another connection. */
  SOCKET_NONE,
  SOCKET_CONNECTED,
  SOCKET_SYN_COOKIE,
  SOCKET_SYN_RECV,
  SOCKET_TIME_WAIT,
};

/* low <= seq <= high in sequence space, as in net/tcp.h. */
static __always_inline bool between(__u32 seq, __u32 low, __u32 high) {
  return high - low >= seq - low;
}

static __always_inline bool is_near(__u32 seq, __u32 expected, __u32 window) {
  return between(seq, expected - window, expected + window);
}

/* The caller releases the socket. With `client_port` 0, only a listener is found. */
static __always_inline struct bpf_sock *lookup_socket(struct __sk_buff *skb, struct packet *packet,
                                                      __be16 client_port,
                                                      const struct ip_address *address,
                                                      __be16 port) {
  struct bpf_sock_tuple *tuple = &packet->arg.tuple;

  if (packet->is_ipv6) {
    copy_ipv6(tuple->ipv6.saddr, &packet->flow.client);
    copy_ipv6(tuple->ipv6.daddr, address);
    tuple->ipv6.sport = client_port;
    tuple->ipv6.dport = port;
    keep_branches_apart();
    return bpf_skc_lookup_tcp(skb, tuple, sizeof(tuple->ipv6), BPF_F_CURRENT_NETNS, 0);
  }
  tuple->ipv4.saddr = ipv4_of(&packet->flow.client);
  tuple->ipv4.daddr = ipv4_of(address);
  tuple->ipv4.sport = client_port;
  tuple->ipv4.dport = port;
  return bpf_skc_lookup_tcp(skb, tuple, sizeof(tuple->ipv4), BPF_F_CURRENT_NETNS, 0);
}

/* Releases the socket and returns its state: BPF_TCP_CLOSE if there is no socket. */
static __always_inline __u32 release_socket(struct bpf_sock *sk) {
  if (!sk) return BPF_TCP_CLOSE;
  __u32 state = sk->state;
  bpf_sk_release(sk);
  return state;
}

static __always_inline bool continues_socket(const struct packet *packet, struct bpf_sock *sk) {
  struct bpf_tcp_sock *tp = bpf_tcp_sock(sk);

  if (!tp) return false;
  if (!packet->tcp.ack) return is_near(packet->seq, tp->rcv_nxt, NARROW_WINDOW);
  /* The socket is not locked, and snd_nxt only advances after a segment has been sent. */
  if (!between(packet->ack_seq, tp->snd_una - NARROW_WINDOW, tp->snd_nxt + NARROW_WINDOW))
    return false;
  return packet->is_icmp || is_near(packet->seq, tp->rcv_nxt, WIDE_WINDOW);
}

/* Under a SYN flood the listener keeps no state. Its cookie covers the headers after DNAT. */
static __always_inline bool has_syn_cookie(struct packet *packet, struct bpf_sock *listener,
                                           const struct ip_address *address, __be16 port) {
  union ip_header *ip = &packet->arg.translated.ip;
  struct tcphdr *tcp = &packet->arg.translated.tcp;

  *ip = packet->ip;
  *tcp = packet->tcp;
  tcp->dest = port;
  if (packet->is_ipv6)
    copy_ipv6(&ip->v6.daddr, address);
  else
    ip->v4.daddr = ipv4_of(address);
  return bpf_tcp_check_syncookie(listener, ip, sizeof(*ip), tcp, sizeof(*tcp)) == 0;
}

static __always_inline enum socket_match match_socket(struct __sk_buff *skb, struct packet *packet,
                                                      const struct ip_address *address,
                                                      __be16 port) {
  struct bpf_sock *sk = lookup_socket(skb, packet, packet->flow.client_port, address, port);
  enum socket_match match;

  if (!sk) return SOCKET_NONE;
  switch (sk->state) {
  case BPF_TCP_LISTEN:
    match = has_syn_cookie(packet, sk, address, port) ? SOCKET_SYN_COOKIE : SOCKET_NONE;
    break;
  case BPF_TCP_NEW_SYN_RECV:
    match = SOCKET_SYN_RECV;
    break;
  case BPF_TCP_TIME_WAIT:
    match = SOCKET_TIME_WAIT;
    break;
  default:
    match = continues_socket(packet, sk) ? SOCKET_CONNECTED : SOCKET_NONE;
  }
  bpf_sk_release(sk);
  return match;
}

/* Advances the flow if the packet continues it. The entry may be that of an earlier connection. */
static __always_inline bool advance_flow(struct flow *flow, const struct packet *packet,
                                         __u32 window) {
  if (flow->state == FLOW_SYN_SEEN) {
    if (packet->is_icmp || !between(packet->seq, flow->seq, flow->seq + INITIAL_WINDOW))
      return false;
  } else if (flow->state != FLOW_ADOPTED) {
    if (!packet->is_icmp && !is_near(packet->seq, flow->seq, window)) return false;
    if (packet->tcp.ack &&
        !between(packet->ack_seq, flow->ack_seq - NARROW_WINDOW, flow->ack_seq + window))
      return false;
  }
  if (packet->is_icmp || packet->tcp.rst || !packet->tcp.ack) return true;
  flow->seq = packet->seq;
  flow->ack_seq = packet->ack_seq;
  if (flow->state != FLOW_FIN_SEEN)
    flow->state = packet->tcp.fin ? FLOW_FIN_SEEN : FLOW_ESTABLISHED;
  return true;
}

static __always_inline bool continues_remapped(struct packet *packet) {
  struct flow *flow = bpf_map_lookup_elem(&remapped, &packet->flow);

  if (!flow || !advance_flow(flow, packet, WIDE_WINDOW)) return false;
  if (packet->tcp.fin || packet->tcp.rst) {
    /* More may follow: the backend can keep sending after a FIN, and can reject a RST. */
    if (flow->state != FLOW_ADOPTED) bpf_map_update_elem(&recent, &packet->flow, flow, BPF_ANY);
    bpf_map_delete_elem(&remapped, &packet->flow);
  }
  return true;
}

static __always_inline bool continues_recent(struct packet *packet, enum socket_match match) {
  struct flow *flow = bpf_map_lookup_elem(&recent, &packet->flow);

  if (!flow || !advance_flow(flow, packet, NARROW_WINDOW)) return false;
  bool opens_socket = match == SOCKET_SYN_RECV || match == SOCKET_SYN_COOKIE;
  if (flow->state == FLOW_ESTABLISHED && !packet->tcp.rst && !opens_socket)
    bpf_map_update_elem(&remapped, &packet->flow, flow, BPF_ANY);
  else if (flow->state == FLOW_SYN_SEEN && packet->tcp.rst)
    bpf_map_delete_elem(&recent, &packet->flow);
  return true;
}

static __always_inline bool accept_syn(struct __sk_buff *skb, struct packet *packet,
                                       const struct frontend *frontend) {
  if (!(frontend->accepting >> frontend->local_member & 1)) return false;
  /* A lookup with the client's port could find a TIME_WAIT socket instead of the listener. */
  struct bpf_sock *sk =
      lookup_socket(skb, packet, 0, &frontend->backend_address, frontend->backend_port);
  if (release_socket(sk) != BPF_TCP_LISTEN) return false;
  packet->arg.flow = (struct flow){.state = FLOW_SYN_SEEN, .seq = packet->seq};
  bpf_map_update_elem(&recent, &packet->flow, &packet->arg.flow, BPF_ANY);
  return true;
}

static __always_inline enum ownership local_ownership(struct __sk_buff *skb, struct packet *packet,
                                                      const struct frontend *frontend) {
  if (frontend->local_member == NO_MEMBER) return NOT_OWNED;
  if (is_syn(packet)) {
    if (accept_syn(skb, packet, frontend)) return OWNED;
    bpf_map_delete_elem(&recent, &packet->flow);
    return NOT_OWNED;
  }

  const struct ip_address *former = &frontend->former_address;
  enum socket_match match =
      match_socket(skb, packet, &frontend->backend_address, frontend->backend_port);
  if (match != SOCKET_CONNECTED && (former->half[0] | former->half[1]))
    match = match_socket(skb, packet, former, frontend->backend_port) ?: match;

  if (match == SOCKET_CONNECTED || continues_remapped(packet) || continues_recent(packet, match) ||
      match == SOCKET_SYN_COOKIE)
    return OWNED;
  if (match == SOCKET_SYN_RECV) return MAYBE_OPENING;
  if (match == SOCKET_TIME_WAIT && (packet->tcp.fin || packet->tcp.rst)) return MAYBE_CLOSING;
  return NOT_OWNED;
}
