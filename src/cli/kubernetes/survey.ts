/** What `kubernetes connect` learns about a cluster first: its Nodes, and other load balancers. */

import { readFile } from 'node:fs/promises';
import type { KubernetesObject, V1Node, V1Service } from '@kubernetes/client-node';
import { manualPath } from '../../base/manual.ts';
import { abridged, count } from '../../base/words.ts';
import { hostOf } from '../../cluster/assign.ts';
import type { MemberStatus } from '../../cluster/status/document.ts';
import { ciliumConfigs } from '../../services/controller/cilium-watch.ts';
import { type Api, ApiError } from '../../services/controller/client.ts';
import { mirror, type Resource } from '../../services/controller/reflector.ts';
import { withKubeconfig } from '../../services/controller/setup.ts';
import { type KubeNode, summarizeNode, Topology } from '../../services/controller/topology.ts';
import { imageRepository, localRepository } from '../manifest/image.ts';
import {
  type Competitor,
  competitorInPod,
  competitorOnNode,
  lbIpamCompetitors,
  serviceLb,
} from './competitors.ts';

export interface Survey {
  readonly nodes: readonly KubeNode[];
  readonly competitors: readonly Competitor[];
}

export function surveyCluster(kubeconfig: string): Promise<Survey> {
  return withKubeconfig(kubeconfig, 'inspect the cluster', async (api) => {
    const nodes = await list(api, {
      path: '/api/v1/nodes',
      summarize: (node: V1Node) => [summarizeNode(node), competitorOnNode(node)] as const,
    });
    const inPods = await listIfAllowed(api, { path: '/api/v1/pods', summarize: competitorInPod });
    return {
      nodes: nodes.map(([node]) => node),
      competitors: [
        ...nodes.flatMap(([, found]) => found ?? []),
        ...inPods,
        ...(nodes.some(([node]) => 'runsServiceLb' in node) ? [] : await agentlessServiceLb(api)),
        ...(await lbIpam(api)),
      ],
    };
  });
}

/**
 * Servers that run with `--disable-agent` have no Nodes, whose arguments would show ServiceLB. But
 * ServiceLB creates a ServiceAccount when it starts. That stays after ServiceLB is disabled, so it
 * does not count if this host is a server whose generated settings have ServiceLB off, or if
 * ServiceLB ignores the Services that it would serve.
 */
async function agentlessServiceLb(api: Api): Promise<Competitor[]> {
  for (const name of ['k3s', 'rke2']) {
    const path = `/var/lib/rancher/${name}/server/etc/cloud-config.yaml`;
    if ((await readFile(path, 'utf8').catch(() => '')).includes('"lbEnabled":false')) return [];
  }
  const accounts = await listIfAllowed(api, {
    path: '/api/v1/serviceaccounts',
    query: { fieldSelector: 'metadata.name=svclb' },
    summarize: ({ metadata }: KubernetesObject) => ({
      ...serviceLb,
      evidence: `the ServiceAccount ${metadata?.namespace}/svclb; delete it if ServiceLB is off`,
    }),
  });
  return accounts.length === 0 || (await ignoresServices(api)) ? [] : accounts;
}

/** A running ServiceLB has a DaemonSet for each LoadBalancer Service without a class. */
async function ignoresServices(api: Api): Promise<boolean> {
  const wanted = await listIfAllowed(api, {
    path: '/api/v1/services',
    summarize: ({ spec }: V1Service) => spec?.type === 'LoadBalancer' && !spec.loadBalancerClass,
  });
  const served = await listIfAllowed(api, {
    path: '/apis/apps/v1/daemonsets',
    summarize: ({ metadata }: KubernetesObject) => metadata?.name?.startsWith('svclb-'),
  });
  return wanted.includes(true) && !served.includes(true);
}

/**
 * Looks for the pools of LB-IPAM, Cilium's allocator of Service addresses. Cilium serves them under
 * the API version v2 from its release 1.18, and under v2alpha1 before.
 */
async function lbIpam(api: Api): Promise<Competitor[]> {
  for (const version of ['v2', 'v2alpha1']) {
    const pools = await listIfAllowed(api, {
      path: `/apis/cilium.io/${version}/ciliumloadbalancerippools`,
      summarize: ({ metadata }: KubernetesObject) => metadata?.name ?? '',
    });
    if (pools.length > 0) return lbIpamCompetitors(pools, await listIfAllowed(api, ciliumConfigs));
  }
  return [];
}

