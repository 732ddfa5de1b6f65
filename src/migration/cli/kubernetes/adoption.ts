/** Predicts, with the controller's own allocator, which Services keep their addresses. Pure. */
import type { V1Service } from '@kubernetes/client-node';
import { nowhere } from '../../../base/interface-selector.ts';
import { ipFamily } from '../../../base/ip.ts';
import { dataPortAdvice } from '../../../cluster/spec/data-ports.ts';
import type { VipSpec } from '../../../cluster/spec/spec.ts';
import { isUnread } from '../../../services/controller/annotations.ts';
import { egressObstacle } from '../../../services/controller/egress.ts';
import { type Service, summarizeService } from '../../../services/controller/service.ts';
import { allocateWithVips, openVipsOf } from '../../../services/controller/vip-services.ts';
import { type PoolDefaults, staticPools } from '../../kubernetes/kube-vip-pools.ts';
import { type Field, unsupported } from '../../kubernetes/manifest.ts';
import type { OldServices } from '../../kubernetes/services.ts';
import { blocker, note, type Remark } from '../../source.ts';
import { withVipServices } from './pool-edits.ts';

/**
 * An annotation of kube-vip that Holdfast ignores. A Service that has it can still be migrated,
 * because the annotation only names the Lease for kube-vip's own election.
 */
const leaseAnnotation = 'kube-vip.io/leaseName';

export interface KeptService extends Service {
  readonly loadBalancerClass: string;
}

export interface Adoption {
  readonly pools: OldServices['pools'];
  readonly kept: readonly KeptService[];
  readonly remarks: readonly Remark[];
}

/** The old tool's control-plane VIPs, and the ports at which it serves the API on them. */
export interface ControlPlane {
  readonly vips: readonly VipSpec[];
  readonly apiPorts: readonly number[];
}

/**
 * Predicts which Services of the load balancer that Holdfast replaces keep their addresses. An
 * address may be outside all pools. If `old.defaults` is set, as it is for kube-vip, a new pool
 * with those default settings is made for such an address.
 */
export function adoptionOf(
  old: OldServices & { readonly defaults?: PoolDefaults },
  objects: readonly Field[],
  reserved: ReadonlySet<string>,
  controlPlane: ControlPlane = { vips: [], apiPorts: [] },
): Adoption {
  const all = objects.flatMap((object) => {
    const service = summarizeService(object.value as V1Service, old);
    return service === null ? [] : [{ object, service }];
  });
  const served = all.filter(({ service }) => service.isManaged && service.ingress.length > 0);
  const pools = [...old.pools];
  if (old.defaults !== undefined) {
    const { defaults } = old;
    const byInterface = Map.groupBy(
      served.filter(({ object }) => !usesDhcp(object)),
      ({ service }) => interfaceOf(service, defaults),
    );
    for (const [link, group] of byInterface) {
      const used = group
        .flatMap(({ service }) => service.ingress)
        .filter((each) => ipFamily(each) !== null && !reserved.has(each));
      pools.push(...staticPools(used, pools, { ...defaults, interface: link }));
    }
    if (served.some(({ object }) => usesDhcp(object)) && !pools.some(({ dhcp }) => dhcp))
      pools.push({
        ...old.defaults,
        name: 'kube-vip.dhcp',
        dhcp: true,
        addresses: [],
        namespaces: [],
        autoAssign: false,
      });
  }
  const services = all.map(({ service }) => service);
  const { vips } = withVipServices(
    controlPlane,
    served.map(({ service }) => service),
  );
  const taken = controlPlane.apiPorts.map((port) => ({ port, protocol: 'tcp', user: 'the API' }));
  const open = openVipsOf({ vips, frontends: [] }).map((vip) => ({ ...vip, taken }));
  const { outcomes, allocations } = allocateWithVips(
    {
      services,
      pools,
      reserved,
      allocations: new Map(),
      membersWithEndpoint: () => [],
    },
    { vips: open },
  );
  const byKey = new Map(outcomes.map((outcome) => [outcome.service.key, outcome]));
  const kept: KeptService[] = [];
  const remarks: Remark[] = [];
  for (const { object, service } of served) {
    const { addresses = [], problem } = byKey.get(service.key) ?? {};
    const lost = service.ingress.filter((address) => !addresses.includes(address)).join(', ');
    const what = `Service ${service.key}`;
    if (usesDhcp(object))
      remarks.push(blocker(object, what, 'the DHCP server may assign it another address'));
    else if (lost !== '')
      remarks.push(
        blocker(object, what, `loses ${lost}: ${problem?.message ?? 'it gets another address'}`),
      );
    else if (problem?.reason === 'InterfaceNotInPool' && old.defaults !== undefined)
      remarks.push(blocker(object, what, problem.message));
    else kept.push({ ...service, loadBalancerClass: object.at('spec', 'loadBalancerClass').text });
    const advice = dataPortAdvice(service.ports);
    if (advice !== null) remarks.push(note(object, what, advice));
    if (old.defaults === undefined) continue;
    remarks.push(...annotationFindings(object));
    const [why] = addresses.flatMap((address) => {
      const pool = pools.find(({ name }) => name === allocations.get(address)?.pool);
      return egressObstacle(service, pool) ?? [];
    });
    if (service.egress && why) remarks.push(blocker(object, what, `loses its egress: ${why}`));
  }
  // When migrating from a tool other than kube-vip, report the Services with the annotation
  // `kube-vip.io/ignore`. MetalLB disregards that annotation and serves them. Holdfast honors it,
  // so they would no longer be served after the migration.
  for (const { object, service } of old.defaults === undefined ? all : []) {
    if (!service.isIgnored || service.ingress.length === 0) continue;
    const why = 'Holdfast would not serve it; remove its annotation kube-vip.io/ignore';
    remarks.push(blocker(object, `Service ${service.key}`, why));
  }
  return { pools, kept, remarks };
}

/**
 * Chooses the interface of a new pool for this Service's address. It is the interface that the
 * Service names, if that name is valid and the pool is not routed. Otherwise it is the default
 * interface.
 */
function interfaceOf({ interface: name = '' }: Service, defaults: PoolDefaults): string | null {
  const isUsable = /^[\w.-]{1,15}$/.test(name) && name !== nowhere && !defaults.announce;
  return isUsable ? name : defaults.interface;
}

function usesDhcp(service: Field): boolean {
  const annotation = service.at('metadata', 'annotations', 'kube-vip.io/loadbalancerIPs');
  return (annotation.text || service.at('spec', 'loadBalancerIP').text) === '0.0.0.0';
}

function annotationFindings(service: Field): Remark[] {
  return service
    .at('metadata', 'annotations')
    .entries.filter(
      ({ key, text }) =>
        key.startsWith('kube-vip.io/') &&
        isUnread(key) &&
        key !== leaseAnnotation &&
        text !== 'false',
    )
    .map((each) => blocker(each, each.key, unsupported));
}
