/**
 * Runs the commands of docs/recipes/kubeadm.md on lab nodes. The kubeadm lines get the secrets that
 * `kubeadm init` printed, and the settings that an offline node in a container needs.
 */
import { parse, stringify } from 'yaml';
import { defined } from '../../src/base/assert.ts';
import { patienceMs, untilPasses } from '../lab/harness/clock.ts';
import {
  existingClusterSection,
  promptLines,
  promptLinesIn,
  type TypedLine,
  Typist,
  withLabAddresses,
} from '../packages/typed.ts';
import { kubernetesVersion } from './binaries.ts';
import { etcdTag, imageRepository } from './image.ts';
import { type KubernetesNode, podNetwork } from './node.ts';

const page = 'docs/recipes/kubeadm.md';
const configFile = '/root/kubeadm-init.yaml';
const slowly = { timeoutMs: 5 * patienceMs };
/** A node cannot read the kernel's build configuration. */
export const preflight = '--ignore-preflight-errors SystemVerification';

/** Without an endpoint, kubeadm points all clients at the first host. */
export function kubeadmConfig(controlPlaneEndpoint?: string, clusterSettings: object = {}): string {
  const documents = [
    {
      apiVersion: 'kubeadm.k8s.io/v1beta4',
      kind: 'ClusterConfiguration',
      controlPlaneEndpoint,
      kubernetesVersion,
      imageRepository,
      etcd: { local: { imageTag: etcdTag } },
      dns: { disabled: true },
      // RSA handshakes and key generation would take much of a small machine's CPU.
      encryptionAlgorithm: 'ECDSA-P256',
      networking: { podSubnet: podNetwork },
      ...clusterSettings,
    },
    {
      apiVersion: 'kubelet.config.k8s.io/v1beta1',
      kind: 'KubeletConfiguration',
      // Swap and free disk space belong to the machine, not to the node.
      failSwapOn: false,
      // So does the cgroup layout. Since 1.35, the kubelet refuses v1 by default.
      failCgroupV1: false,
      imageGCHighThresholdPercent: 100,
      evictionHard: { 'nodefs.available': '0%', 'imagefs.available': '0%' },
    },
    {
      apiVersion: 'kubeproxy.config.k8s.io/v1alpha1',
      kind: 'KubeProxyConfiguration',
      // Leaves the size of the conntrack table alone, which is machine-wide.
      conntrack: { maxPerCore: 0 },
    },
  ];
  return documents.map((document) => stringify(document)).join('---\n');
}

/** The page shows the second host and asks the reader to do the same on the third. */
export function withThirdHost(lines: readonly TypedLine[]): readonly TypedLine[] {
  return lines.flatMap((typed) =>
    typed.host === 'node2' ? [typed, { ...typed, host: 'node3' }] : [typed],
  );
}

function recipeLines(): readonly TypedLine[] {
  const lines = promptLines(page);
  // The scenarios set Services up themselves.
  const services = lines.findIndex(({ line }) => line.startsWith('holdfast kubernetes'));
  return withThirdHost(lines.slice(0, services));
}

function withSecrets(line: string, kubeadmOutput: string): string {
  return line.replaceAll(/(--[\w-]+) \S*…/g, (_placeholder, flag: string) => {
    const [printed] = new RegExp(`${flag} \\S+`).exec(kubeadmOutput) ?? [];
    if (printed === undefined) throw new Error(`kubeadm did not print ${flag}`);
    return printed;
  });
}

export interface RecipeOptions {
  readonly controlPlane: readonly KubernetesNode[];
  readonly worker: KubernetesNode;
  /** The directory that holds the .deb. */
  readonly packages: string;
  readonly onProgress: (command: string) => void;
}

