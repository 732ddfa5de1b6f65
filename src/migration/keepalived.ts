/** Reads the VRRP instances and virtual servers of a keepalived.conf. */
import { canonicalIp, ipFamily } from '../base/ip.ts';
import type { OldFrontend } from './balancer.ts';
import { reviewFile } from './keepalived-directives.ts';
import { virtualServerOf } from './keepalived-lvs.ts';
import {
  all,
  find,
  type Include,
  readStatements,
  type Statement,
  valueIn,
} from './keepalived-syntax.ts';
import { type TrackedCheck, trackedChecksIn } from './keepalived-tracking.ts';
import { blocker, note, type Place, type Remark, refused, wholeNumber } from './source.ts';

export interface OldAddress {
  readonly address: string;
  /** As in keepalived, this is 32 or 128 if the file gives no length. */
  readonly prefixLength: number;
  readonly interface: string | null;
}

export interface VrrpInstance extends Place {
  readonly name: string;
  readonly interface: string;
  readonly version: 2 | 3;
  readonly routerId: number;
  readonly priority: number;
  readonly advertMs: number;
  /** The secret for simple authentication. */
  readonly password: string | null;
  /**
   * True if Holdfast cannot send advertisements that this instance accepts, as with AH
   * authentication.
   */
  readonly isSealed: boolean;
  readonly source: string | null;
  /** The unicast peers. Empty if the instance advertises by multicast. */
  readonly peers: readonly string[];
  /** The multicast group. Absent if it is the standard one. */
  readonly group?: string;
  /** The addresses that the instance lists in its VRRP advertisements. */
  readonly addresses: readonly OldAddress[];
  readonly excluded: readonly OldAddress[];
  /** Tracked scripts and processes. */
  readonly scripts: readonly string[];
}

export interface Keepalived {
  readonly file?: string;
  /** The frontend for each virtual server, or null for one that cannot be translated. */
  readonly virtualServers?: readonly (OldFrontend | null)[];
  readonly instances: readonly VrrpInstance[];
  readonly checks?: readonly TrackedCheck[];
  readonly remarks: readonly Remark[];
}

const MAX_INSTANCES = 255;
/**
 * The most addresses in one VRRP advertisement, by IP version. For IPv4 the limit is the one-byte
 * count field. For IPv6 it is the packet's size, which must fit an MTU of 1,500.
 */
const maxAdvertised = { 4: 255, 6: 90 } as const;

export function parseKeepalived(text: string, file: string, include: Include): Keepalived {
  const { statements, remarks } = readStatements(text, file, include);
  const root = { block: statements };
  const globals = { block: all(root, 'global_defs').flatMap(({ block }) => block) };
  const found = all(root, 'vrrp_instance');
  if (found.length > MAX_INSTANCES) {
    throw refused(found[MAX_INSTANCES] as Place, `it has more than ${MAX_INSTANCES} instances`);
  }
  const more = [...reviewFile(statements)];
  const instances = found.map((each) => instanceOf(each, globals, more));
  for (const each of instances.slice(1)) {
    more.push(note(each, `vrrp_instance ${each.name}`, 'one host holds the VIPs of all instances'));
  }
  const services = all(root, 'virtual_server').map(virtualServerOf);
  return {
    file,
    instances,
    checks: trackedChecksIn(statements),
    virtualServers: services.map(({ frontend }) => frontend),
    remarks: [...remarks, ...more, ...services.flatMap((each) => each.remarks)],
  };
}

type Globals = Pick<Statement, 'block'>;

function instanceOf(statement: Statement, globals: Globals, remarks: Remark[]): VrrpInstance {
  const { file, line, words } = statement;
  const name = words[1];
  if (name === undefined) throw refused(statement, 'a vrrp_instance has no name');
  const link = valueIn(statement, 'interface');
  if (link === undefined) throw refused(statement, `vrrp_instance ${name} names no interface`);
  const number = (key: string, least: number, most: number, otherwise: number | null): number => {
    const at = find(statement, key);
    const value = at === undefined ? otherwise : wholeNumber(at.words[1], least, most);
    if (value !== null) return value;
    const where = at ?? statement;
    throw refused(where, `${key} of ${name} must be a number from ${least} to ${most}`);
  };
  const addresses = addressesIn(statement, 'virtual_ipaddress');
  const isIpv6 = addresses.some(({ address }) => ipFamily(address) === 6);
  const wanted = valueIn(statement, 'version') ?? valueIn(globals, 'vrrp_version');
  const version = isIpv6 || wanted === '3' ? 3 : 2;
  const group =
    find(statement, 'mcast_dst_ip') ?? find(globals, `vrrp_mcast_group${isIpv6 ? 6 : 4}`);
  const source = find(statement, 'unicast_src_ip', 'mcast_src_ip');
  const entries = (...keys: readonly string[]): readonly Statement[] =>
    all(statement, ...keys).flatMap(({ block }) => block);
  const priority = number('priority', 1, 255, 100);
  if (priority === 255) {
    const why = 'the address owner never yields: run the migration on this host first';
    remarks.push(note(find(statement, 'priority') ?? statement, 'priority 255', why));
  }
  return {
    file,
    line,
    name,
    interface: link,
    addresses,
    version,
    routerId: number('virtual_router_id', 1, 255, null),
    priority,
    advertMs: advertMsOf(statement, name),
    ...authenticationOf(statement, globals, version, remarks),
    source: source === undefined ? null : addressOf(source, 1),
    peers: entries('unicast_peer').map((peer) => addressOf(peer)),
    ...(group !== undefined && { group: addressOf(group, 1) }),
    excluded: addressesIn(statement, 'virtual_ipaddress_excluded'),
    scripts: entries('track_script', 'track_process').map(({ words: [first = ''] }) => first),
  };
}

