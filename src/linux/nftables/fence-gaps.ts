/** Tells the operator where the nftables fence does not guard the VIPs, and what to do. Pure. */
import { type Gap, gapOf } from '../fence/guard-gap.ts';

export interface FenceCondition {
  /** Set if the last change to the tables has failed. */
  readonly failure: { readonly error: unknown } | null;
  /** The tables should be installed by now, but are missing or damaged. */
  readonly isMissing: boolean;
  /** There is no other fence, and no table that survives `nft flush ruleset`. */
  readonly isFlushable: boolean;
}

export function nftFenceGaps({ failure, isMissing, isFlushable }: FenceCondition): readonly Gap[] {
  if (failure !== null) {
    const follows = 'the nftables fence could not be changed';
    const remedy = 'it is retried automatically; if this persists, check `nft list ruleset`';
    return [gapOf('fence-nft', follows, failure.error, remedy)];
  }
  const gaps: Gap[] = [];
  if (isMissing) {
    const why = 'another process removed its table or rules';
    const remedy =
      'it is restored automatically; if this persists, check what runs `nft flush ruleset`';
    gaps.push(gapOf('fence-nft', 'the nftables fence is not installed', why, remedy));
  }
  if (isFlushable) {
    const follows = '`nft flush ruleset` would leave the VIPs without a fence';
    const why = 'process-owned nftables tables are unavailable';
    gaps.push(gapOf('fence-nft', follows, why, 'use Linux 5.12 and nftables 0.9.9 or newer'));
  }
  return gaps;
}
