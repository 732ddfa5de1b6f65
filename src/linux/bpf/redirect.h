/*
 * Gets redirected packets past a CNI's egress program. Its ingress program has not seen them, so a
 * stateful one, such as Calico's, would drop them as packets of unknown connections.
 *
 * An ingress program tags each packet that it sends to another member. Our egress program runs
 * before foreign ones and ends processing for those packets only. The tag is in skb->tc_index,
 * which neither a remote host nor a socket can set.
 */
#pragma once

#include "common.h"

#include <linux/pkt_cls.h>

/* relay.bpf.c uses 0x4841 to 0x4845, and the responder's port-filter.h uses 0x4850. */
#define TC_INDEX_REDIRECTED 0x484f

static __always_inline void tag_redirected(struct __sk_buff *skb) {
  skb->tc_index = TC_INDEX_REDIRECTED;
}

/* The verdict of an egress program for a packet that it does not drop. */
static __always_inline int egress_verdict(struct __sk_buff *skb) {
  if (skb->tc_index != TC_INDEX_REDIRECTED)
    return TC_ACT_UNSPEC;
  skb->tc_index = 0;
  return TC_ACT_OK;
}
