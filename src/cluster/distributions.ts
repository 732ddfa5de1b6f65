/**
 * What set-up needs to know about each Kubernetes distribution. The recipes in docs/recipes show
 * the same commands, and a test compares them. Pure.
 */
import { hostOf, hostPort, ipFamily } from '../base/ip.ts';
import { isKubernetesApi } from './spec/defaults.ts';
import type { Spec } from './spec/spec.ts';

/** Where clients reach the API servers. */
export interface ApiEndpoint {
  /** The VIP, or its DNS name. */
  readonly host: string;
  readonly port: number;
  /**
   * This host's own address, if both it and the VIP are IPv6. Kubernetes takes an interface's first
   * address for the host's own, and Linux lists the newest IPv6 address first. On the holder, that
   * is the VIP, so the steps must name the right address.
   */
  readonly ownIpv6?: string;
}

export interface Distribution {
  /** The value of `--for`, and the name of its program. */
  readonly name: string;
  readonly title: string;
  /** The TCP ports that the VIP must serve in addition to the API's. */
  readonly ports: readonly number[];
  /**
   * Set if this distribution's server listens on `ports` before it has joined Kubernetes. The VIP
   * could then send the server's join request back to that same server. To prevent this, the health
   * check for those ports probes the API server, which starts only after the join.
   */
  readonly listensBeforeJoin?: true;
  /** The administrator's kubeconfig on a control-plane host. */
  readonly kubeconfig: string;
  /**
   * One phrase that tells the operator how to install the distribution with the VIP as its API
   * endpoint.
   */
  readonly summary: (api: ApiEndpoint) => string;
  /** The commands for the first control-plane host. */
  readonly first: (api: ApiEndpoint) => readonly string[];
  /**
   * The commands for each further control-plane host. `…` stands for a secret that the first host
   * has printed.
   */
  readonly others: (api: ApiEndpoint) => readonly string[];
  /** What to set before those commands, so that the node uses `ownIpv6` and not the VIP. */
  readonly forIpv6: (ownIpv6: string) => string;
  /**
   * How to turn off a load balancer that the distribution runs by default. That is needed only if
   * Holdfast is to serve Services.
   */
  readonly beforeServices?: string;
}

const RKE2_SUPERVISOR_PORT = 9345;
const KONNECTIVITY_PORT = 8132;
const K0S_JOIN_PORT = 9443;
const K0S_API_PORT = 6443;
/** kubeadm's default range is IPv4, with which an API server on an IPv6 address does not start. */
const IPV6_SERVICE_RANGE = 'fd00:10:96::/112';

/**
 * kubeadm refuses to run without IP forwarding. `sysctl -w` prints each setting in the format of
 * sysctl.d(5), so this one command also keeps forwarding on after a reboot.
 */
function enableForwarding({ ownIpv6 }: ApiEndpoint): string {
  const ipv6 = ownIpv6 === undefined ? '' : ' net.ipv6.conf.all.forwarding=1';
  return `sysctl -w net.ipv4.ip_forward=1${ipv6} > /etc/sysctl.d/ip-forward.conf`;
}

function advertiseFlag({ ownIpv6 }: ApiEndpoint): string {
  return ownIpv6 === undefined ? '' : ` --apiserver-advertise-address ${ownIpv6}`;
}

function kubeadmInit(api: ApiEndpoint): string {
  const range = api.ownIpv6 === undefined ? '' : ` --service-cidr ${IPV6_SERVICE_RANGE}`;
  return (
    `kubeadm init --control-plane-endpoint ${hostPort(api.host, api.port)} --upload-certs` +
    `${advertiseFlag(api)}${range}`
  );
}

const kubeadm: Distribution = {
  name: 'kubeadm',
  title: 'kubeadm',
  ports: [],
  kubeconfig: '/etc/kubernetes/admin.conf',
  summary: (api) => `\`${kubeadmInit(api)}\`, with IP forwarding on`,
  first: (api) => [enableForwarding(api), kubeadmInit(api)],
  others: (api) => [
    enableForwarding(api),
    `kubeadm join ${hostPort(api.host, api.port)} ` +
      '--token … --discovery-token-ca-cert-hash sha256:… ' +
      `--control-plane --certificate-key …${advertiseFlag(api)}`,
  ],
  forIpv6: (own) =>
    `add \`--node-ip=${own}\` to KUBELET_EXTRA_ARGS in /etc/default/kubelet or ` +
    '/etc/sysconfig/kubelet',
};

const k3s: Distribution = {
  name: 'k3s',
  title: 'k3s',
  ports: [],
  kubeconfig: '/etc/rancher/k3s/k3s.yaml',
  summary: (api) => `install k3s with \`server --cluster-init --tls-san ${api.host}\``,
  first: (api) => [
    `curl -sfL https://get.k3s.io | sh -s - server --cluster-init --tls-san ${api.host}`,
    'cat /var/lib/rancher/k3s/server/token',
  ],
  others: (api) => [
    'curl -sfL https://get.k3s.io | K3S_TOKEN=… sh -s - server ' +
      `--server https://${hostPort(api.host, api.port)} --tls-san ${api.host}`,
  ],
  forIpv6: (own) => `put \`node-ip: "${own}"\` in /etc/rancher/k3s/config.yaml`,
  beforeServices:
    "Only if Holdfast is to serve Services too, turn off k3s's ServiceLB on every server: put\n" +
    '`disable+: [servicelb]` in /etc/rancher/k3s/config.yaml before k3s starts or restarts.',
};

