/**
 * The changes that `holdfast reconcile` makes only with `--yes`. Pure.
 *
 * `holdfast apply` asks only before it removes something, because its user sees the result at once.
 * No one watches a run of a configuration tool. So every change counts as a risk to clients, unless
 * it is listed here as harmless. A new entry of a list has no clients yet, and is harmless too.
 */
import { ipFamily, isLoopback } from '../../base/ip.ts';
import { sameData } from '../../base/same-data.ts';
import { allowsAllOf, itemName, needsConfirmation } from '../../cluster/spec/diff.ts';
import { sessionRestartWarnings } from '../../cluster/spec/graceful-restart.ts';
import { type BgpPeerSpec, isSameSession, peerScope } from '../../cluster/spec/routing.ts';
import type { FrontendSpec, PoolSpec, Spec, VipSpec } from '../../cluster/spec/spec.ts';
import type { AgentConfig } from '../../config/agent-config.ts';
import type { HookConfig } from '../../config/hooks-config.ts';

export function interruptions(old: Spec, next: Spec): string[] {
  const peers = entryRisks(old.bgp?.peers, next.bgp?.peers, peerRisks, isSameSession);
  // The `services` of a new VIP do have clients, and give up their addresses from the pools.
  const added = next.vips.filter(({ address }) => old.vips.every((it) => it.address !== address));
  const formerVips = [...old.vips, ...added.map(({ services: _services, ...vip }) => vip)];
  const paths = risks(old, next, ['memberRepair'], {
    vips: entryRisks<VipSpec>(formerVips, next.vips, (from, to) =>
      risks(from, to, ['dnsName'], { onConflict: to.onConflict === 'defend' }),
    ),
    pools: entryRisks(old.pools, next.pools, poolRisks),
    frontends: entryRisks(old.frontends, next.frontends, frontendRisks),
    bgp: peers.map((path) => `.peers${path}`),
  });
  return [...needsConfirmation(old, next), ...sessionRestartWarnings(old, next), ...reason(paths)];
}

function poolRisks(old: PoolSpec, next: PoolSpec): string[] {
  // `needsConfirmation` objects if one of these ranges or selectors becomes narrower.
  const ranges = ['addresses', 'namespaces'] as const;
  const selectors = ['namespaceSelectors', 'serviceSelectors', 'nodeSelectors'] as const;
  return risks(old, next, [...ranges, ...selectors, 'autoAssign', 'priority', 'rebalance'], {
    probe: next.probe === false,
    upnp: next.upnp === true,
    arp: next.arp === true,
    onQuorumLoss: next.onQuorumLoss === 'keep',
    peers: allowsAllOf(next.peers, old.peers),
  });
}

/** Any other setting restarts the session on all hosts at once, which withdraws its routes. */
function peerRisks(old: BgpPeerSpec, next: BgpPeerSpec): string[] {
  const keepsHosts = allowsAllOf(peerScope(next), peerScope(old));
  return risks(old, next, ['name'], { hosts: keepsHosts, nodeSelectors: keepsHosts });
}

function frontendRisks(old: FrontendSpec, next: FrontendSpec): string[] {
  return risks(old, next, ['prefer'], {
    // The other schedulers need another data path, or keep a client with its backend.
    scheduler: [old, next].every((it) => ['round-robin', 'weighted'].includes(it.scheduler)),
    allowedSources: allowsAllOf(next.allowedSources, old.allowedSources),
    backends: backendRisks(old.backends, next),
    healthCheck: risks(old.healthCheck, next.healthCheck, ['intervalMs', 'rise', 'fall'], {
      timeoutMs: next.healthCheck.timeoutMs > old.healthCheck.timeoutMs,
    }),
    http: !!old.http && !!next.http && risks(old.http, next.http, ['terminateKubernetesApi']),
  });
}

