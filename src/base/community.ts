/** BGP communities as operators write them. */

const wellKnown: ReadonlyMap<string, string> = new Map([
  ['graceful-shutdown', '65535:0'],
  ['no-export', '65535:65281'],
  ['no-advertise', '65535:65282'],
  ['no-export-subconfed', '65535:65283'],
  ['no-peer', '65535:65284'],
]);

/** Two numbers for a standard community (RFC 1997), three for a large one (RFC 8092), or null. */
export function parseCommunity(text: string): readonly number[] | null {
  const numeric = wellKnown.get(text) ?? text;
  if (!/^\d{1,10}(?::\d{1,10}){1,2}$/.test(numeric)) return null;
  const parts = numeric.split(':').map(Number);
  const max = parts.length === 2 ? 0xffff : 0xffffffff;
  return parts.every((part) => part <= max) ? parts : null;
}
