/** Translates MetalLB's pools and advertisements. Pure. */
import { MAX_POOLS } from '../../cluster/spec/pools.ts';
import { MAX_UINT32 } from '../../cluster/spec/routing.ts';
import type { PoolSpec } from '../../cluster/spec/spec.ts';
import { append, blocker, note, type Remark, refused } from '../source.ts';
import { interfacesOf, mergeable } from './advertisements.ts';
import { chartOf, releaseValues } from './helm.ts';
import {
  booleanOf,
  containersOf,
  type Field,
  integerOf,
  kindOf,
  namespaceOf,
  nodeLimitsOf,
  objectName,
  objectsOf,
  podSpecOf,
  renderedText,
  unsupported,
} from './manifest.ts';
import {
  advertisementsOf,
  announcementFrom,
  unknownFieldFindings,
} from './metallb-advertisements.ts';
import { isMetalLbConfigMap, resourcesOf } from './metallb-config-map.ts';
import { type OfKind, type Peers, peersOf } from './metallb-peers.ts';
import { allocationFields, poolSelectionOf } from './metallb-selectors.ts';
import { anyMember, type KubernetesTool, rangeOf, withinLimit } from './services.ts';

const kinds = [
  'IPAddressPool',
  'L2Advertisement',
  'BGPAdvertisement',
  'BGPPeer',
  'BFDProfile',
  'Community',
];

/**
 * Translates MetalLB's resources. Other objects among the documents help: Nodes show which host a
 * BGPPeer selects, and MetalLB's own workloads show its load balancer class.
 */
export function readMetalLb(documents: readonly Field[], file: string): KubernetesTool {
  const remarks: Remark[] = [];
  const objects = withConfigMap(inOwnNamespace(objectsOf(documents), remarks), remarks);
  const byKind = Map.groupBy(objects, kindOf);
  const ofKind: OfKind = (kind) => byKind.get(kind) ?? [];
  const [first] = ofKind('IPAddressPool');
  if (first === undefined) {
    const names = kinds.map((kind) => `${kind.toLowerCase()}.metallb.io`).join();
    const [skipped] = remarks;
    const cause = skipped ? `; ${skipped.what}: ${skipped.why}` : '';
    throw refused(
      skipped ?? { file, line: 1 },
      `it contains no IPAddressPool, and no ConfigMap with address-pools${cause}`,
      `give the output of \`kubectl get -A -o yaml ${names}\` or, before 0.13, the ConfigMap`,
    );
  }
  const excess = ofKind('IPAddressPool')[MAX_POOLS];
  if (excess !== undefined) throw refused(excess, `a spec has at most ${MAX_POOLS} pools`);
  append(remarks, [...objects.flatMap(objectFindings), ...unknownFieldFindings(ofKind)]);
  const translated = peersOf(ofKind, remarks);
  const { peers, passwords } = translated;
  const poolObjects = ofKind('IPAddressPool').toSorted((a, b) => rankOf(a) - rankOf(b));
  const pools = poolObjects.map((pool) => poolOf(pool, ofKind, translated, remarks));
  const args = objects
    .filter(isMetalLb)
    .flatMap(containersOf)
    .flatMap((each) => each.at('args').texts);
  const configured = [
    ...ofKind('MetalLB').map((each) => each.at('spec')),
    ...helmValues(objects, remarks),
  ]
    .map((values) => values.at('loadBalancerClass'))
    .findLast(({ isSet }) => isSet);
  const [, ownClass = configured && renderedText(configured)] =
    /--lb-class[= ](\S+)/.exec(args.join(' ')) ?? [];
  return {
    services: {
      ...first.place,
      pools,
      poolObjects,
      loadBalancerClass: ownClass ?? 'holdfast',
      isDefault: ownClass === undefined,
    },
    routing: peers.length === 0 ? {} : { bgp: { peers } },
    passwords,
    remarks,
  };
}

/** The values of MetalLB's Helm releases, of which later ones take precedence. */
function helmValues(objects: readonly Field[], remarks: Remark[]): readonly Field[] {
  const isOwn = (chart: string): boolean => /(?:^|\/)metallb(?:-v?\d[^/]*)?$/.test(chart);
  const releases = objects
    .filter((each) => isOwn(chartOf(each)))
    .map((each) => releaseValues(each, objects));
  const layers = releases.flatMap((each) => each.layers);
  const ofArgoCd = objects
    .filter((each) => kindOf(each) === 'Application')
    .flatMap((each) => [each.at('spec', 'source'), ...each.at('spec', 'sources').items])
    .flatMap((source) => (isOwn(source.at('chart').text) ? source.at('helm') : []));
  const speakers = layers.map((values) => values.at('speaker'));
  const flattened = speakers
    .flatMap(({ entries }) => entries)
    .filter(({ key }) => /^(?:nodeSelector|affinity)\./.test(key));
  for (const limit of [...speakers.flatMap(nodeLimitsOf), ...flattened])
    remarks.push(blocker(limit, limit.key, anyMember));
  if (objects.some(isMetalLb)) return layers;
  for (const field of [...releases.flatMap(({ references }) => references), ...ofArgoCd]) {
    const why = 'these values are not read, and may set a class or select nodes; add --kubeconfig';
    if (field.isSet) remarks.push(blocker(field, field.key, why));
  }
  return layers;
}

