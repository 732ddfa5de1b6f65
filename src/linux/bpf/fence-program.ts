/** The agent's view of fence.bpf.c: the layout of its maps, and its instructions. */
import { fenceEgressProgram, fenceIngressProgram } from './gen/fence.ts';
import { relocate } from './loader.ts';

export type Direction = 'ingress' | 'egress';

export interface FenceMaps {
  /** Hash: 16-byte address (IPv4 as ::ffff:a.b.c.d) → {@link Vip}. */
  readonly vips: number;
  /** Hash: {@link macKey} of a member → u32. */
  readonly members: number;
  /** Array of u64, indexed by {@link Cell}. */
  readonly cells: number;
}

/** Whether members relay the connections of a VIP. */
export const Vip = { held: 1, relayed: 2 } as const;

/** `enum cell` in deadline.h. */
export const Cell = {
  deadline: 0,
  drops: 1,
  grantDeadline: 2,
  holdDeadline: 3,
  soleDeadline: 4,
  agentDeadline: 5,
} as const;
export const CELL_COUNT = 6;
export const KEY_BYTES = 16;
export const MEMBER_KEY_BYTES = 8;

/** A MAC address as a map key. */
export function macKey(mac: string): Uint8Array {
  const bytes = Buffer.alloc(MEMBER_KEY_BYTES);
  bytes.write(mac.replaceAll(':', ''), 'hex');
  return bytes;
}

/** The instructions for one direction, linked to the maps. */
export function fenceProgram(direction: Direction, maps: FenceMaps): Buffer {
  return direction === 'ingress'
    ? relocate(fenceIngressProgram, maps)
    : relocate(fenceEgressProgram, maps);
}
