/** The agent's view of steering.bpf.c: the layout of its maps, and its instructions. */
import { steeringProgram as compiled } from './gen/steering.ts';
import { relocate } from './loader.ts';

export interface SteeringMaps {
  /** Hash: 16-byte address (IPv4 as ::ffff:a.b.c.d) and port (u32) → proxy port (u32). */
  readonly endpoints: number;
  /** Socket hash: proxy port (u32) and slot (u32) → listening socket. */
  readonly listeners: number;
}

export const ENDPOINT_KEY_BYTES = 20;
export const LISTENER_KEY_BYTES = 8;
/** One socket per worker process. */
export const LISTENERS_PER_PORT = 8;

/** The instructions, linked to the maps. */
export function steeringProgram(maps: SteeringMaps): Buffer {
  return relocate(compiled, maps);
}
