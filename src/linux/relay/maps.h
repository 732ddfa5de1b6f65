/* The relay's maps and their entries. layout.ts describes the same bytes for the agent. */
#pragma once

#include "../bpf/common.h"

#define SLOT_BITS 10
#define ORDER_LENGTH 8
#define NO_MEMBER 0xff

struct frontend_key {
  struct ip_address vip;
  __be16 port;
  __u16 padding[3];
};

enum frontend_flag {
  /* The client's address alone selects the slot. */
  FRONTEND_SOURCE_HASH = 1,
  /* The local backend is tried before the slot's order. */
  FRONTEND_PREFER_LOCAL = 2,
  /* New connections are relayed. Otherwise the holder leaves them to another data path. */
  FRONTEND_ACTIVE = 4,
  /* Connections on another data path may exist. */
  FRONTEND_MIXED = 8,
  /* Only clients in `sources` are served. */
  FRONTEND_RESTRICTED = 16,
};

struct frontend {
  __u32 first_slot;
  __u32 flags;
  /* Bit masks of the members that accept new connections, and that may have existing ones. */
  __u32 accepting;
  __u32 alive;
  /* This host's member number, or NO_MEMBER if it runs no backend. */
  __u32 local_member;
  __be16 backend_port;
  struct ip_address backend_address;
  /* The backend's address before the host was renumbered, or zero. */
  struct ip_address former_address;
  /* Entries of `exceptions` and `clients` with another generation are obsolete. */
  __u32 generation;
  /* Bit mask of the members that are offered a new connection after those in `accepting`. */
  __u32 reserve;
  /* Until this time (CLOCK_MONOTONIC, ns), a returned packet may have begun in an earlier order. */
  __u64 reordered_until;
};

/* The host behind a member's MAC address. */
struct sender {
  /* Zero if the member has been removed. */
  __u32 is_current;
  /* Bit mask of its member numbers. It has one for each address at which it runs a backend. */
  __u32 numbers;
};

/* A connection that the holder cannot treat by its packets alone. */
struct exception {
  __u32 generation;
  enum {
    /* The holder's NAT or proxy carries it. */
    NOT_RELAYED,
    /* Its client runs on another member. */
    MEMBER_CLIENT,
    /* The same, but only that member's backend was left, so the holder's NAT carries it. */
    BALANCED,
  } kind;
  /* For MEMBER_CLIENT: that member's `numbers`. */
  __u32 client_host;
  /* For BALANCED: the sequence number of the SYN. */
  __u32 seq;
};

/* A connection as the client sees it. */
struct flow_key {
  struct frontend_key frontend;
  struct ip_address client;
  __be16 client_port;
  __u16 padding[3];
};

/* The prefix covers everything after its length. */
struct source_key {
  __u32 prefix_length;
  __u32 padding;
  struct frontend_key frontend;
  struct ip_address client;
};

enum flow_state {
  /* Found in the conntrack table at startup: the sequence numbers are still unknown. */
  FLOW_ADOPTED,
  /* Only `seq` is known. */
  FLOW_SYN_SEEN,
  FLOW_ESTABLISHED,
  FLOW_FIN_SEEN,
};

/* The client's latest segment, in host byte order. */
struct flow {
  __u32 state;
  __u32 seq;
  __u32 ack_seq;
};

struct backend_key {
  struct frontend_key frontend;
  __u64 member;
};

struct handshake_counters {
  __u64 started;
  __u64 completed;
};

struct handshake {
  __u64 first_syn_ns;
  __u64 last_syn_ns;
  __u32 isn;
  __u32 member;
  __u32 syns;
};

struct client_key {
  struct backend_key backend;
  struct ip_address client;
};

struct probe {
  __u32 seq;
  __u32 ack_seq;
  __u32 forwarded;
  __u32 declined;
  /* nh_family is zero until a probe is armed. */
  struct bpf_redir_neigh next_hop;
};

/* Written by the agent. */
extern struct bpf_map frontends; /* hash: frontend_key -> frontend */
extern struct bpf_map orders;    /* array: slot -> __u8[ORDER_LENGTH] member numbers */
extern struct bpf_map hops;      /* array: member number -> bpf_redir_neigh */
extern struct bpf_map members;   /* hash: MAC address, padded to 8 bytes -> sender */
extern struct bpf_map probes;    /* array of one probe */
extern struct bpf_map sources;   /* LPM trie: source_key -> __u32 */

/* The kind NOT_RELAYED. Written by the holder's program, and by the agent. */
extern struct bpf_map exceptions; /* LRU: flow_key -> exception */
/*
 * The other kinds. A member without an agent adds an entry with each connection that it opens. In
 * one map, those entries would evict the idle connections of other data paths.
 */
extern struct bpf_map clients; /* LRU: flow_key -> exception */

/* See ownership.h. */
extern struct bpf_map recent;   /* LRU: flow_key -> flow */
extern struct bpf_map remapped; /* LRU: flow_key -> flow */

/* See handshakes.h. */
extern struct bpf_map counters; /* hash: backend_key -> handshake_counters */
extern struct bpf_map pending;  /* LRU: flow_key -> handshake */
extern struct bpf_map answered; /* LRU: client_key -> __u64 time in ns */

/* See packet.h. */
extern struct bpf_map scratch; /* per-CPU array of one packet */
#define SCRATCH_BYTES 256

_Static_assert(sizeof(struct frontend_key) == 24, "update layout.ts");
_Static_assert(sizeof(struct frontend) == 72, "update layout.ts");
_Static_assert(sizeof(struct sender) == 8, "update layout.ts");
_Static_assert(sizeof(struct exception) == 16, "update layout.ts");
_Static_assert(sizeof(struct flow_key) == 48, "update layout.ts");
_Static_assert(sizeof(struct flow) == 12, "update layout.ts");
_Static_assert(sizeof(struct handshake) == 32, "update layout.ts");
_Static_assert(sizeof(struct client_key) == 48, "update layout.ts");
_Static_assert(sizeof(struct probe) == 36, "update layout.ts");
_Static_assert(sizeof(struct source_key) == 48, "update layout.ts");