/**
 * In the `config.yaml` of k3s and RKE2, a repeated key silently replaces the earlier one. A key
 * that ends in `+` appends to the earlier list instead, so the operator's own entries stay.
 */
function rke2Steps({ host }: ApiEndpoint, settings: readonly string[]): readonly string[] {
  const lines = [`tls-san+: ["${host}"]`, ...settings].map((line) => `'${line}'`);
  return [
    'mkdir -p /etc/rancher/rke2',
    `(umask 077; printf '%s\\n' ${lines.join(' ')} >> /etc/rancher/rke2/config.yaml)`,
    'curl -sfL https://get.rke2.io | sh -',
    'systemctl enable --now rke2-server',
  ];
}

const rke2: Distribution = {
  name: 'rke2',
  title: 'RKE2',
  ports: [RKE2_SUPERVISOR_PORT],
  listensBeforeJoin: true,
  kubeconfig: '/etc/rancher/rke2/rke2.yaml',
  summary: ({ host }) => `install RKE2 with \`tls-san+: ["${host}"]\``,
  first: (api) => [...rke2Steps(api, []), 'cat /var/lib/rancher/rke2/server/node-token'],
  others: (api) =>
    rke2Steps(api, [`server: https://${hostPort(api.host, RKE2_SUPERVISOR_PORT)}`, 'token: …']),
  forIpv6: (own) => `put \`node-ip: "${own}"\` in /etc/rancher/rke2/config.yaml`,
};

function k0sAddress(api: ApiEndpoint): string {
  const address = api.port === K0S_API_PORT ? api.host : hostPort(api.host, api.port);
  return `externalAddress: "${address}"`;
}

/**
 * The commands that install k0s. They disable its endpoint reconciler, which would point the
 * `kubernetes` Service, and so every pod, at the VIP.
 */
function k0sSteps(api: ApiEndpoint, flags: string): readonly string[] {
  const lines = [
    'apiVersion: k0s.k0sproject.io/v1beta1',
    'kind: ClusterConfig',
    `spec: {api: {${k0sAddress(api)}}}`,
  ].map((line) => `'${line}'`);
  return [
    'curl -sSf https://get.k0s.sh | sh',
    'mkdir -p /etc/k0s',
    // With `set -C`, the shell refuses to replace a configuration that the operator has written.
    `(set -C; printf '%s\\n' ${lines.join(' ')} > /etc/k0s/k0s.yaml)`,
    `k0s install controller -c /etc/k0s/k0s.yaml --disable-components=endpoint-reconciler${flags}`,
    'k0s start',
  ];
}

const k0s: Distribution = {
  name: 'k0s',
  title: 'k0s',
  ports: [KONNECTIVITY_PORT, K0S_JOIN_PORT],
  kubeconfig: '/var/lib/k0s/pki/admin.conf',
  summary: (api) => `install k0s with \`${k0sAddress(api)}\` in spec.api`,
  first: (api) => [
    ...k0sSteps(api, ''),
    '(umask 077; k0s token create --role=controller --expiry=1h --wait > ' +
      '/etc/k0s/controller.token)',
  ],
  others: (api) => k0sSteps(api, ' --token-file /etc/k0s/controller.token'),
  forIpv6: (own) =>
    `set spec.api.address and spec.storage.etcd.peerAddress to ${own} in /etc/k0s/k0s.yaml, ` +
    'before `k0s install`',
};

export const distributions: readonly Distribution[] = [kubeadm, k3s, rke2, k0s];

export function distributionNamed(name: string | undefined): Distribution | undefined {
  return distributions.find((each) => each.name === name);
}

/**
 * Infers the distribution from the spec: it is the one whose additional ports all have frontends.
 * If there is none, it is kubeadm, which needs no additional port.
 */
export function distributionOf({ frontends }: Pick<Spec, 'frontends'>): Distribution {
  const isServed = (port: number): boolean => frontends.some((each) => each.port === port);
  return distributions.find(({ ports }) => ports.length > 0 && ports.every(isServed)) ?? kubeadm;
}

/**
 * Whether a frontend's backends are part of Kubernetes, and so are down until it is installed. This
 * covers the API, and the ports that `init` adds for a distribution.
 */
export function startsWithKubernetes(frontend: {
  readonly name: string;
  readonly port: number;
}): boolean {
  const { name, port } = frontend;
  const isFromInit = name.startsWith(`port-${port}`);
  return (
    isKubernetesApi(frontend) ||
    (isFromInit && distributions.some(({ ports }) => ports.includes(port)))
  );
}

/**
 * Null if the spec has no frontend for the API servers.
 *
 * @param advertise this member's `host:port`
 */
export function apiEndpointOf(
  spec: Pick<Spec, 'vips' | 'frontends'>,
  advertise: string,
): ApiEndpoint | null {
  const frontend = spec.frontends.find(isKubernetesApi);
  if (frontend === undefined) return null;
  const dnsName = spec.vips.find(({ address }) => address === frontend.vip)?.dnsName;
  const api = { host: dnsName ?? frontend.vip, port: frontend.port };
  const own = hostOf(advertise);
  if (ipFamily(frontend.vip) !== 6 || ipFamily(own) === 4) return api;
  // Kubernetes needs an IP address. If this member has a DNS name, the user fills the address in.
  return { ...api, ownIpv6: ipFamily(own) === 6 ? own : 'HOST-ADDRESS' };
}
