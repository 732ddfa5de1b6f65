/**
 * The endpoint map as compressed JSON. Agents only store and forward these bytes, and decode them
 * when a node has died, so the churn of pods costs the thread that renews the lease very little.
 */
import { deflateSync, inflateSync } from 'node:zlib';
import type { EndpointMap } from './endpoint-map.ts';

/** About 50,000 endpoints. Parsing more would stall the agent. */
const MAX_JSON_BYTES = 4 * 1024 * 1024;

/** Null if the map is too large. */
export function encodeMap(map: EndpointMap): Buffer | null {
  const json = Buffer.from(JSON.stringify(map));
  return json.length > MAX_JSON_BYTES ? null : deflateSync(json);
}

export function decodeMap(bytes: Uint8Array): EndpointMap {
  return JSON.parse(String(inflateSync(bytes, { maxOutputLength: MAX_JSON_BYTES })));
}
