/** A booted host as the kubeadm recipe expects it: containerd, kubelet, kubeadm, a pod network. */
import assert from 'node:assert/strict';
import { Booted } from '../lab/harness/booted.ts';
import { addFirewallShapes } from '../lab/harness/cni-rules.ts';
import type { Host } from '../lab/harness/host.ts';
import type { Lab } from '../lab/harness/lab.ts';
import { inNamespace } from '../lab/harness/namespace.ts';
import { replaceNetworkStack } from '../lab/harness/network-stack.ts';
import { must } from '../lab/harness/shell.ts';
import { debianLayer, type Program, programLayer } from './binaries.ts';
import { pauseImage } from './image.ts';

export const podNetwork = '10.244.0.0/16';
export const cniConfigFile = '/etc/cni/net.d/lab.conflist';

const containerdConfig = `version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "${pauseImage}"
restrict_oom_score_adj = true
disable_apparmor = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "/usr/lib/cni"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
base_runtime_spec = "/etc/containerd/base-spec.json"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc.options]
SystemdCgroup = true
`;

/** Absent after a boot, so that the kubelet waits until the lab has prepared the node. */
const kubeletGate = '/run/kubelet-may-start';

const kubeletUnit = `[Unit]
After=containerd.service
StartLimitIntervalSec=0
ConditionPathExists=/var/lib/kubelet/config.yaml
ConditionPathExists=${kubeletGate}
[Service]
EnvironmentFile=-/var/lib/kubelet/kubeadm-flags.env
EnvironmentFile=-/etc/default/kubelet
ExecStart=/usr/bin/kubelet --config=/var/lib/kubelet/config.yaml \\
  --bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf \\
  --kubeconfig=/etc/kubernetes/kubelet.conf $KUBELET_KUBEADM_ARGS $KUBELET_EXTRA_ARGS
Restart=always
RestartSec=1
[Install]
WantedBy=multi-user.target
`;

/** The kubelet sets these unless they match. It reads private files; the kernel's values stay. */
const kubeletSysctls = {
  'kernel/panic': 10,
  'kernel/panic_on_oops': 1,
  'kernel/keys/root_maxkeys': 1_000_000,
  'kernel/keys/root_maxbytes': 25_000_000,
  'vm/overcommit_memory': 1,
  'vm/panic_on_oom': 0,
};

/** What a kubelet needs after each boot, because the machine's kernel is not the node's own. */
export const kubeletPreparation: readonly string[] = [
  ...Object.entries(kubeletSysctls).map(
    ([name, value]) =>
      `file=$(mktemp -p /run); echo ${value} >$file; mount --bind $file /proc/sys/${name}`,
  ),
  // A second null device. With a symlink, ProtectKernelLogs= would hide /dev/null from units.
  'mknod /dev/kmsg c 1 3',
];

interface RuntimeSpec {
  readonly process: { rlimits: unknown[] };
  readonly mounts: unknown[];
}

export interface HungProcess extends AsyncDisposable {
  /** Proves that a recovery was not due to the kubelet restarting the process. */
  assertStillHung(): Promise<void>;
}

export class KubernetesNode {
  readonly name: string;
  readonly host: Host;
  readonly system: Booted;
  readonly #lab: Lab;
  readonly #bootCommands: string[] = [];

  private constructor(lab: Lab, host: Host, system: Booted) {
    this.#lab = lab;
    this.name = host.name;
    this.host = host;
    this.system = system;
  }

  /**
   * @param shared a directory that the node can read; it contains the archive `image`
   * @param layers root file systems with further programs
   */
  static async boot(
    lab: Lab,
    host: Host,
    shared: string,
    image: string,
    layers: readonly string[] = [],
  ): Promise<KubernetesNode> {
    const root = [programLayer, ...layers, debianLayer].join(':');
    const system = await Booted.boot(host, { root, shared, runsContainers: true });
    const node = new KubernetesNode(lab, host, system);
    await node.#addRoutes();
    await node.#configureNetwork();
    await node.#configureRuntime(image);
    await node.write('/etc/systemd/system/kubelet.service', kubeletUnit);
    await node.system.sh('systemctl enable kubelet');
    await node.#prepareBoot();
    await node.startKubelet();
    return node;
  }

