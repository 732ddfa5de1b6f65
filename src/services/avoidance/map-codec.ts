/**
 * Encodes the endpoint map, which lists each Service's endpoints and their nodes, as compressed
 * JSON. Agents normally only store and forward these bytes, and decode them when a node has died.
 * So frequent changes of pods take very little time from the agent's main thread, which must renew
 * the lease.
 */
import { deflateSync, inflateSync } from 'node:zlib';
import { type EndpointMap, MAX_MAP_BYTES } from './endpoint-map.ts';

/** Null if the map is too large. */
export function encodeMap(map: EndpointMap): Buffer | null {
  const json = Buffer.from(JSON.stringify(map));
  return json.length > MAX_MAP_BYTES ? null : deflateSync(json);
}

export function decodeMap(bytes: Uint8Array): EndpointMap {
  return JSON.parse(String(inflateSync(bytes, { maxOutputLength: MAX_MAP_BYTES })));
}