/**
 * Whether a workload is part of MetalLB. FRR-K8s counts as a part, because it keeps announcing
 * routes after MetalLB's speakers have stopped.
 */
export function isMetalLb(workload: Field): boolean {
  return runs(workload, 'speaker|controller|frr-k8s');
}

function runs(workload: Field, programs: string): boolean {
  const image = new RegExp(`metallb[/-](?:${programs})(?:[:@]|$)`);
  return containersOf(workload).some((each) => image.test(each.at('image').text));
}

/**
 * Leaves out the configuration in namespaces other than MetalLB's own, because MetalLB does not
 * read it. An object without a namespace is taken to be in MetalLB's.
 */
function inOwnNamespace(objects: readonly Field[], remarks: Remark[]): readonly Field[] {
  const namespacesOf = (list: readonly Field[]): string[] => [
    ...new Set(list.map(namespaceOf).filter((name) => name !== '')),
  ];
  const isConfiguration = (each: Field): boolean =>
    kinds.includes(kindOf(each)) || isMetalLbConfigMap(each);
  const installed = namespacesOf(
    objects.filter((each) => kindOf(each) === 'MetalLB' || runs(each, 'speaker|controller')),
  );
  const isKnown = installed.length === 1;
  const candidates = isKnown ? installed : namespacesOf(objects.filter(isConfiguration));
  const own = candidates.find((name) => name === 'metallb-system') ?? candidates[0];
  const why = isKnown
    ? `left out: MetalLB reads only its own namespace, ${own}`
    : `left out: MetalLB reads only its own namespace, assumed to be ${own}; --kubeconfig finds it`;
  return objects.filter((each) => {
    if (!isConfiguration(each) || ['', own].includes(namespaceOf(each))) return true;
    remarks.push((isKnown ? note : blocker)(each, `${kindOf(each)} ${objectName(each)}`, why));
    return false;
  });
}

/**
 * Adds the resources that correspond to the ConfigMap of MetalLB before 0.13. If there are
 * IPAddressPools, the ConfigMap is left out, because the versions that read those ignore it.
 */
function withConfigMap(objects: readonly Field[], remarks: Remark[]): readonly Field[] {
  const [configMap, second] = objects.filter(isMetalLbConfigMap);
  if (configMap === undefined) return objects;
  if (objects.some((each) => kindOf(each) === 'IPAddressPool')) {
    const why = 'left out: MetalLB 0.13 and later read IPAddressPools instead';
    remarks.push(note(configMap, `ConfigMap ${objectName(configMap)}`, why));
    return objects;
  }
  if (second !== undefined) throw refused(second, 'a second ConfigMap of MetalLB begins here');
  return [...objects, ...resourcesOf(configMap, remarks)];
}

function objectFindings(object: Field): Remark[] {
  const kind = kindOf(object);
  const limits = (): Remark[] =>
    nodeLimitsOf(podSpecOf(object)).map((each) => blocker(each, each.key, anyMember));
  if (runs(object, 'speaker')) return limits();
  if (kind === 'MetalLB') {
    const why =
      'stop the MetalLB operator first: it would restart the workloads that `run` suspends';
    return [blocker(object, kind, why), ...limits()];
  }
  const isForeign = !object.at('apiVersion').text.includes('metallb.io/');
  if (isForeign || kinds.includes(kind) || !object.at('spec').isSet) return [];
  return [blocker(object, kind, unsupported)];
}

/**
 * A sort key for the order in which MetalLB tries pools: first those with a priority, lowest number
 * first, then others with a `serviceAllocation`, then the rest.
 */
function rankOf(pool: Field): number {
  const allocation = pool.at('spec', 'serviceAllocation');
  if (!allocation.isSet) return MAX_UINT32 + 2;
  return integerOf(allocation.at('priority'), MAX_UINT32, 0) || MAX_UINT32 + 1;
}

function poolOf(pool: Field, ofKind: OfKind, peers: Peers, remarks: Remark[]): PoolSpec {
  const [name, spec] = [objectName(pool), pool.at('spec')];
  const allocation = spec.at('serviceAllocation');
  remarks.push(
    ...spec.others(['addresses', 'autoAssign', 'avoidBuggyIPs', 'serviceAllocation']),
    ...allocation.others(allocationFields),
  );
  const ranges = spec.at('addresses');
  const addresses = withinLimit(
    ranges,
    ranges.items.map((each) => rangeOf(each)),
  );
  const old = { object: pool, addresses };
  const advertisements = mergeable(pool, advertisementsOf(old, ofKind, peers), remarks);
  return {
    name,
    addresses,
    namespaces: allocation.at('namespaces').texts,
    ...interfacesOf(pool, advertisements, remarks),
    autoAssign: booleanOf(spec.at('autoAssign'), true),
    onQuorumLoss: 'keep',
    ...poolSelectionOf(allocation, advertisements, remarks),
    ...announcementFrom(old, advertisements, ofKind, peers, remarks),
  };
}
