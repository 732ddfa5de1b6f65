/** The findings about control-plane VIPs, their load balancing, and routing. */
import { anywhere, type Definitions, readLog, unlessRolledBack } from './definition.ts';

export const vipCodes = {
  'vip-not-held': {
    severity: 'down',
    scope: 'cluster',
    meaning: 'The leader does not hold a control-plane VIP. Only `degraded` in ECMP mode.',
    remedy: anywhere('if this lasts, run `holdfast doctor` on the leader'),
  },
  'vip-not-announceable': {
    severity: 'degraded',
    scope: 'host',
    meaning: 'This voter could not take a routed VIP over.',
    remedy: anywhere('run `holdfast doctor` on {host}'),
  },
  'vip-unreachable': {
    severity: 'degraded',
    scope: 'cluster',
    sharedBy: 'leader',
    meaning: 'A member cannot reach a VIP as a client.',
    remedy: anywhere("check the holder's backends, firewall and switch port"),
  },
  'vip-given-up': {
    severity: 'advice',
    scope: 'host',
    meaning: 'This host handed the VIP over, because the other members could not reach it.',
    remedy: anywhere(
      'check its switch port and firewall, then test it with `holdfast transfer {host}`',
    ),
  },
  'vip-flapping': {
    severity: 'degraded',
    scope: 'cluster',
    meaning: 'There were many unplanned failovers in a short time.',
    remedy: anywhere(
      'run `holdfast events`, and check the hosts for CPU starvation and packet loss',
    ),
  },
  'vip-conflict': {
    severity: 'degraded',
    scope: 'host',
    sharedBy: 'leader',
    meaning: 'Another host uses or has claimed a control-plane VIP.',
    remedy: anywhere(`remove the address from that host or from the spec; ${unlessRolledBack}`),
  },
  'vip-unmanaged': {
    severity: 'degraded',
    scope: 'host',
    sharedBy: 'any',
    meaning: 'Another program has added a VIP to an interface of this host.',
    remedy: anywhere('remove it, and find out what added it'),
  },
  'vip-in-network-file': {
    severity: 'degraded',
    scope: 'host',
    meaning: "This host's network configuration will add a VIP again.",
    remedy: anywhere('remove it from that file'),
  },
  'vip-in-tunnel': {
    severity: 'degraded',
    scope: 'host',
    sharedBy: 'any',
    meaning:
      'A VIP or a pool is in the subnet of a tunnel such as WireGuard, which carries no ARP. It ' +
      'is `advice` if that subnet is larger than a /24 or /64, or the pool is unused or has a ' +
      'gateway.',
    remedy: anywhere(
      "use addresses in an Ethernet interface's subnet, or announce them by routing",
    ),
  },
  'vip-left-behind': {
    severity: 'advice',
    scope: 'host',
    meaning: 'A VIP is still on this host, although no agent runs.',
    remedy: anywhere('run `holdfast cleanup`'),
  },
  'vip-name-changed': {
    severity: 'degraded',
    scope: 'cluster',
    meaning: "A VIP's DNS name no longer resolves to it.",
    remedy: anywhere('the VIP stays {subject}: correct the record, or change the VIP in the spec'),
  },
  'vip-without-frontend': {
    severity: 'degraded',
    scope: 'host',
    sharedBy: 'any',
    meaning:
      'A VIP has no frontend, but a voter listens on port 6443. ' +
      'Only `advice` if another VIP serves the API.',
    remedy: anywhere(
      'add one with `holdfast frontend add`, ' +
        'with `--data-path none` if your own load balancer listens on that port',
    ),
  },
  'first-api-server': {
    severity: 'advice',
    scope: 'cluster',
    meaning: 'No API server has been healthy yet.',
    remedy: anywhere('install Kubernetes with the VIP as its endpoint'),
  },
  'no-backend': {
    severity: 'degraded',
    scope: 'cluster',
    sharedBy: 'leader',
    meaning: 'A frontend has no backend.',
    remedy: anywhere('add one with `holdfast backend add`'),
  },
  'all-backends-down': {
    severity: 'degraded',
    scope: 'cluster',
    sharedBy: 'leader',
    meaning: 'Every backend of a frontend fails its health check.',
    remedy: anywhere('start one of them'),
  },
  'backend-down': {
    severity: 'degraded',
    scope: 'cluster',
    sharedBy: 'leader',
    meaning: 'A backend fails its health check, and its clients go to the others.',
    remedy: anywhere('start it, or check its log'),
  },
  'backend-degraded': {
    severity: 'degraded',
    scope: 'cluster',
    sharedBy: 'leader',
    meaning: 'A backend gets clients, although it is not healthy.',
    remedy: anywhere('check its log'),
  },
  'health-check-broken': {
    severity: 'degraded',
    scope: 'host',
    sharedBy: 'any',
    meaning: 'This host cannot run a health check.',
    remedy: anywhere("the check's files must exist on every voter"),
  },
  'connections-denied': {
    severity: 'degraded',
    scope: 'host',
    sharedBy: 'any',
    meaning: "A security policy of this host denies the agent's connections to backends or VIPs.",
    remedy: anywhere(
      'allow them in the policy of {host}; `ausearch -m avc` or `dmesg` shows the denial',
    ),
  },
  'health-check-unauthorized': {
    severity: 'degraded',
    scope: 'cluster',
    sharedBy: 'leader',
    meaning: 'API servers answer the health check with 401 or 403, so their readiness is unknown.',
    remedy: {
      systemd: 'to give the check credentials, run `holdfast kubernetes connect`',
      pod: "check that the chart's ServiceAccount and its ClusterRoleBinding exist",
    },
  },
  'api-certificate-expiring': {
    severity: 'advice',
    scope: 'cluster',
    meaning: "An API server's certificate expires within 30 days.",
    remedy: anywhere('renew it there, as with `kubeadm certs renew apiserver`'),
  },
  'api-certificate-name': {
    severity: 'advice',
    scope: 'cluster',
    sharedBy: 'leader',
    meaning: "Only a minority of the API servers' certificates have the VIP or its DNS name.",
    remedy: anywhere('if clients use that name, add it to the certificate of every API server'),
  },
  'data-path-failing': {
    severity: 'degraded',
    scope: 'host',
    sharedBy: 'leader',
    meaning: "A frontend's data path drops clients, although its backends are healthy.",
    remedy: anywhere('run `holdfast doctor` on {host}'),
  },
  'data-path-pending': {
    severity: 'degraded',
    scope: 'host',
    sharedBy: 'leader',
    meaning: "A frontend's data path is not installed yet.",
    remedy: anywhere('wait a few seconds'),
  },
  'bgp-session': {
    severity: 'degraded',
    scope: 'host',
    meaning: 'A BGP or BFD session is down, or has no usable address family.',
    remedy: anywhere("check the router's log"),
  },
  'bgp-no-gateway': {
    severity: 'degraded',
    scope: 'host',
    sharedBy: 'any',
    meaning: 'A BGP peer is defined as the default gateway, and this host has none.',
    remedy: anywhere("use the router's address"),
  },
  'bgp-peer-ignored': {
    severity: 'degraded',
    scope: 'cluster',
    meaning: 'A BGPPeer names a router that the spec has too.',
    remedy: anywhere('delete one of the two'),
  },
  'lan-client-failing': {
    severity: 'degraded',
    scope: 'host',
    sharedBy: 'leader',
    meaning: 'The process that renews DHCP leases and port mappings fails.',
    remedy: readLog,
  },
  'vip-unleased': {
    severity: 'down',
    scope: 'cluster',
    meaning: 'A control-plane VIP has no DHCP lease.',
    remedy: anywhere('check the DHCP server'),
  },
  'dhcp-lease': {
    severity: 'degraded',
    scope: 'cluster',
    meaning: 'A DHCP lease cannot be obtained or renewed.',
    remedy: anywhere('check the DHCP server'),
  },
  'upnp-mapping': {
    severity: 'degraded',
    scope: 'cluster',
    meaning: 'The gateway refuses a port mapping.',
    remedy: anywhere('check the gateway'),
  },
} as const satisfies Definitions;
