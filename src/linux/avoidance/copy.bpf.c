/*
 * Gives the first packet of a connection several chances to get a live endpoint. The rules of
 * rules.ts duplicate that packet to a device of ours, where this program runs. It queues marked
 * copies at the ingress of the interface on which the packet has arrived.
 */
#include "../bpf/common.h"

#include <linux/pkt_cls.h>

/* With one live endpoint of two, the packet and all its copies miss once in 128 times. */
#define COPIES 6
/* Mirrored in rules.ts. */
#define COPY_MARK 0x2000

SEC("tc")
int copy(struct __sk_buff *skb) {
  __u32 interface = skb->ingress_ifindex;
  __u32 length = skb->len;
  /* This host's own packets have no ingress interface. Resizing would merge GSO segments. */
  if (interface == 0 || skb->gso_segs > 1)
    return TC_ACT_SHOT;
  /*
   * nftables restores the Ethernet header without adding it to a checksum that the NIC has
   * computed, and the kernel would report a hardware fault. Resizing discards that checksum.
   */
  if (!bpf_skb_change_tail(skb, length + 1, 0) && bpf_skb_change_tail(skb, length, 0))
    return TC_ACT_SHOT;
  skb->mark |= COPY_MARK;
#pragma unroll
  for (int i = 0; i < COPIES; i++)
    bpf_clone_redirect(skb, interface, BPF_F_INGRESS);
  return TC_ACT_SHOT;
}
