/**
 * The state format that each command needs. A member silently drops a field that it does not know,
 * so the leader proposes a command only once every member understands all of its fields.
 */
import { isHostName } from '../../base/host-name.ts';
import { autoInterface } from '../../base/interface-selector.ts';
import { usesCredentials } from '../spec/credentials.ts';
import { usesCheckHost, usesFormat7Options } from '../spec/frontend-options.ts';
import { usesSelection } from '../spec/pool-selection.ts';
import { poolFormat } from '../spec/pools.ts';
import { peerNeedsFormat10, usesFormat8Peers, usesRouting } from '../spec/routing.ts';
import type { PoolSpec, Spec } from '../spec/spec.ts';
import type { Command } from './command.ts';
import { hasNodeFindings } from './controller-findings.ts';
import { type Allocation, hasFormat8Field, hasPlacementField } from './services.ts';
import { tokenRole } from './tokens.ts';

interface Rule {
  readonly format: number;
  readonly applies: (command: Command) => boolean;
}

type CommandOf<T extends Command['type']> = Extract<Command, { readonly type: T }>;

/**
 * A rule that commands of this type need the state format `format`. If `uses` is given, the rule
 * applies only to the commands for which it returns a truthy value.
 */
function rule<T extends Command['type']>(
  format: number,
  type: T,
  uses: (command: CommandOf<T>) => unknown = () => true,
): Rule {
  const hasType = (command: Command): command is CommandOf<T> => command.type === type;
  return { format, applies: (command) => hasType(command) && Boolean(uses(command)) };
}

function specRule(format: number, uses: (spec: Spec) => unknown): Rule {
  return rule(format, 'set-spec', ({ spec }) => uses(spec));
}

/**
 * The rules for pool fields that need `format`. A pool can arrive in the spec or as an AddressPool
 * resource, so both commands get a rule.
 */
function poolRules(format: number): readonly Rule[] {
  const uses = (pool: PoolSpec): boolean => poolFormat(pool) === format;
  return [
    specRule(format, ({ pools }) => pools?.some(uses)),
    rule(format, 'set-resources', ({ pools }) => pools.some(uses)),
  ];
}

/**
 * The rules of the next state format, which is not released yet. Add the rules for new fields here.
 */
export const unreleased: readonly Rule[] = [
  rule(13, 'set-allocations', ({ put }) =>
    put.some(
      (it) => (it.arrivalOrder ?? it.retainedFor ?? it.admissionHash ?? it.isLeased) !== undefined,
    ),
  ),
  rule(13, 'set-allocations', ({ former }) => former?.put.some((it) => it.reservedUntilWallMs)),
];

