/** Translates Cilium's address pools and layer 2 announcement policies. Pure. */
import {
  bothSelectors,
  type LabelSelector,
  selectorOf,
} from '../../cluster/spec/label-selector.ts';
import { type PoolSelection, selectionOf } from '../../cluster/spec/pool-selection.ts';
import { formatRange, MAX_POOLS, parseRange } from '../../cluster/spec/pools.ts';
import type { PoolSpec } from '../../cluster/spec/spec.ts';
import { append, blocker, note, type Remark, refused } from '../source.ts';
import {
  type Advertisement,
  anyOf,
  interfacesOf,
  mergeable,
  restrictionFinding,
  selectionKey,
} from './advertisements.ts';
import {
  booleanOf,
  type Field,
  kindOf,
  labelSelectorOf,
  objectName,
  objectsOf,
} from './manifest.ts';
import { type KubernetesTool, rangeOf, withinLimit } from './services.ts';

const poolKind = 'CiliumLoadBalancerIPPool';
const policyKind = 'CiliumL2AnnouncementPolicy';
/** Cilium matches these keys against a Service's metadata instead of its labels. */
const namespaceKey = 'io.kubernetes.service.namespace';
const nameKey = 'io.kubernetes.service.name';

/**
 * The first Cilium pool or policy among the documents. Undefined if there is none, or if the
 * documents also contain pools of MetalLB.
 */
export function ciliumObjectIn(documents: readonly Field[]): Field | undefined {
  const objects = objectsOf(documents);
  if (objects.some((each) => kindOf(each) === 'IPAddressPool')) return undefined;
  return objects.find((each) => [poolKind, policyKind].includes(kindOf(each)));
}

export function readCilium(documents: readonly Field[], file: string): KubernetesTool {
  const objects = objectsOf(documents);
  const ofKind = (kind: string): Field[] => objects.filter((each) => kindOf(each) === kind);
  const { 0: first, [MAX_POOLS]: excess } = ofKind(poolKind);
  if (first === undefined) {
    const kinds = `${poolKind},${policyKind}`.toLowerCase();
    throw refused(
      { file, line: 1 },
      `it contains no ${poolKind}`,
      `give the output of \`kubectl get -o yaml ${kinds}\``,
    );
  }
  if (excess !== undefined) throw refused(excess, `a cluster has at most ${MAX_POOLS} pools`);
  const remarks = objects
    .filter((each) => kindOf(each).startsWith('CiliumBGP'))
    .map((each) =>
      blocker(each, kindOf(each), 'not translated: write BGPPeers, and set announce: bgp'),
    );
  const all = ofKind(policyKind);
  append(
    remarks,
    all.flatMap((each) => policyFindings(each.at('spec'))),
  );
  const policies = all.filter((each) => booleanOf(each.at('spec', 'loadBalancerIPs'), false));
  const pools = ofKind(poolKind).map((pool) => poolOf(pool, policies, remarks));
  return {
    services: {
      ...first.place,
      pools,
      poolObjects: ofKind(poolKind),
      loadBalancerClass: 'io.cilium/l2-announcer',
      isDefault: true,
    },
    routing: {},
    remarks: [...new Map(remarks.map((each) => [JSON.stringify(each), each])).values()],
  };
}

function policyFindings(spec: Field): Remark[] {
  const external = spec.at('externalIPs');
  const why = 'only assigned addresses are announced; request others with holdfast/addresses';
  return [
    ...spec.others([
      'loadBalancerIPs',
      'externalIPs',
      'interfaces',
      'nodeSelector',
      'serviceSelector',
    ]),
    ...(booleanOf(external, false) ? [blocker(external, external.key, why)] : []),
  ];
}

function poolOf(pool: Field, policies: readonly Field[], remarks: Remark[]): PoolSpec {
  const [name, spec] = [objectName(pool), pool.at('spec')];
  remarks.push(
    ...spec.others(['blocks', 'cidrs', 'allowFirstLastIPs', 'serviceSelector', 'disabled']),
  );
  // kubectl reads an unquoted `No` in YAML as false, so both spellings occur.
  const skipsEnds = /^(?:No|false)$/.test(spec.at('allowFirstLastIPs').text);
  const ranges = [...spec.at('blocks').items, ...spec.at('cidrs').items].map((block) =>
    blockRange(block, skipsEnds),
  );
  if (ranges.length === 0) throw refused(pool, `this ${poolKind} has no blocks`);
  const allowed = labelSelectorOf(spec.at('serviceSelector'));
  const own = policiesFor(pool, policies, remarks);
  const [announced = {}] = anyOf(own.map(({ services }) => services));
  if (!selectsAll(announced))
    remarks.push(
      ...own.map(({ object }) => restrictionFinding(object.at('spec', 'serviceSelector'))),
    );
  return {
    name,
    addresses: withinLimit(spec.at('blocks'), ranges),
    namespaces: [],
    ...interfacesOf(pool, own, remarks),
    ...(own.some(({ isBySubnet }) => isBySubnet) && { interface: null }),
    autoAssign: !booleanOf(spec.at('disabled'), false),
    onQuorumLoss: 'keep',
    ...serviceSelectionOf(bothSelectors(allowed, announced), spec.at('serviceSelector'), remarks),
    ...selectionOf({ nodeSelectors: anyOf(own.map(({ nodes }) => nodes)) }),
  };
}

