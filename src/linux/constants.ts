/** Kernel constants that several files use. The values are the same on x86-64 and arm64. */

// sys/socket.h
export const AF_NETLINK = 16;
export const AF_UNIX = 1;
export const SOL_SOCKET = 1;
export const SO_ATTACH_FILTER = 26;
export const SO_REUSEPORT = 15;

// netinet/in.h, netinet/tcp.h and net/if.h
export const IFNAMSIZ = 16;
export const IPPROTO_IP = 0;
export const IPPROTO_IPV6 = 41;
/** The sender supplies the IP header. */
export const IPPROTO_RAW = 255;
export const IPPROTO_TCP = 6;
export const IPPROTO_UDP = 17;
export const IPV6_MULTICAST_HOPS = 18;
export const IPV6_MULTICAST_LOOP = 19;
export const TCP_ESTABLISHED = 1;
export const TCP_USER_TIMEOUT = 18;

// linux/netlink.h and linux/sock_diag.h
export const NETLINK_SOCK_DIAG = 4;
export const NLA_F_NESTED = 0x8000;
export const SOCK_DIAG_BY_FAMILY = 20;

// linux/rtnetlink.h and linux/if_addr.h
export const IFA_ADDRESS = 1;
export const IFA_LOCAL = 2;
export const RTA_DST = 1;
export const RTA_OIF = 4;
export const RTA_TABLE = 15;
/** Returns the matching route itself, instead of what it resolves to. */
export const RTM_F_FIB_MATCH = 0x2000;
export const RTM_GETROUTE = 26;
export const RTN_UNICAST = 1;
export const RTN_LOCAL = 2;
export const RT_SCOPE_LINK = 253;
export const RT_SCOPE_UNIVERSE = 0;

// linux/netfilter/nf_tables.h
export const NFTA_CHAIN_NAME = 3;
export const NFTA_CHAIN_TABLE = 1;
export const NFTA_RULE_TABLE = 1;
export const NFTA_RULE_CHAIN = 2;

// signal.h and time.h
export const CLOCK_MONOTONIC = 1;
export const SIGKILL = 9;
