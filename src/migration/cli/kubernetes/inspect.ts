/**
 * Reads the configuration file of kube-vip or MetalLB for a migration, and adds what the file
 * leaves open by querying DNS and the Kubernetes cluster.
 */
import type { V1Node } from '@kubernetes/client-node';
import { systemClock } from '../../../base/clock.ts';
import { describeError, OperatingError } from '../../../base/errors.ts';
import { ipFamily } from '../../../base/ip.ts';
import { abridged } from '../../../base/words.ts';
import { resolveVipName, vipNameOf } from '../../../cli-common/vip-name.ts';
import { parseYamlStream } from '../../../config/yaml.ts';
import { summarizeNode } from '../../../services/controller/topology.ts';
import { type KubeVip, readKubeVip } from '../../kube-vip.ts';
import { apiServiceFindings } from '../../kubernetes/api-service.ts';
import { readCilium } from '../../kubernetes/cilium.ts';
import { providerContainerIn, providerVariable } from '../../kubernetes/kube-vip-helm.ts';
import { limitedTo } from '../../kubernetes/kube-vip-pools.ts';
import { Field, objectsOf } from '../../kubernetes/manifest.ts';
import { isMetalLb, readMetalLb } from '../../kubernetes/metallb.ts';
import type { KubernetesTool } from '../../kubernetes/services.ts';
import { blocker, note, refused } from '../../source.ts';
import { adoptionOf, type ControlPlane, type KeptService } from './adoption.ts';
import { ClusterApi } from './api.ts';
import { withVipServices } from './pool-edits.ts';
import { belongsTo, listWorkloads } from './workloads.ts';

export interface Inventory {
  /** The old tool's DaemonSets and Deployments. */
  readonly workloads: readonly Field[];
  readonly nodes: readonly Field[];
  /** The Services that must keep their addresses. */
  readonly services: readonly KeptService[];
}

export interface Inspected<T> {
  readonly tool: T;
  /** What was found in the Kubernetes cluster. Absent if the cluster was not read. */
  readonly inventory?: Inventory;
}

export function documentsIn(text: string, file: string): readonly Field[] {
  const parsed = parseYamlStream(text, 'kubectl', 'mark');
  if (parsed.ok && parsed.documents.length > 0)
    return parsed.documents.map(({ value, lineOf }) => new Field(value, file, lineOf));
  const [mistake] = parsed.ok ? [] : parsed.mistakes;
  const remedy = !mistake?.isLimit && text.includes('{{') ? 'render the template' : 'correct it';
  throw new OperatingError({
    code: 'not-yaml',
    message: mistake
      ? `${file}, line ${mistake.line ?? 1}: ${mistake.text}`
      : `${file} is empty, or has only comments`,
    hint: `nothing was changed; ${remedy}, or use \`kubectl get -o yaml\``,
  });
}

export async function inspectKubeVip(
  text: string,
  file: string,
  kubeconfig: string | undefined,
): Promise<Inspected<KubeVip>> {
  const documents = documentsIn(text, file);
  const written = await resolved(readKubeVip(documents, file));
  const { installation, vips, address } = written;
  if (installation === undefined || (installation.isStaticPod && written.services === null))
    return { tool: written };
  if (kubeconfig === undefined) return unchecked(written, documents);
  const api = await ClusterApi.open(systemClock(), kubeconfig);
  const all = await listWorkloads(api);
  const workloads = all.filter((each) => belongsTo(installation, each));
  const nodes = await api.list('Node', '/api/v1/nodes');
  if (written.services === null)
    return { tool: written, inventory: { workloads, nodes, services: [] } };
  const provider = providerContainerIn(all);
  const live = readKubeVip(
    documents,
    file,
    (await api.call('GET', configMapPath(provider))) ?? undefined,
  );
  const { tool, services } = await adopted({ ...live, vips, address }, api, nodes, {
    vips,
    apiPorts: live.apiPorts,
  });
  const remarks = [...tool.remarks];
  if (provider !== undefined)
    remarks.push(
      note(
        provider,
        'cloud provider',
        'it keeps choosing addresses for new Services until you remove it',
      ),
    );
  if (installation.isStaticPod && services.some(({ localPods }) => localPods !== null)) {
    const why =
      'Services with externalTrafficPolicy Local can be down until the last host is migrated';
    remarks.push(blocker(written.services, 'svc_enable', why));
  }
  const opened = withVipServices(tool, services);
  for (const { address: vip, services: keys } of opened.vips) {
    if (keys === undefined) continue;
    const shared = `${abridged(keys)} on the control-plane VIP ${vip}`;
    const why = 'until the last host is migrated, kube-vip can also announce it on another host';
    remarks.push(
      installation.isStaticPod
        ? blocker(written.services, 'svc_enable', `${shared}: ${why}`)
        : note(written.services, 'svc_enable', `${shared}: the address stays with the leader`),
    );
  }
  return { tool: { ...opened, remarks }, inventory: { workloads, nodes, services } };
}

