/* The deadlines that the agent publishes to the kernel. Mirrors `Cell` in fence-program.ts. */
#pragma once

#include "common.h"

/* Array of __u64, indexed by enum cell. */
extern struct bpf_map cells;

enum cell {
  /* End of the lease: CLOCK_MONOTONIC in nanoseconds, or 0 without a lease. */
  CELL_LEASE_DEADLINE = 0,
  /* Number of frames that the fence has dropped. */
  CELL_DROPS = 1,
  /* End of the grant, for Service VIPs. */
  CELL_GRANT_DEADLINE = 2,
  /* End of all Service VIPs. Later than the grant only while the agent keeps some without one. */
  CELL_HOLD_DEADLINE = 3,
  /* End of the Service VIPs that no other member can hold, which outlast the agent. */
  CELL_SOLE_DEADLINE = 4,
  /* When the responder takes its agent for gone. The agent postpones this while it runs. */
  CELL_AGENT_DEADLINE = 5,
};

/* Whether the deadline in `cell` is in the future. A missing deadline counts as expired. */
static __always_inline bool deadline_is_valid(enum cell cell) {
  const __u64 *deadline = lookup_u32(&cells, cell);
  return deadline && *deadline != 0 && bpf_ktime_get_ns() < *deadline;
}
