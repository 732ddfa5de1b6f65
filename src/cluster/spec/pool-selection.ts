/** The fields that choose a pool's Services and nodes, and their protobuf form. */
import type * as pb from '../../../proto/gen/state.ts';
import { defined } from '../../base/assert.ts';
import {
  type LabelSelector,
  labelOperators,
  type SelectorDraft,
  selectorOf,
} from './label-selector.ts';

export const selectorFields = ['namespaceSelectors', 'serviceSelectors', 'nodeSelectors'] as const;
type SelectorField = (typeof selectorFields)[number];

export const MAX_PRIORITY = 0x7fff_ffff;

export const MAX_PREFERENCE_WEIGHT = 100;

export interface NodePreference<Selector = LabelSelector> {
  readonly weight: number;
  readonly preference: Selector;
}

/** The fields that choose a pool's Services and nodes. A list that would be empty is left out. */
export interface PoolSelection {
  /** Namespaces that may use the pool, in addition to those in `namespaces`. */
  readonly namespaceSelectors?: readonly LabelSelector[];
  readonly serviceSelectors?: readonly LabelSelector[];
  /** The Nodes that may hold its VIPs. */
  readonly nodeSelectors?: readonly LabelSelector[];
  /**
   * Ranks the Nodes that may hold a VIP. Each Node scores the weights of the selectors that match
   * it, and the Nodes with the highest score are preferred.
   */
  readonly preferredNodeSelectors?: readonly NodePreference[];
  /** A pool with a lower number is tried first. Pools without a priority are tried last. */
  readonly priority?: number;
}

type SelectionDraft = Partial<Record<SelectorField, readonly SelectorDraft[] | undefined>> & {
  readonly preferredNodeSelectors?: readonly NodePreference<SelectorDraft>[] | undefined;
  readonly priority?: number | undefined;
};

/** The selection fields of `draft`, without those that are unset or empty. */
export function selectionOf(draft: SelectionDraft): PoolSelection {
  const lists = selectorFields.map((key) => [key, (draft[key] ?? []).map(selectorOf)] as const);
  const preferredNodeSelectors = (draft.preferredNodeSelectors ?? []).map(
    ({ weight, preference }) => ({ weight, preference: selectorOf(preference) }),
  );
  return {
    ...Object.fromEntries(lists.filter(([, list]) => list.length > 0)),
    ...(preferredNodeSelectors.length > 0 && { preferredNodeSelectors }),
    ...(draft.priority !== undefined && { priority: draft.priority }),
  };
}

/** A pool without the selection fields that are not in use. */
export function completeSelection<T extends SelectionDraft>(draft: T) {
  const {
    namespaceSelectors,
    serviceSelectors,
    nodeSelectors,
    preferredNodeSelectors,
    priority,
    ...rest
  } = draft;
  return { ...rest, ...selectionOf(draft) };
}

export function usesSelection(pool: PoolSelection): boolean {
  return (
    (pool.priority ?? pool.preferredNodeSelectors) !== undefined ||
    selectorFields.some((key) => pool[key] !== undefined)
  );
}

export function selectionToProto(pool: PoolSelection): pb.PoolSelection | undefined {
  if (!usesSelection(pool)) return undefined;
  const list = (key: SelectorField): pb.LabelSelector[] => (pool[key] ?? []).map(selectorToProto);
  return {
    namespaceSelectors: list('namespaceSelectors'),
    serviceSelectors: list('serviceSelectors'),
    nodeSelectors: list('nodeSelectors'),
    preferredNodeSelectors: (pool.preferredNodeSelectors ?? []).map(({ weight, preference }) => ({
      weight,
      preference: selectorToProto(preference),
    })),
    priority: pool.priority,
  };
}

export function selectionFromProto(wire: pb.PoolSelection | undefined): PoolSelection {
  if (wire === undefined) return {};
  const lists = selectorFields.map((key) => [key, wire[key].map(selectorFromProto)] as const);
  const preferredNodeSelectors = wire.preferredNodeSelectors.map(({ weight, preference }) => ({
    weight,
    preference: preference ? selectorFromProto(preference) : {},
  }));
  return selectionOf({
    ...Object.fromEntries(lists),
    preferredNodeSelectors,
    priority: wire.priority,
  });
}

export function selectorToProto({
  matchLabels = {},
  matchExpressions = [],
}: LabelSelector): pb.LabelSelector {
  return {
    matchLabels: Object.entries(matchLabels).map(([key, value]) => ({ key, value })),
    matchExpressions: matchExpressions.map((it) => ({ ...it, values: [...(it.values ?? [])] })),
  };
}

export function selectorFromProto({
  matchLabels,
  matchExpressions,
}: pb.LabelSelector): LabelSelector {
  return selectorOf({
    matchLabels: Object.fromEntries(matchLabels.map(({ key, value }) => [key, value])),
    matchExpressions: matchExpressions.map((it) => ({
      ...it,
      operator: defined(
        labelOperators.find((known) => known === it.operator),
        'a known label operator',
      ),
    })),
  });
}
