/**
 * The ARP and NDP replies for VIPs that are answered on several interfaces. The reply for a VIP's
 * first interface is in the map `vips`. Those for its further interfaces are in the map `replies`
 * of responder.bpf.c, which this file maintains.
 */
import { mappedBytes } from '../../base/ip.ts';
import type { OtherReply } from '../../vip/responder.ts';
import { KEY_BYTES } from '../bpf/fence-program.ts';
import { createMap, deleteFromMap, type MapShape, MapType, updateMap } from '../bpf/syscall.ts';
import { u64 } from './handover.ts';
import type { SolicitedGroups } from './solicited-groups.ts';

const REPLIES: MapShape = {
  type: MapType.hash,
  name: 'holdfast_reply',
  keyBytes: KEY_BYTES + 8,
  valueBytes: 88,
  maxEntries: 4_096,
  growsOnDemand: true,
};

export class OtherReplies {
  readonly map = createMap(REPLIES);
  readonly #groups: SolicitedGroups;
  /** For each VIP, the indexes of the interfaces that have an entry in the map `replies`. */
  readonly #indexes = new Map<string, Set<number>>();

  constructor(groups: SolicitedGroups) {
    this.#groups = groups;
  }

  set(address: string, replies: readonly OtherReply[]): void {
    if (replies.length === 0 && !this.#indexes.has(address)) return;
    const indexes = this.#indexes.get(address) ?? new Set<number>();
    this.#indexes.set(address, indexes);
    const key = (index: number): Buffer => Buffer.concat([mappedBytes(address), u64(index)]);
    for (const index of indexes) {
      if (replies.some((each) => each.index === index)) continue;
      deleteFromMap(this.map, key(index));
      indexes.delete(index);
      this.#groups.leave(`${address}%${index}`);
    }
    for (const { index, reply } of replies) {
      updateMap(this.map, key(index), Buffer.concat([reply], REPLIES.valueBytes));
      indexes.add(index);
      if (address.includes(':')) this.#groups.join(address, index, `${address}%${index}`);
    }
    if (indexes.size === 0) this.#indexes.delete(address);
  }
}