export async function followRecipe(options: RecipeOptions): Promise<void> {
  const { controlPlane, worker, packages, onProgress } = options;
  const systems = controlPlane.map(({ system }) => system);
  const typist = new Typist(systems, packages, worker.system);
  // A blank host does not forward packets, and kubeadm refuses it. The recipe must see to that.
  for (const system of [...systems, worker.system])
    await system.sh('sysctl -qw net.ipv4.ip_forward=0');
  let initOutput = '';
  for (const { host, line } of recipeLines()) {
    onProgress(`${host}# ${line}`);
    const kubeadm = (command: string): Promise<string> =>
      typist.type({ host, line: `${command} ${preflight}` }, slowly);
    const [flag, endpoint] = /--control-plane-endpoint (\S+)/.exec(line) ?? [];
    if (flag !== undefined && endpoint !== undefined) {
      // kubeadm does not accept this flag together with a configuration file.
      await controlPlane[0]?.write(configFile, kubeadmConfig(withLabAddresses(endpoint)));
      initOutput = await kubeadm(line.replace(flag, `--config ${configFile}`));
    } else if (line.startsWith('kubeadm join')) {
      await kubeadm(withSecrets(line, initOutput));
    } else if (line !== 'holdfast status') {
      // `status` fails until the last API server is ready, so the caller polls it instead.
      await typist.type({ host, line });
    }
  }
}

/** Builds a cluster without Holdfast: one control-plane host, and a worker that knows only it. */
async function buildSingleHostCluster(
  first: KubernetesNode,
  worker: KubernetesNode,
): Promise<void> {
  await first.write(configFile, kubeadmConfig());
  await first.system.must(['sh', '-c', `kubeadm init --config ${configFile} ${preflight}`], slowly);
  await first.system.sh('install -D -m 600 /etc/kubernetes/admin.conf /root/.kube/config');
  const join = (await first.system.sh('kubeadm token create --print-join-command')).trim();
  await worker.system.must(['sh', '-c', `${join} ${preflight}`], slowly);
  // The worker's kube-proxy must have started with the first host's address.
  const running = `kubectl wait --for=condition=Ready nodes --all --timeout=5m &&
    kubectl -n kube-system rollout status daemonset kube-proxy`;
  await first.system.must(['sh', '-c', running], slowly);
}

/** Does what the page asks of its reader: sets the fragment's fields, and keeps the others. */
async function editConfiguration(node: KubernetesNode, fragment: string): Promise<void> {
  const path = '/root/kubeadm.yaml';
  const stored = parse(await node.system.must(['cat', path]));
  const fields = parse(withLabAddresses(fragment));
  const apiServer = { ...stored.apiServer, ...fields.apiServer };
  await node.write(path, stringify({ ...stored, ...fields, apiServer }));
}

/** Builds a cluster with one control-plane host, and then follows "Existing cluster". */
export async function growExistingCluster(options: RecipeOptions): Promise<void> {
  const { controlPlane, worker, packages, onProgress } = options;
  const [, beforeEdit = '', fragment, afterEdit = ''] =
    /^([\s\S]*?)^```yaml\n([\s\S]*?)^```([\s\S]*)/m.exec(existingClusterSection(page)) ?? [];
  if (fragment === undefined) throw new Error(`${page} shows no fields for kubeadm.yaml`);
  const first = defined(controlPlane[0], 'the first host');
  onProgress('building a cluster with one control-plane host and a worker');
  await buildSingleHostCluster(first, worker);

  const systems = controlPlane.map(({ system }) => system);
  const typist = new Typist(systems, packages, worker.system);
  let secrets = '';
  const follow = async (text: string): Promise<void> => {
    for (const { host, line } of withThirdHost(promptLinesIn(text))) {
      onProgress(`${host}# ${line}`);
      if (line.startsWith('kubeadm join')) {
        await typist.type({ host, line: `${withSecrets(line, secrets)} ${preflight}` }, slowly);
      } else if (line.startsWith('kubeadm')) {
        const printed = await typist.type({ host, line: withSecrets(line, secrets) }, slowly);
        secrets = printed.replace('Using certificate key:\n', '--certificate-key ');
      } else if (line === 'holdfast status') {
        // `status` fails until the last API server is ready.
        await untilPasses(() => typist.type({ host, line }));
      } else {
        await typist.type({ host, line }, slowly);
      }
    }
  };
  await follow(beforeEdit);
  await editConfiguration(first, fragment);
  await follow(afterEdit);
}
