/** The changes of the spec that `reconcile cluster` makes only with `--yes`. Pure. */
import { needsConfirmation } from '../../cluster/spec/diff.ts';
import type { FrontendSpec, Spec } from '../../cluster/spec/spec.ts';

/**
 * `holdfast apply` asks only before it removes something, because its user sees the result at once.
 * No one watches a run of a configuration tool, so this also counts the changes that leave a
 * frontend in place but take it from its clients.
 */
export function interruptions(before: Spec, after: Spec): string[] {
  const successors = new Map(after.frontends.map((each) => [each.name, each]));
  const changed = before.frontends.flatMap((frontend) => {
    const successor = successors.get(frontend.name);
    const harm = successor && harmOf(frontend, successor);
    return harm === undefined ? [] : `the frontend ${frontend.name} would ${harm}`;
  });
  return [...needsConfirmation(before, after), ...changed];
}

function harmOf(old: FrontendSpec, next: FrontendSpec): string | undefined {
  if (old.vip !== next.vip || old.port !== next.port || old.protocol !== next.protocol)
    return `no longer serve ${old.protocol} port ${old.port} of ${old.vip}`;
  const { members } = old.backends;
  if (members !== null && members.port !== next.backends.members?.port)
    return `no longer forward to port ${members.port} of the members`;
  if (old.dataPath !== next.dataPath) return `change its data path to ${next.dataPath}`;
  if (old.proxyProtocol !== next.proxyProtocol) return 'change its PROXY protocol';
  const { allowedSources: allowed } = next;
  if (allowed === undefined || old.allowedSources?.every((it) => allowed.includes(it))) return;
  return `serve only clients in ${allowed.join(', ')}`;
}
