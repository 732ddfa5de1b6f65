/**
 * Converts the pools and BGP peers of a migration plan into Holdfast's Kubernetes resources. Pure.
 */
import { OperatingError } from '../../../base/errors.ts';
import type { Fields } from '../../../base/json.ts';
import { specBody } from '../../../cluster/spec/document.ts';
import { resourceApiVersion as apiVersion, type Kind } from '../../../services/resources/kinds.ts';
import type { OldServices, PeerPassword } from '../../kubernetes/services.ts';
import type { Plan } from '../../plan.ts';
import { blocker, note, type Remark } from '../../source.ts';

/**
 * Holdfast's resources take a BGP password from a Secret. If the old configuration kept the
 * password elsewhere, the operator is asked to create a Secret in this namespace.
 */
const secretNamespace = 'kube-system';

export interface Resource {
  readonly apiVersion: string;
  readonly kind: Kind;
  readonly metadata: { readonly name: string };
  readonly spec: Fields;
}

export interface ResourcePlan {
  readonly resources: readonly Resource[];
  /**
   * The plan's findings. Those about BGP password files are replaced by findings about Secrets,
   * which the resources use instead.
   */
  readonly remarks: readonly Remark[];
}

export function resourcePlanOf(
  { spec, remarks }: Plan,
  passwords: readonly PeerPassword[] = [],
  services: OldServices | null = null,
): ResourcePlan {
  if (spec.pools === undefined) {
    throw new OperatingError({
      code: 'migration-refused',
      message: 'the old configuration has no address pool, so there are no resources to print',
      hint:
        services === null
          ? 'omit --resources; a control-plane VIP belongs in the spec'
          : "add the cloud provider's ConfigMap or Helm values to the file, or pass --kubeconfig",
    });
  }
  const { pools, bgp } = specBody(spec) as { pools: Fields[]; bgp?: { peers: Fields[] } };
  const replaced = new Map<string, Remark>();
  const peers = (bgp?.peers ?? []).map(({ name, passwordFile, ...peer }, at) => {
    const own = String(name ?? `peer-${at + 1}`);
    if (passwordFile === undefined) return resource('BGPPeer', own, peer);
    const known = passwords.find((each) => each.peer === name);
    const secret = known?.secret ?? { namespace: secretNamespace, name: `bgp-${own}` };
    for (const remark of remarks) {
      const isOwn = known
        ? remark.file === known.file && remark.line === known.line
        : !replaced.has(JSON.stringify(remark));
      if (!isOwn || !remark.why.includes(String(passwordFile))) continue;
      replaced.set(
        JSON.stringify(remark),
        secretRemark(remark, secret, known?.secret !== undefined),
      );
    }
    return resource('BGPPeer', own, { ...peer, passwordSecret: secret });
  });
  return {
    resources: [
      ...peers,
      ...pools.map(({ name, ...pool }) => resource('AddressPool', String(name), pool)),
    ],
    remarks: [
      ...remarks.map((each) => replaced.get(JSON.stringify(each)) ?? each),
      ...classFindings(services),
    ],
  };
}

/**
 * Tells the operator how to keep the old tool's `loadBalancerClass`. The class is a setting of
 * Holdfast's installation, so none of the resources can carry it.
 */
function classFindings(services: OldServices | null): Remark[] {
  if (services === null) return [];
  const { loadBalancerClass, isDefault } = services;
  const [what, value] = ['loadBalancerClass', `services.loadBalancerClass=${loadBalancerClass}`];
  if (!isDefault) {
    const why = `set the chart's ${value} and services.classOnly=true`;
    return [blocker(services, what, `${why}, or connect with --class and --class-only`)];
  }
  const why = `if Services name this class, set the chart's ${value}, or connect with --class`;
  return loadBalancerClass === 'holdfast' ? [] : [note(services, what, why)];
}

function resource(kind: Kind, name: string, fields: Fields): Resource {
  const isUsed = (value: unknown): boolean => !Array.isArray(value) || value.length > 0;
  const spec = Object.fromEntries(Object.entries(fields).filter(([, value]) => isUsed(value)));
  return { apiVersion, kind, metadata: { name: name.toLowerCase().replaceAll('_', '-') }, spec };
}

function secretRemark(
  remark: Remark,
  { namespace, name }: NonNullable<PeerPassword['secret']>,
  exists: boolean,
): Remark {
  const secret = `the Secret ${namespace}/${name}`;
  if (exists) {
    return note(
      remark,
      remark.what,
      `keep ${secret} when you remove MetalLB, and let Holdfast get it`,
    );
  }
  const why = `first create ${secret} (kubernetes.io/basic-auth), and let Holdfast get it`;
  return blocker(remark, remark.what, why);
}