/**
 * Lists objects, but returns none if the cluster lacks their kind or the kubeconfig may not read
 * them. Connecting does not depend on these objects, so neither case is an error.
 */
function listIfAllowed<Raw extends KubernetesObject, Summary>(
  api: Api,
  resource: Resource<Raw, Summary>,
): Promise<Summary[]> {
  return list(api, resource).catch((error: unknown) => {
    if (error instanceof ApiError && [403, 404].includes(error.status)) return [];
    throw error;
  });
}

async function list<Raw extends KubernetesObject, Summary>(
  api: Api,
  resource: Resource<Raw, Summary>,
): Promise<Summary[]> {
  return [...(await mirror(api, resource)).items.values()];
}

export interface SpeakerNeed {
  /**
   * `required`: no Service works without speakers. `recommended`: speakers are needed only for
   * `Local` Services with pods on workers, and to notice dead workers.
   */
  readonly need: 'required' | 'recommended' | 'none';
  /** The Linux workers that run no member. */
  readonly nodes: readonly string[];
}

type Member = Pick<MemberStatus, 'id' | 'name' | 'address' | 'role'>;

function topologyOf(members: readonly Member[], nodes: readonly KubeNode[]): Topology {
  const hosts = members.map((it) => ({ ...it, address: hostOf(it.address), isBackend: false }));
  return new Topology(hosts, nodes, []);
}

/**
 * The etcd-only servers of k3s or RKE2 that run a voter, learner or witness, but lack the label
 * that keeps speakers away. Workers are not listed: a pod must take over when their member leaves.
 *
 * @param label KEY or KEY=VALUE
 */
export async function unlabeledVoterNodes(
  api: Api,
  members: readonly Member[],
  label: string,
): Promise<string[]> {
  const nodes = await listIfAllowed(api, { path: '/api/v1/nodes', summarize: summarizeNode });
  const topology = topologyOf(members, nodes);
  const taken = members.map(({ name, role }) => role !== 'speaker' && topology.nodeOf(name));
  const [key = '', value] = label.split('=');
  return nodes
    .filter(({ labels = {} }) => 'node-role.kubernetes.io/etcd' in labels)
    .filter(({ labels = {} }) => (value ? labels[key] !== value : !(key in labels)))
    .flatMap(({ name }) => (taken.includes(name) ? name : []))
    .sort();
}

export function speakerNeed(members: readonly Member[], nodes: readonly KubeNode[]): SpeakerNeed {
  const topology = topologyOf(members, nodes);
  const taken = new Set(members.map(({ name }) => topology.nodeOf(name)));
  const bare = nodes
    .filter(({ labels }) => labels?.['kubernetes.io/os'] !== 'windows')
    .flatMap(({ name, isControlPlane }) => (isControlPlane || taken.has(name) ? [] : name))
    .sort();
  const canForward = members.some(({ name, role }) => role !== 'witness' && topology.nodeOf(name));
  if (!canForward) return { need: 'required', nodes: bare };
  return { need: bare.length > 0 ? 'recommended' : 'none', nodes: bare };
}

export function speakerText({ need, nodes }: SpeakerNeed, dataDirSuffix: string): string {
  if (need === 'none')
    return 'Every worker is a member, or there is none: no speakers are needed.\n';
  const why =
    need === 'required'
      ? 'No member is a Kubernetes Node, so Services NEED speakers: only a Node forwards to pods.'
      : `No member runs on ${count(nodes.length, 'worker')} (${abridged(nodes)}), so \`Local\` ` +
        'Services with pods there need speakers.\nIf a worker without a speaker dies, `status` ' +
        'does not see it, and its pods keep getting connections.';
  const image =
    imageRepository === localRepository
      ? "Import the release's image archive on every worker " +
        `(see ${manualPath('recipes')}), or\n` +
        'push it to your registry and add --image REGISTRY/holdfast.'
      : `The workers will pull ${imageRepository}. If you have imported the image archive\n` +
        `on them instead, add --image ${localRepository}.`;
  return `${why}\n${image} Then run:\n  holdfast kubernetes add-speakers${dataDirSuffix}\n`;
}