/** Members of released versions apply these rules too, so they never change. */
const released: readonly Rule[] = [
  specRule(12, ({ bgp }) => bgp?.peers.some((peer) => peer.gracefulRestart)),
  rule(12, 'set-resources', ({ peers }) => peers.some((peer) => peer.gracefulRestart)),
  rule(12, 'place-vips', ({ forwarding }) => forwarding?.unrouted),

  ...poolRules(11),
  rule(11, 'update-member', ({ poolMacs }) => poolMacs),
  rule(11, 'add-member', ({ hostId }) => hostId),
  rule(11, 'set-kubernetes', ({ connection }) => connection?.ignoresDeadNodes),
  rule(11, 'set-allocations', ({ findings }) =>
    findings?.deadEndpoints?.some((it) => it.avoidance),
  ),
  rule(11, 'set-allocations', ({ put }) => put.some(allocationNeedsFormat11)),
  rule(11, 'set-allocations', ({ findings }) => findings?.ipvsSeenBy !== undefined),
  rule(11, 'place-vips', ({ forwarding }) => forwarding?.egressFaults ?? forwarding?.unattendedIds),

  ...poolRules(10),
  specRule(10, ({ bgp }) => bgp?.peers.some(peerNeedsFormat10)),
  specRule(10, ({ vips }) => vips.some((vip) => vip.interface === autoInterface || vip.services)),
  rule(10, 'set-resources', ({ peers }) => peers.some(peerNeedsFormat10)),
  rule(10, 'set-allocations', ({ findings }) => hasNodeFindings(findings) || findings?.vipServices),
  rule(10, 'set-allocations', ({ put }) => put.some(allocationNeedsFormat10)),
  rule(10, 'place-vips', ({ forwarding }) => forwarding?.impaired.some((it) => it.isRecent)),
  rule(10, 'set-kubernetes', ({ connection }) => connection?.peerHosts?.length),
  rule(10, 'set-lan', ({ leases }) => leases.some(({ hostname }) => hostname !== undefined)),
  rule(10, 'set-paths'),
  rule(10, 'add-member', ({ isSameHost }) => isSameHost),

  ...poolRules(9),
  specRule(9, ({ frontends }) => frontends.some(usesCheckHost)),
  rule(9, 'set-resources', ({ pools }) => pools.some(({ deleted }) => deleted)),
  rule(9, 'set-allocations', hasPlacementField),
  rule(9, 'set-allocations', ({ put }) => put.some(({ spread }) => spread)),
  rule(9, 'set-allocations', ({ former, findings }) => former ?? findings),
  rule(9, 'place-vips', hasPlacementField),
  rule(9, 'place-vips', ({ probes }) => probes !== undefined),

  specRule(8, ({ memberRepair }) => memberRepair !== undefined),
  specRule(8, usesFormat8Peers),
  specRule(8, ({ bgp }) => bgp?.peers.some(({ name }) => name)),
  specRule(8, ({ pools }) => pools?.some((pool) => pool.onQuorumLoss || selectsTargets(pool))),
  rule(8, 'set-resources'),
  rule(8, 'demote-members'),
  rule(8, 'set-kubernetes', ({ connection }) => connection?.marksDeadPods),
  rule(8, 'set-kubernetes', ({ connection }) => connection?.memberNodes?.length),
  rule(8, 'set-kubernetes', ({ connection }) => connection?.drainHoldImage !== undefined),
  rule(8, 'set-allocations', hasFormat8Field),
  rule(8, 'place-vips', hasFormat8Field),

  specRule(7, usesCredentials),
  specRule(7, usesRouting),
  specRule(7, ({ frontends }) => frontends.some(usesFormat7Options)),
  specRule(7, ({ pools }) => pools !== undefined),
  specRule(7, ({ vips }) => vips.some(({ dhcp, dnsName }) => dhcp || dnsName)),
  // Older versions cannot hold more than 32 VIPs, because their kernel tables and filters have a
  // fixed size.
  specRule(7, ({ vips }) => vips.length > 32),
  { format: 7, applies: addsDnsName },
  rule(7, 'set-allocations'),
  rule(7, 'place-vips'),
  rule(7, 'set-kubernetes'),
  rule(7, 'set-lan'),
  rule(7, 'rotate-ca'),
  rule(7, 'confirm-ca'),
  rule(7, 'add-token', ({ token }) => tokenRole(token.id) !== null),
  rule(7, 'add-member', ({ joinsAs }) => joinsAs === 'speaker'),
  rule(7, 'add-member', ({ tokenId }) => tokenRole(tokenId) !== null),

  specRule(6, needsFormat6),
  specRule(5, needsFormat5),
  specRule(4, needsFormat4),
  specRule(3, needsFormat3),
  rule(2, 'set-member'),
  rule(2, 'add-member', ({ replaces }) => replaces !== undefined),
];

const rules: readonly Rule[] = [...unreleased, ...released];

/** The lowest format version that understands `command`. */
export function commandFormat(command: Command): number {
  let highest = 1;
  for (const { format, applies } of rules) {
    if (format > highest && applies(command)) highest = format;
  }
  return highest;
}

function allocationNeedsFormat10(allocation: Allocation): boolean {
  return (allocation.selectorHash ?? allocation.egress ?? allocation.interface) !== undefined;
}

function allocationNeedsFormat11({ egress }: Allocation): boolean {
  return (egress?.singlePods ?? egress?.members ?? egress?.follows) !== undefined;
}

function selectsTargets(pool: PoolSpec): boolean {
  return usesSelection(pool) || (pool.arp ?? pool.peers) !== undefined;
}

/** The data paths of older versions crash on a backend whose address is a DNS name. */
function addsDnsName(command: Command): boolean {
  if (command.type === 'set-spec') {
    const backends = command.spec.frontends.flatMap((frontend) => frontend.backends.static);
    return backends.some(({ address }) => isHostName(address));
  }
  const isBackend = command.type === 'add-member' && command.joinsAs === 'voter';
  if (!isBackend && command.type !== 'set-member') return false;
  return isHostName(command.address?.replace(/:\d+$/, '') ?? '');
}

/** Whether the spec uses the data path `relay`, which older versions lack. */
function needsFormat6({ frontends }: Spec): boolean {
  return frontends.some(({ dataPath }) => dataPath === 'relay');
}

/** Older versions would ignore `prefer: local` and a backend's `mode`. */
function needsFormat5({ frontends }: Spec): boolean {
  return frontends.some(
    ({ prefer, backends }) =>
      prefer === 'local' || backends.static.some(({ mode }) => mode !== 'masquerade'),
  );
}

/** Older versions would not terminate TLS, and would not verify certificates. */
function needsFormat4({ frontends }: Spec): boolean {
  return frontends.some(
    ({ http, healthCheck: { systemTrust, serverName } }) =>
      http !== null || systemTrust || serverName !== null,
  );
}

/** Older versions read a selector as an interface name, and know only `onConflict: defend`. */
function needsFormat3({ vips }: Spec): boolean {
  return vips.some((vip) => vip.onConflict !== 'defend' || (vip.interface ?? '').includes(':'));
}
