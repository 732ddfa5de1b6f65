/** The findings about Services, their pools and the connection to Kubernetes. */
import { nodeUnit } from '../status/proxy-words.ts';
import { anywhere, type Definitions, readLog, unlessRolledBack } from './definition.ts';
import { tooManyPortsRemedy } from './service-texts.ts';

const checkService = anywhere('run `holdfast service check`');
const checkNode = anywhere(`check that node's ${nodeUnit}, service proxy and CNI`);

export const serviceCodes = {
  'nothing-served': {
    severity: 'advice',
    scope: 'cluster',
    meaning: 'The cluster has no control-plane VIP, and is not connected to Kubernetes.',
    remedy: {
      systemd:
        'run `holdfast kubernetes connect` for Services, or `holdfast vip add` for a ' +
        'control-plane VIP',
      pod: "wait for the voters' pods to connect to Kubernetes, or see `kubectl logs`",
    },
  },
  'no-pool': {
    severity: 'advice',
    scope: 'cluster',
    meaning: 'The cluster has no address pool.',
    remedy: anywhere('create an AddressPool, or run `holdfast pool add`'),
  },
  'bgp-graceful-restart-off': {
    severity: 'advice',
    scope: 'host',
    sharedBy: 'any',
    meaning: 'A BGP peer has `gracefulRestart`, but its session does not use it.',
    remedy: anywhere('send this peer only pools with `ecmp`, or remove `gracefulRestart`'),
  },
  'pool-exhausted': {
    severity: 'advice',
    scope: 'cluster',
    meaning: 'A pool has no free address.',
    remedy: anywhere('add addresses to it'),
  },
  'pool-deleted': {
    severity: 'advice',
    scope: 'cluster',
    meaning: 'An AddressPool was deleted while its addresses are in use.',
    remedy: anywhere('create it again, or run `holdfast pool release {subject}`'),
  },
  'address-retained': {
    severity: 'advice',
    scope: 'cluster',
    meaning:
      'After an edit of a pool or of labels, Services keep addresses that it no longer offers.',
    remedy: anywhere('undo the edit, or renumber with `holdfast pool release {subject}`'),
  },
  'service-off-network': {
    severity: 'degraded',
    scope: 'host',
    sharedBy: 'any',
    meaning:
      'A pool has moved to another network, and a Service still has an address of the old one.',
    remedy: anywhere(
      "undo the pool's edit, or request a new address, or renumber with `holdfast pool release`",
    ),
  },
  'service-address-reserved': {
    severity: 'degraded',
    scope: 'cluster',
    sharedBy: 'leader',
    meaning: 'A Service waits for the address of a deleted Service of another namespace.',
    remedy: anywhere('see `kubectl describe service`'),
  },
  'resource-refused': {
    severity: 'degraded',
    scope: 'cluster',
    meaning: 'The latest version of an AddressPool or BGPPeer is not in effect.',
    remedy: anywhere('see `kubectl get addresspools,bgppeers`'),
  },
  'controller-failing': {
    severity: 'degraded',
    scope: 'cluster',
    sharedBy: 'leader',
    meaning: 'The leader cannot read from or write to Kubernetes.',
    remedy: anywhere('see `holdfast kubernetes status`'),
  },
  'service-status-conflict': {
    severity: 'degraded',
    scope: 'cluster',
    sharedBy: 'leader',
    meaning: "Another controller overwrites a Service's status.",
    remedy: anywhere('see `kubectl describe service`'),
  },
  'service-not-adopted': {
    severity: 'degraded',
    scope: 'cluster',
    sharedBy: 'leader',
    meaning: "No member can probe a Service's address, so none would take it over.",
    remedy: anywhere('see `holdfast kubernetes status`'),
  },
  'other-load-balancer': {
    severity: 'advice',
    scope: 'cluster',
    sharedBy: 'leader',
    meaning: 'Holdfast leaves Services to the load balancer that has assigned their addresses.',
    remedy: {
      systemd:
        'to run both, use `holdfast kubernetes set --class-only`; to switch, put their addresses ' +
        'in a pool and stop it',
      pod:
        "to run both, set the chart's services.classOnly=true; to switch, put their addresses " +
        'in a pool and stop it',
    },
  },
  'spread-not-applied': {
    severity: 'advice',
    scope: 'cluster',
    sharedBy: 'leader',
    meaning: 'A Service has the annotation `holdfast/spread`, but cannot be spread.',
    remedy: anywhere('see `kubectl describe service`'),
  },
  'service-ports-closed': {
    severity: 'degraded',
    scope: 'cluster',
    sharedBy: 'leader',
    meaning:
      'A Service has grown past 1,024 ports, and its VIP drops those at the end of its list.',
    remedy: anywhere(tooManyPortsRemedy),
  },
  'node-ambiguous': {
    severity: 'advice',
    scope: 'cluster',
    sharedBy: 'leader',
    meaning: 'A member matches several Nodes, as after its host has registered under a new name.',
    remedy: anywhere(
      'see in `kubectl get nodes` which one is stale, and remove it with `kubectl delete node`',
    ),
  },
  'kube-proxy-pod-range': {
    severity: 'degraded',
    scope: 'host',
    sharedBy: 'any',
    meaning:
      "The pod range of kube-proxy includes the clients' network. It is `advice` unless a " +
      '`Local` Service has pods on other nodes than its holder, its VIP is not routed, and its ' +
      'source ranges admit those clients. With Cilium, it is always `advice`.',
    remedy: anywhere(
      "in kube-proxy's configuration, narrow clusterCIDR to the pods' addresses, or set " +
        'detectLocalMode to InterfaceNamePrefix and detectLocal.interfaceNamePrefix to the ' +
        "prefix of the pods' interfaces (cali for Calico); then restart kube-proxy",
    ),
  },
  'service-pending': {
    severity: 'advice',
    scope: 'cluster',
    meaning: 'A Service cannot get its first address, or the other one that it now requests.',
    remedy: anywhere('see `holdfast kubernetes status`'),
  },
  'service-address-lost': {
    severity: 'degraded',
    scope: 'cluster',
    meaning: 'A Service had an address, and cannot get one now.',
    remedy: anywhere('see `holdfast kubernetes status`'),
  },
  'service-no-holder': {
    severity: 'degraded',
    scope: 'cluster',
    meaning: 'No member holds a Service VIP. It is `down` if no VIP at all is served.',
    remedy: checkService,
  },
  'service-not-forwarded': {
    severity: 'degraded',
    scope: 'cluster',
    meaning: "A Service VIP's holder does not forward it. It is `down` if no VIP at all is served.",
    remedy: checkService,
  },
  'service-at-risk': {
    severity: 'degraded',
    scope: 'cluster',
    meaning: 'Some connections to a Service fail or may fail.',
    remedy: checkNode,
  },
  'speakers-older': {
    severity: 'advice',
    scope: 'cluster',
    meaning: 'Some speakers run an older version than all voters, which keeps new features off.',
    remedy: {
      systemd: 'upgrade the package on those hosts, or the image of their pods',
      pod: 'see `kubectl rollout status daemonset/holdfast-speaker` in its namespace',
    },
  },
  'node-unreachable': {
    severity: 'degraded',
    scope: 'cluster',
    meaning: 'A node is unreachable or restarting, and proxies may still count its pods as ready.',
    remedy: anywhere('restore {subject}, or wait until Kubernetes marks it as not ready'),
  },
  'service-silent': {
    severity: 'advice',
    scope: 'cluster',
    meaning: 'No node answers probes for a Service VIP, which a NetworkPolicy may explain.',
    remedy: checkService,
  },
  'service-vip-conflict': {
    severity: 'degraded',
    scope: 'host',
    sharedBy: 'any',
    meaning: 'A host that is not a member uses a Service VIP.',
    remedy: anywhere(`remove the address from that host or from the pool; ${unlessRolledBack}`),
  },
  'service-link-down': {
    severity: 'degraded',
    scope: 'host',
    sharedBy: 'any',
    meaning: "One of a pool's interfaces is down on a holder.",
    remedy: anywhere('repair the link, or drain the member'),
  },
  'service-egress-failing': {
    severity: 'degraded',
    scope: 'host',
    sharedBy: 'any',
    meaning: 'This host cannot set up egress from Service VIPs.',
    remedy: readLog,
  },
  'service-gateway-failing': {
    severity: 'degraded',
    scope: 'host',
    sharedBy: 'any',
    meaning:
      "This host cannot set up the routing of replies through a pool's gateway, " +
      "or another program's routing rule matches its packet marks.",
    remedy: readLog,
  },
  'service-gateway-silent': {
    severity: 'degraded',
    scope: 'host',
    sharedBy: 'any',
    meaning: "A pool's gateway does not answer this host's ARP or NDP requests.",
    remedy: anywhere(
      "check the pool's `gateway`, the VLAN on the switch port of {host}, and for IPv6 that the " +
        'interface has a link-local address',
    ),
  },
  'service-gateway-setting': {
    severity: 'advice',
    scope: 'host',
    sharedBy: 'any',
    meaning:
      "A pool's gateway is probably no router, or lacks a prefix length that this host needs.",
    remedy: anywhere("correct the pool's `gateway`"),
  },
  'service-network': {
    severity: 'advice',
    scope: 'cluster',
    meaning: 'The network drops connections that one member forwards to another.',
    remedy: anywhere("check the switch's or the hypervisor's filters"),
  },
  'member-impaired': {
    severity: 'advice',
    scope: 'cluster',
    meaning: 'A member does not forward Service traffic, so its VIPs go to other members.',
    remedy: checkNode,
  },
  'spread-member-left-out': {
    severity: 'advice',
    scope: 'cluster',
    meaning: 'A member has an endpoint of a spread Service, but gets no connections.',
    remedy: checkService,
  },
  'cordon-keeps-vips': {
    severity: 'advice',
    scope: 'host',
    sharedBy: 'any',
    meaning: 'A cordoned Node keeps its Service VIPs, because its connections cannot be listed.',
    remedy: anywhere('run `holdfast member drain {subject}` before you stop it'),
  },
  'cilium-table-unreadable': {
    severity: 'advice',
    scope: 'host',
    sharedBy: 'any',
    meaning: "The agent cannot read Cilium's connection table.",
    remedy: {
      systemd:
        "leave Cilium's `bpf.root` at /sys/fs/bpf; if the layout is unknown, upgrade Holdfast",
      pod:
        "leave Cilium's `bpf.root` at /sys/fs/bpf, and restart the pod; if the pod does not " +
        'mount that directory, repeat `holdfast kubernetes add-speakers` or `helm upgrade`, ' +
        'whichever installed it; if the layout is unknown, upgrade Holdfast',
    },
  },
  'cilium-device-missing': {
    severity: 'advice',
    scope: 'host',
    sharedBy: 'any',
    meaning: "Cilium is not attached to a pool's interface.",
    remedy: anywhere("list {subject} and all other interfaces in Cilium's `devices`"),
  },
  'cannot-hold-services': {
    severity: 'advice',
    scope: 'host',
    meaning: 'This host cannot hold some or all Service VIPs.',
    remedy: anywhere('fix this unless other members should hold them'),
  },
} as const satisfies Definitions;
