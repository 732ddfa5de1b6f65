/** The findings about a host's kernel, disk, clock and configuration. */
import { anywhere, type Definitions, readLog } from './definition.ts';

export const hostCodes = {
  'fence-failed': {
    severity: 'degraded',
    scope: 'host',
    sharedBy: 'any',
    meaning: 'This host cannot fence a VIP, so it must not hold one.',
    remedy: anywhere('fix the cause, or run `holdfast member drain {host}`'),
  },
  'guard-missing': {
    severity: 'degraded',
    scope: 'host',
    meaning: 'A safety mechanism, such as one of the two fences, is not active.',
    remedy: readLog,
  },
  'nft-unusable': {
    severity: 'degraded',
    scope: 'host',
    sharedBy: 'any',
    meaning: 'The program `nft` crashes or is missing, so this host cannot write nftables rules.',
    remedy: { systemd: 'install nftables 1.1.2 or later on {host}', pod: 'upgrade the image' },
  },
  'service-vip-answered-twice': {
    severity: 'degraded',
    scope: 'host',
    sharedBy: 'any',
    meaning: "Another program on a member's host answers for a Service VIP that is held elsewhere.",
    remedy: anywhere(
      "stop the other load balancer on {subject}, such as MetalLB's speaker or kube-vip, and " +
        'remove any address that it leaves there',
    ),
  },
  'service-address-on-host': {
    severity: 'advice',
    scope: 'host',
    sharedBy: 'any',
    meaning: "A Service's address is not adopted, because an interface of this host has it.",
    remedy: anywhere('stop the program that has added it, and remove the address'),
  },
  'kube-proxy-strict-arp': {
    severity: 'degraded',
    scope: 'host',
    sharedBy: 'any',
    meaning: 'In IPVS mode, kube-proxy makes this node answer ARP for every Service VIP.',
    remedy: anywhere(
      'set ipvs.strictARP to true in the kube-proxy ConfigMap and restart kube-proxy, or give ' +
        'k3s or RKE2 --kube-proxy-arg=ipvs-strict-arp=true; if IPVS mode is no longer used, ' +
        'delete the device kube-ipvs0',
    ),
  },
  'conntrack-full': {
    severity: 'degraded',
    scope: 'host',
    sharedBy: 'any',
    meaning: "A holder's conntrack table is full.",
    remedy: anywhere('raise net.netfilter.nf_conntrack_max on {host}'),
  },
  'service-rp-filter': {
    severity: 'degraded',
    scope: 'host',
    sharedBy: 'any',
    meaning: "A holder's `rp_filter` drops the routed clients of a pool.",
    remedy: anywhere("relax rp_filter, or set the pool's `gateway`"),
  },
  'service-bridge': {
    severity: 'degraded',
    scope: 'host',
    sharedBy: 'any',
    meaning:
      "A holder's bridge drops the clients of a `Cluster` Service whose pods are on other nodes.",
    remedy: anywhere('use `externalTrafficPolicy: Local`, or take the NIC out of the bridge'),
  },
  'disk-unwritable': {
    severity: 'degraded',
    scope: 'host',
    sharedBy: 'any',
    meaning:
      'This host cannot write its Raft log, so it cannot vote, and its agent cannot restart.',
    remedy: anywhere('free space or repair the file system: see `df`, `df -i` and `dmesg`'),
  },
  'host-unreadable': {
    severity: 'advice',
    scope: 'host',
    meaning: 'No agent answers, and the command cannot read the data directory or the kernel.',
    remedy: anywhere('run `holdfast doctor` as root'),
  },
  'clock-behind': {
    severity: 'degraded',
    scope: 'host',
    meaning: "This host's clock is earlier than the start of its certificate.",
    remedy: anywhere('set the clock of {host}; if it is correct, run `holdfast cert renew` there'),
  },
  'address-lost': {
    severity: 'degraded',
    scope: 'host',
    meaning: 'No interface has the address that this member advertises.',
    remedy: anywhere(
      'restore it, or run `holdfast member renumber NAME=ADDRESS...` on every member',
    ),
  },
  'name-unresolved': {
    severity: 'degraded',
    scope: 'host',
    meaning: 'The DNS name of a member or backend has no usable address.',
    remedy: anywhere('check `getent ahosts {subject}`'),
  },
  'hook-failed': {
    severity: 'degraded',
    scope: 'host',
    sharedBy: 'any',
    meaning: 'A hook failed after a VIP moved.',
    remedy: readLog,
  },
  'http-files-refused': {
    severity: 'degraded',
    scope: 'host',
    meaning: 'The certificate or token file of the HTTP endpoints is not usable.',
    remedy: anywhere('correct the file; no restart is needed then'),
  },
} as const satisfies Definitions;
