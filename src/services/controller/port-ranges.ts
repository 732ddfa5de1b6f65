/** Names the ports that a Service has beyond the limit of an address. Pure. */
import { abridged } from '../../base/words.ts';
import type { ServicePort } from '../../cluster/state/services.ts';

const MAX_NAMED_RANGES = 10;

/** For example, `80/tcp, 31024-31029/udp`. */
export function portRanges(ports: readonly ServicePort[]): string {
  const ranges: { protocol: string; first: number; last: number }[] = [];
  const sorted = ports.toSorted((a, b) => a.protocol.localeCompare(b.protocol) || a.port - b.port);
  for (const { protocol, port } of sorted) {
    const range = ranges.at(-1);
    if (range?.protocol === protocol && range.last + 1 === port) range.last = port;
    else ranges.push({ protocol, first: port, last: port });
  }
  const names = ranges.map(
    ({ protocol, first, last }) => `${first === last ? first : `${first}-${last}`}/${protocol}`,
  );
  return abridged(names, MAX_NAMED_RANGES);
}
