/** Starts the stand-in for MetalLB, and measures how long no host answered in a switch. */
import { fileURLToPath } from 'node:url';
import type { Child } from './children.ts';
import type { Host } from './host.ts';
import type { WireReport } from './observer.ts';
import type { MetalLbConfig } from './programs/metallb-child.ts';

const program = fileURLToPath(new URL('programs/metallb-child.ts', import.meta.url));

export function startMetalLb(host: Host, config: MetalLbConfig): Child {
  return host.spawn([process.execPath, program, JSON.stringify(config)], {
    log: `metallb-${config.role}`,
  });
}

export function longestSilenceMs({ records }: WireReport): number {
  const times = records.map(({ at }) => at).sort((a, b) => a - b);
  return Math.round(times.reduce((most, at, i) => Math.max(most, at - (times[i - 1] ?? at)), 0));
}