function backendRisks(old: FrontendSpec['backends'], frontend: FrontendSpec): string[] {
  const { backends: next, healthCheck, dataPath, vip } = frontend;
  if (old.members === null && old.static.length === 0) return [];
  // Without a health check, a wrong new backend would get its share of the clients.
  const isChecked = healthCheck.type !== 'none';
  // The first backend that is no member takes `relay` away from the frontend.
  const mayRelay = old.static.length === 0 && ['auto', 'relay'].includes(dataPath);
  // A kernel data path serves no client at all if one backend is out of its reach.
  const isOutOfReach = (host: string): boolean =>
    isLoopback(host) || ![null, ipFamily(vip)].includes(ipFamily(host));
  const mayStop =
    ['nftables', 'ipvs'].includes(dataPath) && next.static.some((it) => isOutOfReach(it.address));
  const mayGrow = next.static.length <= old.static.length || (isChecked && !mayRelay && !mayStop);
  const active = new Set(next.static.filter((it) => !it.draining).map(itemName));
  const keepsOne = old.static.some((it) => !it.draining && active.has(itemName(it)));
  const changed = entryRisks(old.static, next.static, (from, to) =>
    risks(from, to, ['weight'], { draining: keepsOne || !to.draining }),
  );
  return risks(old, next, ['allBackups'], {
    members: old.members === null && isChecked,
    drainedMembers: next.drainedMembers.every((it) => old.drainedMembers.includes(it)),
    static: mayGrow && changed,
  });
}

export function agentInterruptions(old: AgentConfig, next: AgentConfig): string[] {
  const paths = risks(old, next, ['http', 'log', 'preemptDelaySeconds'], {
    filterServicePorts: old.filterServicePorts !== false || next.filterServicePorts === false,
    // A switch may disable a port that exceeds its limit.
    arpRateLimit: (next.arpRateLimit ?? Infinity) < (old.arpRateLimit ?? Infinity),
    hooks: risks(old.hooks ?? {}, next.hooks ?? {}, [], {
      acquire: hookRisks(old.hooks?.acquire, next.hooks?.acquire),
      release: hookRisks(old.hooks?.release, next.hooks?.release),
    }),
  });
  return reason(paths);
}

/** A hook may be what moves the VIP at a provider, and the agent's restart moves the VIP. */
function hookRisks(old?: HookConfig, next?: HookConfig): boolean | string[] {
  if (old === undefined || next === undefined) return old === undefined;
  const isLonger = next.timeoutSeconds > old.timeoutSeconds;
  return risks(old, next, ['retries'], { timeoutSeconds: isLonger });
}

/**
 * The paths of the changes that are not harmless, such as `.backends.members`.
 *
 * @param verdicts whether the change of a further field is harmless, or its parts that are not
 */
function risks<T extends object>(
  old: T,
  next: T,
  harmless: readonly (keyof T)[],
  verdicts: Partial<Record<keyof T, boolean | string[]>> = {},
): string[] {
  return (Object.keys({ ...old, ...next }) as (keyof T & string)[]).flatMap((field) => {
    const verdict =
      sameData(old[field], next[field]) || harmless.includes(field) || verdicts[field];
    // The document has other names for the durations and for the trust store.
    const path = `.${field.replace(/Ms$/, '').replace('systemTrust', 'trust')}`;
    return verdict === true ? [] : (verdict || ['']).map((part) => path + part);
  });
}

function entryRisks<T>(
  olds: readonly T[] = [],
  nexts: readonly T[] = [],
  risksOf: (old: T, next: T) => string[],
  isSame = (old: T, next: T): boolean => itemName(old) === itemName(next),
): string[] {
  return olds.flatMap((old) => {
    const next = nexts.find((it) => isSame(old, it));
    return (next ? risksOf(old, next) : ['']).map((part) => `[${itemName(old)}]${part}`);
  });
}

function reason(paths: readonly string[]): string[] {
  const listed = paths.map((path) => path.slice(1)).join(', ');
  return listed === '' ? [] : [`clients could be interrupted by changing ${listed}`];
}
