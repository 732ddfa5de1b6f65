/*
 * Delivers a frame to this host as if an interface had received it. The program is never attached:
 * loopback.ts runs it once for each frame, with the interface's index as the frame's padding.
 */
#include "../bpf/common.h"

SEC("tc")
int loopback(struct __sk_buff *skb) {
  __u64 ifindex;
  init_buffer(&ifindex, sizeof(ifindex));
  if (bpf_skb_load_bytes(skb, skb->len - sizeof(ifindex), &ifindex, sizeof(ifindex)))
    return -1;
  return bpf_clone_redirect(skb, ifindex, BPF_F_INGRESS);
}
