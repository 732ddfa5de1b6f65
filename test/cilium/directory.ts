/** The directory with Cilium's programs, which the caller provides in the variable CILIUM. */
import { existsSync, readFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { parse } from 'yaml';

/** What Cilium's pods expect on their PATH. */
export const programs = [
  'cilium-agent',
  'cilium-dbg',
  'cilium-health-responder',
  'cilium-mount',
  'cilium-operator-generic',
  'cilium-sysctlfix',
  'clang',
  'ipset',
] as const;

/** What they expect in their root directory. */
export const scripts = ['cni-uninstall.sh', 'init-container.sh', 'install-plugin.sh'] as const;

const entries = [...programs, ...scripts, 'cilium-cni', 'bpf', 'chart', 'lib'];

export interface CiliumDirectory {
  readonly path: string;
  /** As its chart states it, such as `1.19.2`. */
  readonly version: string;
}

/** Throws unless the directory is complete, so that no test is skipped. */
export function ciliumDirectory(given = process.env.CILIUM ?? ''): CiliumDirectory {
  const missing = entries.filter((name) => given === '' || !existsSync(join(given, name)));
  if (missing.length > 0) {
    const problem = given === '' ? 'CILIUM=DIR must name a directory with' : `${given} lacks`;
    throw new Error(`${problem} ${missing.join(', ')}; see docs/contributing/testing.md#cilium`);
  }
  const path = resolve(given);
  const { appVersion } = parse(readFileSync(join(path, 'chart/Chart.yaml'), 'utf8'));
  return { path, version: String(appVersion) };
}
