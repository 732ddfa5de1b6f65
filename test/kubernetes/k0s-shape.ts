/**
 * Kubernetes as k0s lays it out, from the upstream programs. The controllers run etcd and an API
 * server without anonymous access as plain processes, and are not Nodes. Workers use the VIP.
 * Konnectivity and the join API are only open ports.
 */
import { generateKeyPairSync, randomUUID } from 'node:crypto';
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { defined } from '../../src/base/assert.ts';
import { distributionNamed } from '../../src/cluster/distributions.ts';
import { patienceMs, until } from '../lab/harness/clock.ts';
import type { Lab } from '../lab/harness/lab.ts';
import { inNamespace } from '../lab/harness/namespace.ts';
import { must } from '../lab/harness/shell.ts';
import { binary } from './binaries.ts';
import type { Credentials } from './client.ts';
import { type KubernetesNode, podNetwork } from './node.ts';

const k0s = defined(distributionNamed('k0s'), 'k0s');
const pki = '/var/lib/k0s/pki';

const kubeletConfig = {
  apiVersion: 'kubelet.config.k8s.io/v1beta1',
  kind: 'KubeletConfiguration',
  cgroupDriver: 'systemd',
  // Swap and free disk space belong to the machine, not to the node.
  failSwapOn: false,
  // So does the cgroup layout. Since 1.35, the kubelet refuses v1 by default.
  failCgroupV1: false,
  imageGCHighThresholdPercent: 100,
  evictionHard: { 'nodefs.available': '0%', 'imagefs.available': '0%' },
};

export class K0sShape {
  readonly #lab: Lab;
  readonly #controllers: readonly KubernetesNode[];
  readonly #workers: readonly KubernetesNode[];
  readonly #adminToken = randomUUID();
  readonly #nodeSecret = randomUUID();

  constructor(
    lab: Lab,
    controllers: readonly KubernetesNode[],
    workers: readonly KubernetesNode[],
  ) {
    this.#lab = lab;
    this.#controllers = controllers;
    this.#workers = workers;
  }

