/*
 * Socket steering: assigns a new TCP connection for a steered VIP and port to a proxy's listening
 * socket. Established connections have their own socket and do not reach this program.
 */
#include "common.h"

#include <linux/in.h>

#define AF_INET6 10
/* One socket per worker process. Mirrors the constant in steering-program.ts. */
#define LISTENERS_PER_PORT 8

/* The map key is the first 20 bytes. */
struct endpoint {
  struct ip_address address;
  __u64 port;
};

/* Hash: struct endpoint -> proxy port (__u32). The address :: marks a proxy's own port. */
extern struct bpf_map endpoints;
/* Socket hash: proxy port (__u32) and slot (__u32) -> listening socket. */
extern struct bpf_map listeners;

static __always_inline struct ip_address local_address(const volatile struct bpf_sk_lookup *ctx) {
  if (ctx->family != AF_INET6)
    return ipv4_mapped(ctx->local_ip4);
  return (struct ip_address){{pack_u32(ctx->local_ip6[0], ctx->local_ip6[1]),
                              pack_u32(ctx->local_ip6[2], ctx->local_ip6[3])}};
}

/* Any listener will do: SO_REUSEPORT then distributes connections over all sockets of the port. */
static __always_inline int assign_listener(struct bpf_sk_lookup *ctx, __u32 proxy_port) {
#pragma unroll
  for (__u32 slot = 0; slot < LISTENERS_PER_PORT; slot++) {
    __u64 key = pack_u32(proxy_port, slot);
    struct bpf_sock *listener = bpf_map_lookup_elem(&listeners, &key);
    if (!listener)
      continue;
    long error = bpf_sk_assign(ctx, listener, 0);
    bpf_sk_release(listener);
    return error ? SK_DROP : SK_PASS;
  }
  return SK_DROP;
}

SEC("sk_lookup")
int steering(struct bpf_sk_lookup *ctx) {
  if (ctx->protocol != IPPROTO_TCP)
    return SK_PASS;

  struct endpoint endpoint = {local_address(ctx), ctx->local_port};
  const __u32 *proxy_port = bpf_map_lookup_elem(&endpoints, &endpoint);
  if (proxy_port)
    return assign_listener(ctx, *proxy_port);

  /* Refuse direct connections to a proxy's own port. */
  endpoint.address = (struct ip_address){};
  return bpf_map_lookup_elem(&endpoints, &endpoint) ? SK_DROP : SK_PASS;
}
