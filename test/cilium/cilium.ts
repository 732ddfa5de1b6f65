/**
 * Runs the real Cilium on the lab's nodes, from its own chart. The lab has no registry, so Cilium's
 * pods get Debian's tools from their node's /usr, and Cilium's programs from a shared directory.
 */
import { cpSync, mkdirSync, symlinkSync } from 'node:fs';
import { dirname, join } from 'node:path';
import type { KubernetesObject, V1DaemonSet, V1PodSpec } from '@kubernetes/client-node';
import { parseAllDocuments } from 'yaml';
import { kubernetesVersion } from '../kubernetes/binaries.ts';
import { archiveImage, imageRepository } from '../kubernetes/image.ts';
import { cniConfigFile, type KubernetesNode } from '../kubernetes/node.ts';
import type { ClusterNetwork, PlainCluster } from '../kubernetes/plain-cluster.ts';
import { firewallShapes } from '../lab/harness/cni-rules.ts';
import { type CiliumDirectory, programs, scripts } from './directory.ts';

/** Apart from the subnets that the nodes route for the lab's own pod network. */
const podRanges = { ipv4: '10.245.0.0/16', ipv6: 'fd45::/104' };

/** Helm values. With `bpf.masquerade`, Cilium also turns on its eBPF host routing. */
export const modes = {
  VXLAN: [],
  'native routing': [
    'routingMode=native',
    'autoDirectNodeRoutes=true',
    'bpf.masquerade=true',
    `ipv4NativeRoutingCIDR=${podRanges.ipv4}`,
    `ipv6NativeRoutingCIDR=${podRanges.ipv6}`,
  ],
} as const satisfies Record<string, readonly string[]>;

/** What docs/guides/cilium.md asks for. */
const guideValues = [
  'kubeProxyReplacement=true',
  'defaultLBServiceIPAM=none',
  'kubeProxyReplacementHealthzBindAddr=0.0.0.0:10256',
];

const labValues = [
  'l7Proxy=false',
  'envoy.enabled=false',
  'hubble.enabled=false',
  'operator.replicas=1',
  'operator.nodeSelector.kubernetes\\.io/hostname=n1',
  'updateStrategy.rollingUpdate.maxUnavailable=100%',
  'cni.binPath=/usr/lib/cni',
  'l2announcements.enabled=true',
  'ipv6.enabled=true',
  `ipam.operator.clusterPoolIPv4PodCIDRList=${podRanges.ipv4}`,
  `ipam.operator.clusterPoolIPv6PodCIDRList=${podRanges.ipv6}`,
];

/**
 * Cilium sets these below /proc/sys/kernel, which all nodes share with this machine, and the first
 * cannot be undone without a reboot. So its pods get a directory of plain files instead.
 */
const kernelSettings = { unprivileged_bpf_disabled: '1', timer_migration: '0' };
const kernelSettingsStandIn = '/var/lib/kernel-settings';
/** These would also act on the whole machine. */
const withheldCapabilities = ['SYS_MODULE', 'SYS_RESOURCE'];

/** On a real host systemd mounts this at boot, but not in a container. */
const bpfMountUnit = `[Unit]
Before=containerd.service holdfast.service
[Service]
Type=oneshot
ExecStart=mount -t bpf -o nosuid,nodev,noexec,mode=700 bpf /sys/fs/bpf
[Install]
WantedBy=multi-user.target
`;

export class Cilium implements ClusterNetwork {
  readonly ipv6 = true;
  readonly daemonSet = 'cilium';
  readonly kubeadm = {
    networking: { serviceSubnet: '10.96.0.0/12,fd96::/112' },
    proxy: { disabled: true },
  };
  readonly #directory: CiliumDirectory;
  /** Holdfast reads Cilium's version from the tag. */
  readonly #image: string;
  readonly #values: readonly string[];

  /** @param values Helm values, such as one of {@link modes} */
  constructor(directory: CiliumDirectory, values: readonly string[]) {
    this.#directory = directory;
    this.#image = `${imageRepository}/cilium:v${directory.version}`;
    this.#values = values;
  }