  /** Cuts the power: the node sends no further packet, and all its kernel state is lost. */
  async powerOff(): Promise<void> {
    await this.#lab.switch.unplug(this.name);
    await this.system.powerOff();
    await replaceNetworkStack(this.#lab, this.host);
  }

  /**
   * Boots the node from its disk, without kube-proxy's rules or conntrack entries. Enabled units
   * start, including Holdfast.
   * @param kubelet false holds the kubelet, and so every pod, back until {@link startKubelet}
   */
  async powerOn({ kubelet = true } = {}): Promise<void> {
    await this.host.configure();
    await this.#addRoutes();
    await this.system.powerOn();
    await this.#prepareBoot();
    if (kubelet) await this.startKubelet();
  }

  async startKubelet(): Promise<void> {
    await this.#script([`touch ${kubeletGate}`, 'systemctl start kubelet']);
  }

  async write(path: string, input: string): Promise<void> {
    await this.system.must(['install', '-D', '-m', '600', '/dev/null', path]);
    await this.system.must(['tee', path], { input });
  }

  /**
   * Stops mounting the node's /usr into every container, so that real images run unchanged. The
   * control plane gets it from kubeadm patches instead, which are written to `patches`.
   */
  async shareProgramsOnlyThrough(patches: string): Promise<void> {
    const volumes = [{ name: 'programs', hostPath: { path: '/usr' } }];
    const volumeMounts = [{ name: 'programs', mountPath: '/usr', readOnly: true }];
    for (const name of ['etcd', 'kube-apiserver', 'kube-controller-manager', 'kube-scheduler']) {
      const spec = { containers: [{ name, volumeMounts }], volumes };
      await this.write(`${patches}/${name}.json`, JSON.stringify({ spec }));
    }
    await this.#script([
      'sed -i /base_runtime_spec/d /etc/containerd/config.toml',
      'systemctl restart containerd',
    ]);
  }

  /** Stops a program with SIGSTOP until the result is disposed. */
  async hang(program: Program): Promise<HungProcess> {
    const pid = (await this.system.must(['pidof', '-s', program])).trim();
    await this.system.must(['kill', '-STOP', pid]);
    return {
      assertStillHung: async () => {
        assert.match(await this.system.must(['ps', '-o', 'state=', pid]), /^T/);
      },
      [Symbol.asyncDispose]: async () => {
        // The kubelet may have replaced the process after failed liveness probes.
        await this.system.exec(['kill', '-CONT', pid]);
      },
    };
  }

  /** Sends SIGKILL to the Holdfast agent, which systemd then restarts. */
  async killAgent(): Promise<void> {
    await this.system.sh('systemctl kill --signal KILL --kill-whom main holdfast');
  }

  #podSubnet(host: Host): string {
    return `10.244.${this.#lab.hosts.indexOf(host)}.0/24`;
  }

  /** One routed subnet per node, as in flannel's host-gw mode. */
  async #addRoutes(): Promise<void> {
    const { hosts, client } = this.#lab;
    const lines = [
      'set -e',
      'sysctl -qw net.ipv4.ip_forward=1',
      // kubeadm needs a default route. The client has no other link, so no packet leaves the lab.
      `ip route add default via ${client.address}`,
      ...hosts
        .filter((host) => host !== this.host)
        .map((host) => `ip route add ${this.#podSubnet(host)} via ${host.address}`),
    ];
    await must(inNamespace(this.host.namespace, ['sh', '-c', lines.join('\n')]));
  }

  async #configureNetwork(): Promise<void> {
    const bridge = {
      type: 'bridge',
      isDefaultGateway: true,
      // As with real CNIs, a pod can reach itself through a Service.
      hairpinMode: true,
      ipam: { type: 'host-local', subnet: this.#podSubnet(this.host) },
    };
    const network = { cniVersion: '0.4.0', name: 'lab', plugins: [bridge] };
    await this.write(cniConfigFile, JSON.stringify(network));
    await this.#script([
      ': >/etc/resolv.conf',
      `printf '127.0.0.1 localhost\\n${this.host.address} ${this.name}\\n' >/etc/hosts`,
    ]);
  }

  async #configureRuntime(image: string): Promise<void> {
    const spec = JSON.parse(await this.system.must(['ctr', 'oci', 'spec'])) as RuntimeSpec;
    spec.process.rlimits = [];
    for (const path of ['/usr', '/etc/alternatives']) {
      spec.mounts.push({ type: 'bind', source: path, destination: path, options: ['bind', 'ro'] });
    }
    await this.write('/etc/containerd/base-spec.json', JSON.stringify(spec));
    await this.write('/etc/containerd/config.toml', containerdConfig);
    await this.#script([
      // The kube-proxy DaemonSet expects both paths.
      'mkdir -p /usr/lib/modules',
      'ln -s /usr/bin/kube-proxy /usr/local/bin/',
      'systemctl restart containerd',
      `ctr -n k8s.io images import '${image}'`,
    ]);
  }

  /** Runs a shell command now, and again after each later boot. */
  async runAtEachBoot(command: string): Promise<void> {
    this.#bootCommands.push(command);
    await this.#script([command]);
  }

  /** What pods and the kubelet need after each boot. */
  async #prepareBoot(): Promise<void> {
    await this.#script([
      `iptables -t nat -A POSTROUTING -s ${podNetwork} ! -d ${podNetwork} -j MASQUERADE`,
      addFirewallShapes,
      ...kubeletPreparation,
      ...this.#bootCommands,
    ]);
  }

  async #script(lines: readonly string[]): Promise<void> {
    await this.system.sh(['set -e', ...lines].join('\n'));
  }
}
