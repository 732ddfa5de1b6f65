/** A booted Debian host without Kubernetes, on which k3s's own install.sh works offline. */

import { debianLayer } from '../kubernetes/binaries.ts';
import { kubeletPreparation } from '../kubernetes/node.ts';
import { Booted } from '../lab/harness/booted.ts';
import { patienceMs, until } from '../lab/harness/clock.ts';
import type { Host } from '../lab/harness/host.ts';
import type { Lab } from '../lab/harness/lab.ts';
import { inNamespace } from '../lab/harness/namespace.ts';
import { replaceNetworkStack } from '../lab/harness/network-stack.ts';
import { must } from '../lab/harness/shell.ts';

export const slowly = { timeoutMs: 3 * patienceMs };
/** install.sh puts its programs in /usr/local/bin. */
export const exportPath = 'export PATH=/usr/local/bin:$PATH';

/** Answers `curl -sfL https://get.k3s.io`, and does the script's download in advance. */
const curl = `#!/bin/sh
install /opt/k3s/launcher.sh /usr/local/bin/k3s
echo INSTALL_K3S_SKIP_DOWNLOAD=true
cat /opt/k3s/install.sh
`;

/** Container snapshots cannot be stored on the node's overlay, and /var/lib/containerd is none. */
const preparation = [
  'mkdir -p /var/lib/containerd/rancher /var/lib/rancher',
  'mount --bind /var/lib/containerd/rancher /var/lib/rancher',
  ...kubeletPreparation,
];

const preparationUnit = `[Unit]
Before=holdfast.service k3s.service k3s-agent.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/sh -e /etc/prepare-node
[Install]
WantedBy=multi-user.target
`;

export class K3sNode {
  readonly name: string;
  readonly host: Host;
  readonly system: Booted;
  readonly #lab: Lab;

  private constructor(lab: Lab, host: Host, system: Booted) {
    this.#lab = lab;
    this.name = host.name;
    this.host = host;
    this.system = system;
  }

  /** @param shared a directory that the node can read, with the programs in `k3s` */
  static async boot(lab: Lab, host: Host, shared: string): Promise<K3sNode> {
    const system = await Booted.boot(host, { root: debianLayer, shared, runsContainers: true });
    const node = new K3sNode(lab, host, system);
    await node.#configureNetwork();
    await node.write('/usr/local/bin/curl', curl);
    await node.write('/etc/prepare-node', preparation.join('\n'));
    await node.write('/etc/systemd/system/prepare-node.service', preparationUnit);
    await node.sh(`ln -s ${shared}/k3s /opt/k3s
      chmod +x /usr/local/bin/curl
      : >/etc/resolv.conf
      printf '127.0.0.1 localhost\\n${host.address} ${host.name}\\n' >/etc/hosts
      systemctl disable --now containerd
      systemctl enable --now prepare-node
      dpkg -i /opt/k3s/debs/*.deb`);
    return node;
  }

  /** Runs a script, which ends at its first failure. */
  sh(script: string): Promise<string> {
    return this.system.must(['sh', '-ec', `${exportPath}\n${script}`], slowly);
  }

  async write(path: string, input: string): Promise<void> {
    await this.system.must(['install', '-D', '-m', '644', '/dev/null', path]);
    await this.system.must(['tee', path], { input });
  }

  /** Cuts the power: the node sends no further packet, and all its kernel state is lost. */
  async powerOff(): Promise<void> {
    await this.#lab.switch.unplug(this.name);
    await this.system.powerOff();
    await replaceNetworkStack(this.#lab, this.host);
  }

  /** Lets systemd stop every unit, and then cuts the power. */
  async shutDown(): Promise<void> {
    await this.system.must(['systemctl', 'poweroff']);
    await until(async () => (await this.system.exec(['true'])).code !== 0, {
      everyMs: 250,
      what: `${this.name} to shut down`,
    });
    await this.powerOff();
  }

  /** Resolves when the enabled units have started, including k3s. */
  async powerOn(): Promise<void> {
    await this.host.configure();
    await this.#configureNetwork();
    await this.system.powerOn();
  }

  /** k3s needs default routes. The client has no other link, so no packet leaves the lab. */
  async #configureNetwork(): Promise<void> {
    const { address, address6 } = this.#lab.client;
    await this.host.setForwarding(0);
    for (const gateway of address6 === null ? [address] : [address, address6])
      await must(
        inNamespace(this.host.namespace, `ip route add default via ${gateway}`.split(' ')),
      );
  }
}