  async prepare(cluster: PlainCluster): Promise<void> {
    const copy = copyIn(cluster);
    cpSync(this.#directory.path, copy, { recursive: true, dereference: true });
    const archive = await this.#buildImage(join(cluster.shared, 'cilium-image'), copy);
    await Promise.all(cluster.nodes.map((node) => prepareNode(node, copy, archive)));
  }

  /** Applies the chart's objects. Running pods keep their former settings. */
  async install(cluster: PlainCluster): Promise<void> {
    const values = [
      ...guideValues,
      ...labValues,
      `k8sServiceHost=${cluster.node('n1').host.address},k8sServicePort=6443`,
      ...['image', 'operator.image'].map(
        (key) => `${key}.override=${this.#image},${key}.pullPolicy=Never`,
      ),
      ...this.#values,
    ];
    const target = `-n kube-system --kube-version ${kubernetesVersion}`;
    const chart = join(copyIn(cluster), 'chart');
    const rendered = await cluster.helm(
      `template cilium ${chart} ${target} --set ${values.join()}`,
    );
    const items = parseAllDocuments(rendered).flatMap(
      (document) => (document.toJS() as KubernetesObject | null) ?? [],
    );
    for (const item of items) {
      const pod = (item as V1DaemonSet).spec?.template?.spec;
      if (pod !== undefined) fitToLab(pod, copyIn(cluster));
    }
    const list = JSON.stringify({ apiVersion: 'v1', kind: 'List', items });
    if (list.includes('"path":"/proc/sys/kernel')) {
      throw new Error("this chart would let Cilium change the machine's kernel settings");
    }
    await cluster.kubectl('apply -f -', list);
  }

  /** Gives a running Cilium these values, and restarts its pods as the guide says. */
  async reconfigure(cluster: PlainCluster): Promise<void> {
    await this.install(cluster);
    const rollout = '-n kube-system rollout';
    await cluster.kubectl(`${rollout} restart daemonset/cilium deployment/cilium-operator`);
    await cluster.kubectl(`${rollout} status daemonset/cilium`);
    await cluster.kubectl(`${rollout} status deployment/cilium-operator`);
  }

  #buildImage(cwd: string, copy: string): Promise<string> {
    const links = {
      ...Object.fromEntries(scripts.map((name) => [name, join(copy, name)])),
      'opt/cni/bin/cilium-cni': join(copy, 'cilium-cni'),
      'var/run': '/run',
    };
    const root = join(cwd, 'root');
    for (const [path, target] of Object.entries(links)) {
      mkdirSync(dirname(join(root, path)), { recursive: true });
      symlinkSync(target, join(root, path));
    }
    mkdirSync(join(root, 'run'));
    cpSync(join(copy, 'bpf'), join(root, 'var/lib/cilium/bpf'), { recursive: true });
    return archiveImage(cwd, [this.#image]);
  }
}

/** Where the nodes and the pods see Cilium's directory. */
function copyIn({ shared }: PlainCluster): string {
  return join(shared, 'cilium');
}

async function prepareNode(node: KubernetesNode, copy: string, archive: string): Promise<void> {
  const { address, address6 } = node.host;
  await node.write('/etc/default/kubelet', `KUBELET_EXTRA_ARGS=--node-ip=${address},${address6}\n`);
  await node.write('/etc/systemd/system/mount-bpf.service', bpfMountUnit);
  await node.write('/etc/sysctl.d/forwarding.conf', 'net.ipv6.conf.all.forwarding=1\n');
  for (const [name, value] of Object.entries(kernelSettings)) {
    await node.write(join(kernelSettingsStandIn, name), value);
  }
  const steps = [
    `rm ${cniConfigFile}`,
    `ln -sf ${programs.map((name) => join(copy, name)).join(' ')} /usr/bin/`,
    'sysctl -p /etc/sysctl.d/forwarding.conf',
    'systemctl enable --now mount-bpf',
    `ctr -n k8s.io images import ${archive}`,
  ];
  await node.system.sh(steps.join(' && '));
  // The lab's nodes have firewall rules like those of other CNIs. Cilium puts a pod's random
  // identity into the packet mark, where one identity in four matches a REJECT rule of Calico's.
  for (const rule of firewallShapes['Calico in eBPF mode']) {
    await node.runAtEachBoot(`iptables ${rule.replace('-A', '-D')}`);
  }
}

function fitToLab(pod: V1PodSpec, copy: string): void {
  const paths = { programs: '/usr', alternatives: '/etc/alternatives', 'cilium-programs': copy };
  const volumes = Object.entries(paths).map(([name, path]) => ({ name, hostPath: { path } }));
  const mounts = volumes.map(({ name, hostPath }) => ({
    name,
    mountPath: hostPath.path,
    readOnly: true,
  }));
  for (const { name, hostPath } of pod.volumes ?? []) {
    if (name === 'host-proc-sys-kernel' && hostPath) hostPath.path = kernelSettingsStandIn;
  }
  pod.volumes = [...volumes, ...(pod.volumes ?? [])];
  for (const container of [...pod.containers, ...(pod.initContainers ?? [])]) {
    container.volumeMounts = [...mounts, ...(container.volumeMounts ?? [])];
    container.env = [{ name: 'LD_LIBRARY_PATH', value: `${copy}/lib` }, ...(container.env ?? [])];
    const capabilities = container.securityContext?.capabilities;
    if (capabilities?.add === undefined) continue;
    capabilities.add = capabilities.add.filter((name) => !withheldCapabilities.includes(name));
  }
}
