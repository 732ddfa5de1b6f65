/** A booted host as the kubeadm recipe expects it: containerd, kubelet, kubeadm, a pod network. */
import assert from 'node:assert/strict';
import { Booted } from '../lab/harness/booted.ts';
import type { Host } from '../lab/harness/host.ts';
import type { Lab } from '../lab/harness/lab.ts';
import { debianLayer, type Program, programLayer } from './binaries.ts';
import { pauseImage } from './image.ts';

export const podNetwork = '10.244.0.0/16';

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

const kubeletUnit = `[Unit]
After=containerd.service
StartLimitIntervalSec=0
ConditionPathExists=/var/lib/kubelet/config.yaml
[Service]
EnvironmentFile=-/var/lib/kubelet/kubeadm-flags.env
ExecStart=/usr/bin/kubelet --config=/var/lib/kubelet/config.yaml \\
  --bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf \\
  --kubeconfig=/etc/kubernetes/kubelet.conf $KUBELET_KUBEADM_ARGS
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

  private constructor(host: Host, system: Booted) {
    this.name = host.name;
    this.host = host;
    this.system = system;
  }

  /** @param shared a directory that the node can read; it contains the archive `image` */
  static async boot(lab: Lab, host: Host, shared: string, image: string): Promise<KubernetesNode> {
    const root = `${programLayer}:${debianLayer}`;
    const system = await Booted.boot(host, { root, shared, runsContainers: true });
    const node = new KubernetesNode(host, system);
    await node.#configureNetwork(lab);
    await node.#configureRuntime(image);
    await node.#configureKubelet();
    return node;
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

  /** One routed subnet per node, with masquerading as in flannel's host-gw mode. */
  async #configureNetwork({ hosts, client }: Lab): Promise<void> {
    const subnet = (host: Host): string => `10.244.${hosts.indexOf(host)}.0/24`;
    const bridge = {
      type: 'bridge',
      isDefaultGateway: true,
      ipam: { type: 'host-local', subnet: subnet(this.host) },
    };
    const network = { cniVersion: '0.4.0', name: 'lab', plugins: [bridge] };
    await this.write('/etc/cni/net.d/lab.conflist', JSON.stringify(network));
    await this.#script([
      ': >/etc/resolv.conf',
      `printf '127.0.0.1 localhost\\n${this.host.address} ${this.name}\\n' >/etc/hosts`,
      'sysctl -qw net.ipv4.ip_forward=1',
      // kubeadm needs a default route. The client has no other link, so no packet leaves the lab.
      `ip route add default via ${client.address}`,
      ...hosts
        .filter((host) => host !== this.host)
        .map((host) => `ip route add ${subnet(host)} via ${host.address}`),
      `iptables -t nat -A POSTROUTING -s ${podNetwork} ! -d ${podNetwork} -j MASQUERADE`,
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

  async #configureKubelet(): Promise<void> {
    await this.write('/etc/systemd/system/kubelet.service', kubeletUnit);
    await this.#script([
      ...Object.entries(kubeletSysctls).map(
        ([name, value]) =>
          `file=$(mktemp -p /run); echo ${value} >$file; mount --bind $file /proc/sys/${name}`,
      ),
      // A second null device. With a symlink, ProtectKernelLogs= would hide /dev/null from units.
      'mknod /dev/kmsg c 1 3',
      'systemctl enable kubelet',
    ]);
  }

  async #script(lines: readonly string[]): Promise<void> {
    await this.system.sh(['set -e', ...lines].join('\n'));
  }
}
