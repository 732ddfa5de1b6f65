/**
 * The entry points of the agent's child processes and threads. Each key is the entry point's name
 * in the bundle, and each value is its source file below `src/`.
 */
import { fileURLToPath } from 'node:url';

export const entries = {
  worker: 'lb/process/main.ts',
  proxy: 'lb/process/proxy-thread.ts',
  nftables: 'lb/helper/helper-main.ts',
  controller: 'services/controller/main.ts',
  bgp: 'routing/bgp/main.ts',
  issuer: 'pki/issuer-main.ts',
  routes: 'routing/kernel/main.ts',
  lan: 'lan/main.ts',
  standby: 'lease-thread/main.ts',
  hooks: 'hooks/main.ts',
} as const;

export type EntryName = keyof typeof entries;

export function entryPath(name: EntryName): string {
  const path = import.meta.url.endsWith('.ts') ? `../${entries[name]}` : `./${name}.js`;
  return fileURLToPath(new URL(path, import.meta.url));
}