  get admin(): Credentials {
    return { caFile: this.#path('ca.crt'), tokenFile: this.#path('admin.token') };
  }

  /** Needs the VIP. Resolves when the workers are Ready. */
  async install(): Promise<void> {
    await this.#createFiles();
    await Promise.all(this.#controllers.map((node) => this.#startController(node)));
    await this.untilKubectl('get --raw /readyz');
    const first = defined(this.#controllers[0], 'a controller');
    const common = `--kubeconfig=${k0s.kubeconfig} --leader-elect=false --secure-port=0`;
    await start(first, `kube-scheduler ${common}`);
    await start(first, `kube-controller-manager ${common} --root-ca-file=${pki}/ca.crt`);
    await Promise.all(this.#workers.map((node) => this.#startWorker(node)));
    const names = this.#workers.map(({ name }) => name).join(' ');
    await this.untilKubectl(`wait --for=condition=Ready node ${names}`);
  }

  /** Runs kubectl on the client host, through the VIP. Arguments are separated by spaces. */
  kubectl(line: string, input = ''): Promise<string> {
    // An empty environment keeps the caller's proxy settings out.
    const env = ['env', '-i', `HOME=${this.#path('')}`, `KUBECONFIG=${this.#path('client.conf')}`];
    const argv = [...env, binary('kubectl'), ...line.split(' ')];
    return must(inNamespace(this.#lab.client.namespace, argv), { input, timeoutMs: patienceMs });
  }

  untilKubectl(line: string): Promise<string> {
    return until(async () => (await this.kubectl(line)) || false, {
      everyMs: 1_000,
      what: `kubectl ${line}`,
    });
  }

  #path(name: string): string {
    return join(this.#lab.directory, 'k0s', name);
  }

  #kubeconfig(host: string, token = this.#adminToken as string): string {
    const ca = readFileSync(this.#path('ca.crt')).toString('base64');
    const cluster = { server: `https://${host}:6443`, 'certificate-authority-data': ca };
    return JSON.stringify({
      apiVersion: 'v1',
      kind: 'Config',
      clusters: [{ name: 'local', cluster }],
      users: [{ name: 'user', user: { token } }],
      contexts: [{ name: 'Default', context: { cluster: 'local', user: 'user' } }],
      'current-context': 'Default',
    });
  }

  async #createFiles(): Promise<void> {
    const cwd = this.#path('');
    mkdirSync(cwd, { mode: 0o700 });
    const addresses = [
      this.#lab.vip,
      '10.96.0.1',
      ...this.#controllers.map((it) => it.host.address),
    ];
    const names = [
      ...['localhost', 'kubernetes', 'kubernetes.default.svc'].map((name) => `DNS:${name}`),
      ...addresses.map((address) => `IP:${address}`),
    ];
    const issue = (name: string, flags = ''): Promise<string> => {
      const key = '-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes';
      const files = `-subj /CN=${name} -keyout ${name}.key -out ${name}.crt`;
      return must(`openssl req -x509 ${key} ${files} ${flags}`.trim().split(' '), { cwd });
    };
    await issue('ca');
    const extensions = `-addext basicConstraints=CA:FALSE -addext subjectAltName=${names.join()}`;
    await issue('server', `-CA ca.crt -CAkey ca.key ${extensions}`);
    const { privateKey } = generateKeyPairSync('ec', { namedCurve: 'P-256' });
    const users = this.#workers.map(
      ({ name }) => `${name}-${this.#nodeSecret},system:node:${name},${name},system:nodes\n`,
    );
    const files = {
      'sa.key': privateKey.export({ type: 'sec1', format: 'pem' }),
      'tokens.csv': `${this.#adminToken},admin,admin,system:masters\n${users.join('')}`,
      'admin.token': this.#adminToken,
      'client.conf': this.#kubeconfig(this.#lab.vip),
    };
    for (const [name, content] of Object.entries(files))
      writeFileSync(this.#path(name), content, { mode: 0o600 });
  }

  async #startController(node: KubernetesNode): Promise<void> {
    for (const name of ['ca.crt', 'server.crt', 'server.key', 'sa.key', 'tokens.csv'])
      await node.write(`${pki}/${name}`, readFileSync(this.#path(name), 'utf8'));
    await node.write(k0s.kubeconfig, this.#kubeconfig('localhost'));
    const peerUrl = ({ host }: KubernetesNode): string => `http://${host.address}:2380`;
    const peers = this.#controllers.map((each) => `${each.name}=${peerUrl(each)}`);
    await start(
      node,
      `etcd --name=${node.name} --data-dir=/var/lib/k0s/etcd --unsafe-no-fsync`,
      `--listen-peer-urls=${peerUrl(node)} --initial-advertise-peer-urls=${peerUrl(node)}`,
      `--initial-cluster=${peers.join()} --heartbeat-interval=250 --election-timeout=2500`,
    );
    await start(
      node,
      'kube-apiserver --anonymous-auth=false --authorization-mode=Node,RBAC --allow-privileged',
      `--etcd-servers=http://127.0.0.1:2379 --advertise-address=${node.host.address}`,
      `--tls-cert-file=${pki}/server.crt --tls-private-key-file=${pki}/server.key`,
      `--token-auth-file=${pki}/tokens.csv --service-cluster-ip-range=10.96.0.0/16`,
      '--service-account-issuer=https://kubernetes.default.svc',
      `--service-account-key-file=${pki}/sa.key --service-account-signing-key-file=${pki}/sa.key`,
    );
    const listen = `net.createServer((socket) => socket.destroy()).listen(port)`;
    await node.write(
      '/root/ports.mjs',
      `import net from 'node:net';
for (const port of [${k0s.ports.join()}]) ${listen};`,
    );
    // A copy, because the package cannot be removed while its own Node.js runs.
    await node.system.sh('cp /usr/lib/holdfast/current/bin/node /root/node');
    await start(node, '/root/node /root/ports.mjs');
  }

  async #startWorker(node: KubernetesNode): Promise<void> {
    const { vip } = this.#lab;
    await node.write(
      '/root/kubelet.conf',
      this.#kubeconfig(vip, `${node.name}-${this.#nodeSecret}`),
    );
    await node.write('/root/kubelet.json', JSON.stringify(kubeletConfig));
    await node.write('/root/proxy.conf', this.#kubeconfig(vip));
    await start(node, 'kubelet --config=/root/kubelet.json --kubeconfig=/root/kubelet.conf');
    // The size of the conntrack table is machine-wide, so it stays as it is.
    const flags = `--cluster-cidr=${podNetwork} --conntrack-max-per-core=0`;
    await start(node, `kube-proxy --kubeconfig=/root/proxy.conf ${flags}`);
  }
}

/** Runs a program as the unit `k0s-PROGRAM`, which restarts it as k0s would. */
async function start({ system }: KubernetesNode, ...parts: readonly string[]): Promise<void> {
  const argv = parts.join(' ').split(' ');
  const unit = `--unit=k0s-${argv[0]?.split('/').at(-1)}`;
  await system.must(['systemd-run', unit, '-pRestart=always', '-pRestartSec=2', ...argv]);
}
