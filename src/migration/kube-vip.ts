/**
 * What a kube-vip holds: from the manifest of its pod or DaemonSet, whose environment says it all,
 * or from the `config.yaml` of the old one that had Raft. Takes what YAML made of the text.
 */
import { canonicalIp } from '../base/ip.ts';
import type { OldFrontend, OldServer } from './haproxy.ts';
import { type Place, type Remark, refused, wholeNumber } from './source.ts';

export interface KubeVip {
  readonly address: string;
  readonly interface: string | null;
  readonly port: number;
  /** By which its pods elect who holds the address; null for the old one, which had Raft. */
  readonly lease: { readonly namespace: string; readonly name: string } | null;
  readonly frontends: readonly OldFrontend[];
  readonly remarks: readonly Remark[];
}

type Fields = Readonly<Record<string, unknown>>;

export function parseKubeVip(document: unknown, file: string): KubeVip {
  const place = { file, line: 1 };
  const fields = fieldsOf(document);
  if (fields.localPeer !== undefined || fields.vip !== undefined) return oldOne(fields, place);
  const container = containersOf(fields).find((each) => environmentOf(each).size > 0);
  if (container === undefined) {
    throw refused(place, 'it is neither a manifest of kube-vip nor its config.yaml');
  }
  return fromEnvironment(environmentOf(container), place);
}

function fromEnvironment(variables: ReadonlyMap<string, string>, place: Place): KubeVip {
  const text = variables.get('address') || variables.get('vip_address');
  const address = canonicalIp((text ?? '').split('/')[0] ?? '');
  if (address === null) {
    throw refused(place, 'the variable address of kube-vip holds no IP address');
  }
  const isOn = (name: string): boolean => /^(?:true|1|t)$/i.test(variables.get(name) ?? '');
  const left: readonly (readonly [name: string, why: string])[] = [
    ['svc_enable', 'addresses of services: leave them to kube-vip, or give them to MetalLB'],
    ['bgp_enable', 'addresses by BGP: a VIP is announced on its own network only'],
    ['vip_ddns', 'an address from DHCP: a VIP has a fixed one'],
    ['enable_node_labeling', 'labels of nodes: ask `holdfast status` who holds the address'],
  ];
  return {
    address,
    interface: variables.get('vip_interface') || null,
    port: wholeNumber(variables.get('port'), 1, 65_535) ?? 6443,
    lease: {
      namespace: variables.get('cp_namespace') || 'kube-system',
      name: variables.get('vip_leasename') || 'plndr-cp-lock',
    },
    frontends: [],
    remarks: left.filter(([name]) => isOn(name)).map(([what, why]) => ({ ...place, what, why })),
  };
}

/** kube-vip up to 0.3: a file for each host, and balancers in it. */
function oldOne(fields: Fields, place: Place): KubeVip {
  const address = canonicalIp(String(fields.address || fields.vip));
  if (address === null) throw refused(place, 'vip holds no IP address');
  const remarks: Remark[] = [];
  const frontends = listOf(fields.loadBalancers).flatMap((each, index): OldFrontend[] => {
    const balancer = fieldsOf(each);
    const name = typeof balancer.name === 'string' ? balancer.name : `balancer-${index + 1}`;
    const port = wholeNumber(String(balancer.port), 1, 65_535);
    const servers = listOf(balancer.backends).flatMap((one) => oldServer(fieldsOf(one), place));
    if (String(balancer.type).toLowerCase() !== 'tcp' || port === null || servers.length === 0) {
      const why = 'only balancers of TCP with servers that have addresses are taken over';
      remarks.push({ ...place, what: name, why });
      return [];
    }
    const check = { type: 'tcp', path: null, status: null } as const;
    const times = { intervalMs: 1_000, rise: 2, fall: 2 };
    return [
      {
        ...place,
        name,
        address,
        families: [],
        port,
        servers,
        scheduler: 'round-robin',
        check: { ...check, ...times },
      },
    ];
  });
  const link = typeof fields.interface === 'string' ? fields.interface : null;
  return { address, interface: link, port: 6443, lease: null, frontends, remarks };
}

function oldServer(fields: Fields, place: Place): OldServer[] {
  const address = canonicalIp(String(fields.address));
  const port = wholeNumber(String(fields.port), 1, 65_535);
  if (address === null || port === null) return [];
  return [{ ...place, name: address, address, port, weight: 1, disabled: false }];
}

/** Of a Pod, or of what makes pods. */
function containersOf(document: Fields): readonly Fields[] {
  const spec = fieldsOf(document.spec);
  const inner = fieldsOf(fieldsOf(spec.template).spec);
  return [...listOf(spec.containers), ...listOf(inner.containers)].map(fieldsOf);
}

function environmentOf(container: Fields): ReadonlyMap<string, string> {
  const named = listOf(container.env)
    .map(fieldsOf)
    .filter(({ name }) => typeof name === 'string');
  return new Map(named.map(({ name, value }) => [String(name), String(value ?? '')]));
}

function fieldsOf(value: unknown): Fields {
  return typeof value === 'object' && value !== null ? (value as Fields) : {};
}

function listOf(value: unknown): readonly unknown[] {
  return Array.isArray(value) ? value.slice(0, 1_024) : [];
}