function blockRange(block: Field, skipsEnds: boolean): string {
  const [cidr, start, stop] = [block.at('cidr'), block.at('start'), block.at('stop')];
  if (!cidr.isSet) return rangeOf(start, stop.isSet ? `${start.text}-${stop.text}` : start.text);
  const text = rangeOf(cidr);
  const range = parseRange(text);
  if (!skipsEnds || range === null || range.last - range.first < 2n) return text;
  return formatRange({ ...range, first: range.first + 1n, last: range.last - 1n });
}

interface Policy extends Advertisement {
  /**
   * True if the policy's interface patterns cannot be reduced to names. Each address then uses the
   * interface of its subnet.
   */
  readonly isBySubnet: boolean;
}

/**
 * Chooses the announcement policies to translate for a pool. Normally these are the policies that
 * cover all of the pool's Services. If no policy does, the first policy is chosen, with those that
 * have the same Service selector, and each remaining policy gets a finding.
 *
 * Only one selector can be kept, because Holdfast needs it split into a selector for namespaces and
 * one for Services. Several alternative selectors cannot be split in that way.
 */
function policiesFor(
  pool: Field,
  policies: readonly Field[],
  remarks: Remark[],
): readonly Policy[] {
  const servicesOf = (object: Field): LabelSelector[] => [
    labelSelectorOf(object.at('spec', 'serviceSelector')),
  ];
  const keyOf = (object: Field): string => selectionKey(servicesOf(object));
  const covering = policies.filter((each) => ['', keyOf(pool)].includes(keyOf(each)));
  const [first] = covering.length > 0 ? [] : policies;
  const own = first ? policies.filter((each) => keyOf(each) === keyOf(first)) : covering;
  for (const other of first ? policies.filter((each) => !own.includes(each)) : []) {
    const why = `left out for the pool ${objectName(pool)}, which can have one selector; split it`;
    remarks.push(blocker(other, `${policyKind} ${objectName(other)}`, why));
  }
  const all = own.map((object) => ({
    object,
    services: first ? servicesOf(object) : [],
    nodes: [labelSelectorOf(object.at('spec', 'nodeSelector'))],
    ...namedInterfaces(object.at('spec', 'interfaces'), remarks),
  }));
  return mergeable(pool, all, remarks);
}

/**
 * Converts Cilium's interface patterns, which are regular expressions, into the interface names
 * that Holdfast needs. Most patterns are plain names. A pattern is taken as a name if it has no
 * wildcard and ends in `$` or a digit.
 */
function namedInterfaces(
  list: Field,
  remarks: Remark[],
): Pick<Policy, 'interfaces' | 'isBySubnet'> {
  const names = list.texts.flatMap((pattern) => {
    const [, name = '', end] = /^\^?((?:[\w-]|\\\.|\.(?=\d)){1,15})(\$?)$/.exec(pattern) ?? [];
    return end === '$' || /\d$/.test(name) ? [name.replaceAll('\\', '')] : [];
  });
  if (names.length === list.texts.length) return { interfaces: names, isBySubnet: false };
  const why = "each address uses the interface of its subnet; outside the nodes' subnets, set one";
  remarks.push(note(list, list.key, why));
  return { interfaces: [], isBySubnet: true };
}

function serviceSelectionOf(
  { matchLabels = {}, matchExpressions = [] }: LabelSelector,
  field: Field,
  remarks: Remark[],
): PoolSelection {
  const part = (accepts: (key: string) => boolean, renamed?: string): LabelSelector[] => {
    const labels = Object.entries(matchLabels).filter(([key]) => accepts(key));
    const selector = selectorOf({
      matchLabels: Object.fromEntries(labels.map(([key, value]) => [renamed ?? key, value])),
      matchExpressions: matchExpressions
        .filter(({ key }) => accepts(key))
        .map((it) => ({ ...it, key: renamed ?? it.key })),
    });
    return selectsAll(selector) ? [] : [selector];
  };
  if (part((key) => key === nameKey).length > 0) {
    const why = `pools select by label only: give those Services the label ${nameKey}=NAME`;
    remarks.push(blocker(field, field.key, why));
  }
  return selectionOf({
    namespaceSelectors: part((key) => key === namespaceKey, 'kubernetes.io/metadata.name'),
    serviceSelectors: part((key) => key !== namespaceKey),
  });
}

function selectsAll(selector: LabelSelector): boolean {
  return Object.keys(selector).length === 0;
}
