/** Finds the administrator's kubeconfig for a command that was given none. */
import { existsSync } from 'node:fs';
import { homedir } from 'node:os';
import { delimiter, join } from 'node:path';
import type { Context } from '../../cli-common/context.ts';
import { UsageError } from '../../cli-common/usage.ts';
import { distributions } from '../../cluster/distributions.ts';

export const kubeconfigDefault =
  "(default: $KUBECONFIG, the distribution's admin file, or ~/.kube/config)";

export const kubeconfigFlag = [
  '--kubeconfig <file>',
  `administrator kubeconfig, never stored ${kubeconfigDefault}`,
] as const;

const known = distributions.map(({ kubeconfig }) => kubeconfig);

/**
 * Uses `$KUBECONFIG` if it is set. Otherwise it prefers the kubeconfig of a distribution that is
 * installed on this host to ~/.kube/config, whose current context may point at any cluster.
 */
export function kubeconfigCandidates(
  { environment }: Pick<Context, 'environment'>,
  exists: (path: string) => boolean = existsSync,
): readonly string[] {
  const named = environment.kubeconfig?.split(delimiter).filter((path) => path !== '') ?? [];
  if (named.length > 0) return named;
  const found = [known, [join(homedir(), '.kube/config')]].map((paths) =>
    paths.filter((path) => exists(path)),
  );
  return found.find((paths) => paths.length > 0) ?? [];
}

/** The only one of the {@link kubeconfigCandidates}. */
export function findKubeconfig(
  { environment, terminal }: Pick<Context, 'environment' | 'terminal'>,
  exists: (path: string) => boolean = existsSync,
): string {
  const candidates = kubeconfigCandidates({ environment }, exists);
  const [found, ...others] = candidates;
  if (found === undefined) {
    const places = ['$KUBECONFIG', ...known, '~/.kube/config'].join(', ');
    throw new UsageError(`--kubeconfig is required, because none is in ${places}`);
  }
  if (others.length > 0)
    throw new UsageError(`--kubeconfig is required, to choose from ${candidates.join(' and ')}`);
  terminal.err(`using ${found}\n`);
  return found;
}
