/**
 * Parses kube-proxy's `/configz` for the settings that decide which source address a pod sees.
 * Versions of kube-proxy differ in how they capitalize the keys, and in which section they put two
 * of the settings. Pure.
 */
import { parseJson } from '../../base/json.ts';
import { canonicalSubnet, commonSubnet } from '../../base/subnet.ts';

const DEFAULT_MASQUERADE_BIT = 14;
/**
 * The keywords in kube-proxy's `nodePortAddresses` that open node ports on the node's primary
 * address. `all` exists from Kubernetes 1.37 on.
 */
const primaryKeywords = ['primary', 'all'];

export interface ProxySettings {
  /** kube-proxy masquerades a packet with this mark, and lets it pass the FORWARD chain. */
  readonly mark: number;
  readonly isIpvs: boolean;
  readonly masqueradesAll: boolean;
  /**
   * The subnets by which kube-proxy recognizes pods, or null if it recognizes them in another way.
   * kube-proxy masquerades a connection to a cluster IP if the client is outside these subnets. It
   * skips that check for an address family that has no subnet here.
   */
  readonly podNetworks: readonly string[] | null;
  /** Whether node ports are known to be open on the node's primary address. */
  readonly hasPrimaryNodePorts: boolean;
}

/** Null unless the text is a configuration of kube-proxy. */
export function parseProxySettings(text: string, primaryAddress: string): ProxySettings | null {
  const document = parseJson(text.toLowerCase());
  const get = (...path: string[]): unknown =>
    ['kubeproxy.config.k8s.io', ...path].reduce((value, key) => Object(value)[key], document);
  const mode = get('mode');
  if (typeof mode !== 'string') return null;
  // IPVS mode uses the settings of iptables mode.
  const section = mode === 'nftables' ? mode : 'iptables';
  const bit = get(section, 'masqueradebit') ?? DEFAULT_MASQUERADE_BIT;
  if (typeof bit !== 'number' || !Number.isInteger(bit) || bit < 0 || bit > 31) return null;
  const networks = listOf(get('detectlocal', 'clustercidrs') ?? get('clustercidr'));
  const usesNetworks = (get('detectlocalmode') || 'clustercidr') === 'clustercidr';
  const nodePorts = listOf(get('nodeportaddresses'));
  return {
    mark: 2 ** bit,
    isIpvs: mode === 'ipvs',
    masqueradesAll: (get('linux', 'masqueradeall') ?? get(section, 'masqueradeall')) === true,
    podNetworks: usesNetworks ? networks.flatMap((it) => canonicalSubnet(it) ?? []) : null,
    hasPrimaryNodePorts:
      nodePorts.length === 0 ||
      nodePorts.some((it) => primaryKeywords.includes(it) || commonSubnet(it, primaryAddress)),
  };
}

/** Reads a list that is given as an array of strings or as one comma-separated string. */
function listOf(value: unknown): string[] {
  const items = [value].flat().flatMap((it) => (typeof it === 'string' ? it.split(',') : []));
  return items.map((it) => it.trim()).filter((it) => it !== '');
}