/** Returns the statement, or undefined if its value turns the setting off, as `off` does. */
function enabled(statement: Statement | undefined): Statement | undefined {
  return /^(?:off|false|no|never)$/.test(statement?.words[1] ?? '') ? undefined : statement;
}

function authenticationOf(
  instance: Statement,
  globals: Globals,
  version: 2 | 3,
  remarks: Remark[],
): Pick<VrrpInstance, 'password' | 'isSealed'> {
  const strict = enabled(find(instance, 'strict_mode') ?? find(globals, 'vrrp_strict'));
  if (strict !== undefined && (version === 2 || find(instance, 'accept') === undefined)) {
    const why = 'keepalived may drop packets that are addressed to the VIP; Holdfast accepts them';
    remarks.push(blocker(strict, strict.words[0] ?? '', why));
  }
  // In strict mode and with VRRP version 3, keepalived ignores the `authentication` block, and
  // drops advertisements that carry a password.
  const auth = strict || version === 3 ? undefined : find(instance, 'authentication');
  const password = auth && valueIn(auth, 'auth_pass');
  const type = auth && password ? find(auth, 'auth_type') : undefined;
  const checksum =
    enabled(find(instance, 'old_unicast_checksum')) ??
    enabled(find(instance, 'v3_checksum_as_v2') ?? find(globals, 'v3_checksum_as_v2'));
  const addresses = addressesIn(instance, 'virtual_ipaddress');
  const fits = addresses.length <= maxAdvertised[ipFamily(addresses[0]?.address ?? '') ?? 4];
  const unsupported = [
    fits ? undefined : find(instance, 'virtual_ipaddress'),
    type?.words[1] === 'AH' ? type : undefined,
    find(instance, 'auth_hmac'),
    version === 3 ? checksum : undefined,
  ].filter((each) => each !== undefined);
  for (const each of unsupported) {
    const why = 'Holdfast cannot join this election: first stop keepalived on the backup hosts';
    remarks.push(blocker(each, each.words[0] ?? '', why));
  }
  return {
    password: type?.words[1] === 'PASS' ? (password ?? null) : null,
    isSealed: unsupported.length > 0,
  };
}

function advertMsOf(statement: Statement, name: string): number {
  const at = find(statement, 'advert_int');
  if (at === undefined) return 1_000;
  const seconds = /^\d{1,3}(\.\d{1,6})?$/.test(at.words[1] ?? '') ? Number(at.words[1]) : 0;
  if (seconds >= 0.01 && seconds <= 255) return Math.round(seconds * 1_000);
  throw refused(at, `advert_int of ${name} must be seconds from 0.01 to 255`);
}

function addressesIn(statement: Statement, key: string): readonly OldAddress[] {
  const blocks = statement.block.filter(({ words }) => words[0] === key);
  return blocks.flatMap(({ block }) =>
    block.map((entry): OldAddress => {
      const { words } = entry;
      const [, length] = (words[0] ?? '').split('/');
      const address = addressOf(entry);
      const bits = ipFamily(address) === 4 ? 32 : 128;
      const prefixLength = length === undefined ? bits : wholeNumber(length, 0, bits);
      if (prefixLength === null) throw refused(entry, `${address} has an invalid prefix length`);
      const device = words.indexOf('dev');
      return { address, prefixLength, interface: device < 0 ? null : (words[device + 1] ?? null) };
    }),
  );
}

function addressOf(entry: Statement, at = 0): string {
  const [text = ''] = (entry.words[at] ?? '').split('/');
  const address = canonicalIp(text);
  if (address === null) throw refused(entry, 'expected an IP address');
  return address;
}