export async function inspectMetalLb(
  text: string,
  file: string,
  kubeconfig: string | undefined,
): Promise<Inspected<KubernetesTool>> {
  const documents = documentsIn(text, file);
  if (kubeconfig === undefined) return unchecked(readMetalLb(documents, file), documents);
  const api = await ClusterApi.open(systemClock(), kubeconfig);
  const workloads = (await listWorkloads(api)).filter(isMetalLb);
  const nodes = await api.list('Node', '/api/v1/nodes');
  const { tool, services } = await adopted(
    readMetalLb([...workloads, ...nodes, ...documents], file),
    api,
    nodes,
  );
  return { tool, inventory: { workloads, nodes, services } };
}

export async function inspectCilium(
  text: string,
  file: string,
  kubeconfig: string | undefined,
): Promise<Inspected<KubernetesTool>> {
  const documents = documentsIn(text, file);
  const tool = readCilium(documents, file);
  if (kubeconfig === undefined) return unchecked(tool, documents);
  const api = await ClusterApi.open(systemClock(), kubeconfig);
  const nodes = await api.list('Node', '/api/v1/nodes');
  const { tool: completed, services } = await adopted(tool, api, nodes);
  return { tool: completed, inventory: { workloads: [], nodes, services } };
}

export function nodeAddresses(nodes: readonly Field[]): string[] {
  return nodes.flatMap(({ value }) => summarizeNode(value as V1Node).addresses);
}

function unchecked<T extends KubernetesTool>(tool: T, documents: readonly Field[]): Inspected<T> {
  if (tool.services === null) return { tool };
  const why = 'the pools and addresses in the cluster were not read; add --kubeconfig';
  const remarks = [
    ...tool.remarks,
    ...apiServiceFindings(objectsOf(documents), tool.services),
    note(tool.services, 'Services', why),
  ];
  return { tool: { ...tool, remarks } };
}

async function adopted<T extends KubernetesTool>(
  tool: T,
  api: ClusterApi,
  nodes: readonly Field[],
  controlPlane?: ControlPlane,
): Promise<{ readonly tool: T; readonly services: readonly KeptService[] }> {
  if (tool.services === null) return { tool, services: [] };
  const reserved = new Set([
    ...(controlPlane?.vips ?? []).map(({ address }) => address),
    ...nodeAddresses(nodes),
  ]);
  const { namespace } = tool.services;
  const scope = namespace === undefined ? '' : `/namespaces/${encodeURIComponent(namespace)}`;
  const objects = await api.list('Service', `/api/v1${scope}/services`);
  const { pools, kept, remarks } = adoptionOf(tool.services, objects, reserved, controlPlane);
  // The check below reports if the API is reached through a Service's address, and looks at the
  // kubeconfig's server for that. If that server is a control-plane VIP, it is left out, because
  // the API does not depend on a Service for that address.
  const isVip = controlPlane?.vips.some(({ address }) => address === api.host);
  const endpoints = apiServiceFindings(objects, tool.services, isVip ? undefined : api.host);
  return {
    tool: {
      ...tool,
      services: { ...tool.services, pools: namespace ? limitedTo(namespace, pools) : pools },
      remarks: [...tool.remarks, ...remarks, ...endpoints],
    },
    services: kept,
  };
}

function configMapPath(provider: Field | undefined): string {
  const variable = (name: string, fallback: string): string =>
    encodeURIComponent(providerVariable(provider, name) || fallback);
  const namespace = variable('KUBEVIP_NAMESPACE', 'kube-system');
  return `/api/v1/namespaces/${namespace}/configmaps/${variable('KUBEVIP_CONFIG_MAP', 'kubevip')}`;
}

/**
 * If kube-vip's VIP is given as a DNS name, replaces the name by its addresses. kube-vip's setting
 * `dns_mode` selects their address family.
 */
export async function resolved(tool: KubeVip, resolve = resolveVipName): Promise<KubeVip> {
  if (tool.named === undefined) return tool;
  const { name, dnsMode, vip } = tool.named;
  const hint = 'add the name to /etc/hosts with the address that kube-vip holds';
  const answers = await resolve(name.text).catch((error: unknown) => {
    throw refused(
      name,
      error instanceof OperatingError ? error.message : describeError(error),
      hint,
    );
  });
  const addresses = answers.filter(
    (each) => !dnsMode.startsWith('ipv') || dnsMode === `ipv${ipFamily(each)}`,
  );
  const [address] = addresses;
  if (address === undefined || (addresses.length > 1 && dnsMode !== 'dual'))
    throw refused(
      name,
      `${name.text} has ${addresses.length} addresses that kube-vip may hold`,
      hint,
    );
  const dnsName = vipNameOf(name.text);
  const vips = addresses.map((each) => ({ ...vip, address: each, ...(dnsName && { dnsName }) }));
  const why = `resolved to ${addresses.join(', ')}; the VIP does not follow later changes`;
  return { ...tool, address, vips, remarks: [...tool.remarks, note(name, name.key, why)] };
}
