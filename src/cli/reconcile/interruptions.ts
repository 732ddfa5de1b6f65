/** The changes of the spec that `reconcile cluster` makes only with `--yes`. Pure. */
import { sameData } from '../../base/same-data.ts';
import { needsConfirmation } from '../../cluster/spec/diff.ts';
import type { BgpPeerSpec } from '../../cluster/spec/routing.ts';
import type { FrontendSpec, Spec } from '../../cluster/spec/spec.ts';

/**
 * `holdfast apply` asks only before it removes something, because its user sees the result at once.
 * No one watches a run of a configuration tool, so this also counts the changes that leave a
 * frontend or an address in place but take it from its clients.
 */
export function interruptions(before: Spec, after: Spec): string[] {
  const successors = new Map(after.frontends.map((each) => [each.name, each]));
  const changed = before.frontends.flatMap((frontend) => {
    const successor = successors.get(frontend.name);
    const harm = successor && harmOf(frontend, successor);
    return harm === undefined ? [] : `the frontend ${frontend.name} would ${harm}`;
  });
  return [
    ...needsConfirmation(before, after),
    ...changed,
    ...movedAddresses(before, after),
    ...restartedSessions(before, after),
  ];
}

function movedAddresses(before: Spec, after: Spec): string[] {
  const vips = before.vips
    .filter((old) =>
      after.vips.some((it) => it.address === old.address && it.interface !== old.interface),
    )
    .map(({ address }) => `the VIP ${address} could move to another interface`);
  const pools = (before.pools ?? []).flatMap((old) => {
    const next = after.pools?.find(({ name }) => name === old.name) ?? old;
    if (next.announce !== old.announce)
      return `the pool ${old.name} would depend on announce: ${next.announce ?? 'arp'}`;
    const stays = next.interface === old.interface && sameData(next.interfaces, old.interfaces);
    return stays ? [] : `the pool ${old.name} could move to another interface`;
  });
  return [...vips, ...pools];
}

/** A changed setting restarts the session on all hosts at once, which withdraws its routes. */
function restartedSessions(before: Spec, after: Spec): string[] {
  const settingsOf = ({ name, hosts, nodeSelectors, ...settings }: BgpPeerSpec): object => settings;
  return (before.bgp?.peers ?? []).flatMap((old) => {
    const nexts = after.bgp?.peers.filter(({ address }) => address === old.address) ?? [];
    const isKept = nexts.some((next) => sameData(settingsOf(next), settingsOf(old)));
    return isKept || nexts.length === 0
      ? []
      : `the sessions with the BGP peer ${old.address} would restart`;
  });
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
