/** Translates the label selectors of MetalLB's pools and advertisements. Pure. */
import { bothSelectors } from '../../cluster/spec/label-selector.ts';
import {
  MAX_PREFERENCE_WEIGHT,
  MAX_PRIORITY,
  type NodePreference,
  type PoolSelection,
  selectionOf,
} from '../../cluster/spec/pool-selection.ts';
import { note, type Remark } from '../source.ts';
import { type Advertisement, anyOf, restrictionFinding, selectionKey } from './advertisements.ts';
import { type Field, integerOf, labelSelectorOf } from './manifest.ts';

export const allocationFields = [
  'namespaces',
  'namespaceSelectors',
  'serviceSelectors',
  'priority',
];

/**
 * Translates the preferred nodes of one advertisement. MetalLB applies an advertisement's weights
 * only to the nodes and Services that the advertisement selects, but Holdfast applies them to the
 * whole pool. A finding is added if the weights would thus reach further than before.
 */
function preferencesOf(
  { object, nodes, services }: Advertisement,
  pool: Pick<Advertisement, 'nodes' | 'services'>,
  remarks: Remark[],
): NodePreference[] {
  const field = object.at('spec', 'preferredNodeSelectors');
  if (field.items.length > 0 && selectionKey(nodes) !== selectionKey(pool.nodes)) {
    const why = 'they apply to all nodes of the pool, not only to those of this advertisement';
    remarks.push(note(field, field.key, why));
  }
  const isForSome = !['', selectionKey(pool.services)].includes(selectionKey(services));
  if (field.items.length > 0 && isForSome) {
    const why =
      'they apply to all Services of the pool, not only to those of this advertisement; ' +
      'split the pool to keep them apart';
    remarks.push(note(field, field.key, why));
  }
  return field.items.map((item) => ({
    weight: integerOf(item.at('weight'), MAX_PREFERENCE_WEIGHT),
    preference: labelSelectorOf(item.at('preference')),
  }));
}

export function poolSelectionOf(
  allocation: Field,
  advertisements: readonly Advertisement[],
  remarks: Remark[],
): PoolSelection {
  const nodeSelectors = anyOf(advertisements.map(({ nodes }) => nodes));
  const announced = anyOf(advertisements.map(({ services }) => services));
  const allowed = allocation.at('serviceSelectors').items.map(labelSelectorOf);
  const isNarrower = announced.length > 0 && selectionKey(announced) !== selectionKey(allowed);
  for (const { object } of advertisements) {
    const nodes = object.at('spec', 'nodeSelectors');
    if (nodeSelectors.length > 0)
      remarks.push(note(nodes, nodes.key, 'these nodes must be members of Holdfast'));
    if (isNarrower) remarks.push(restrictionFinding(object.at('spec', 'serviceSelectors')));
  }
  const narrowed = (allowed.length > 0 ? allowed : [{}]).flatMap((first) =>
    announced.map((second) => bothSelectors(first, second)),
  );
  return selectionOf({
    namespaceSelectors: allocation.at('namespaceSelectors').items.map(labelSelectorOf),
    serviceSelectors: isNarrower ? narrowed : allowed,
    nodeSelectors,
    preferredNodeSelectors: advertisements
      .filter(({ interfaces }) => interfaces)
      .flatMap((each) =>
        preferencesOf(
          each,
          { nodes: nodeSelectors, services: isNarrower ? announced : allowed },
          remarks,
        ),
      ),
    // MetalLB reads 0 as no priority.
    priority: integerOf(allocation.at('priority'), MAX_PRIORITY, 0) || undefined,
  });
}
