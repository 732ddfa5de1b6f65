/**
 * What a keepalived.conf asks for, as far as an address that moves is concerned: its VRRP
 * instances, and the scripts that they follow.
 */
import { canonicalIp, ipFamily } from '../base/ip.ts';
import { type Include, readStatements, type Statement } from './keepalived-syntax.ts';
import { type Place, type Remark, refused, wholeNumber } from './source.ts';

export interface OldAddress {
  readonly address: string;
  /** As keepalived sets it: alone where the file says nothing. */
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
  /** Of simple authentication; a secret. */
  readonly password: string | null;
  /** Authenticated in a way that this program does not speak. */
  readonly isSealed: boolean;
  readonly source: string | null;
  /** Empty: by multicast. */
  readonly peers: readonly string[];
  /** Those that are named in its messages. */
  readonly addresses: readonly OldAddress[];
  readonly excluded: readonly OldAddress[];
  readonly scripts: readonly string[];
}

export interface Keepalived {
  readonly instances: readonly VrrpInstance[];
  readonly remarks: readonly Remark[];
}

const maxInstances = 255;

export function parseKeepalived(text: string, file: string, include: Include): Keepalived {
  const { statements, remarks } = readStatements(text, file, include);
  const globals = statements.filter(({ words }) => words[0] === 'global_defs');
  const version = globals.some((each) => valueIn(each, 'vrrp_version') === '3') ? 3 : 2;
  const found = statements.filter(({ words }) => words[0] === 'vrrp_instance');
  if (found.length > maxInstances) {
    throw refused(found[maxInstances] as Place, `it has more than ${maxInstances} instances`);
  }
  const instances = found.map((each) => instanceOf(each, version));
  const more = [...statements.flatMap(remarkOf), ...found.flatMap(({ block }) => remarksIn(block))];
  return { instances, remarks: [...remarks, ...more] };
}

function instanceOf(statement: Statement, common: 2 | 3): VrrpInstance {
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
  const own = valueIn(statement, 'version');
  const auth = find(statement, 'authentication');
  const kind = auth === undefined ? undefined : valueIn(auth, 'auth_type')?.toUpperCase();
  return {
    file,
    line,
    name,
    interface: link,
    addresses,
    version: isIpv6 || own === '3' || (own === undefined && common === 3) ? 3 : 2,
    routerId: number('virtual_router_id', 1, 255, null),
    priority: number('priority', 1, 255, 100),
    advertMs: advertMsOf(statement, name),
    password: auth === undefined || kind === 'AH' ? null : (valueIn(auth, 'auth_pass') ?? null),
    isSealed: kind === 'AH',
    source: valueIn(statement, 'unicast_src_ip') ?? valueIn(statement, 'mcast_src_ip') ?? null,
    peers: (find(statement, 'unicast_peer')?.block ?? []).map((peer) => addressOf(peer)),
    excluded: addressesIn(statement, 'virtual_ipaddress_excluded'),
    scripts: (find(statement, 'track_script')?.block ?? []).map(({ words: [first = ''] }) => first),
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

function addressOf(entry: Statement): string {
  const [text = ''] = (entry.words[0] ?? '').split('/');
  const address = canonicalIp(text);
  if (address === null) throw refused(entry, 'expected an IP address');
  return address;
}

/** What has no counterpart, or needs none, by the word that begins it. */
const known: Readonly<Record<string, string>> = {
  virtual_server: "keepalived's own load balancing: write a frontend for it",
  virtual_server_group: "keepalived's own load balancing: write a frontend for it",
  vrrp_sync_group: 'no longer needed: all VIPs of a cluster move together',
  vrrp_script: 'no longer needed: the lease and health checks detect a failed host',
  static_ipaddress: 'static configuration: move it to the network configuration of the host',
  static_routes: 'static configuration: move it to the network configuration of the host',
  virtual_routes: 'routes that move with the VIP: configure them permanently on the hosts',
  virtual_rules: 'rules that move with the VIP: configure them permanently on the hosts',
  use_vmac: 'the VIP uses the MAC of its holder, which is announced on each failover',
  notify: 'no script runs on failover: use `holdfast events --follow`',
  notify_master: 'no script runs on failover: use `holdfast events --follow`',
  notify_backup: 'no script runs on failover: use `holdfast events --follow`',
  notify_fault: 'no script runs on failover: use `holdfast events --follow`',
  smtp_alert: 'no mail is sent: see the alerts for Prometheus',
};

function remarkOf({ words: [first = '', second = ''], file, line }: Statement): Remark[] {
  const why = Object.hasOwn(known, first) ? known[first] : undefined;
  if (why === undefined) return [];
  // What follows others' words may be a secret; a name is none.
  const isNamed = first.startsWith('v') && second !== '';
  return [{ file, line, what: isNamed ? `${first} ${second}` : first, why }];
}

function remarksIn(block: readonly Statement[]): readonly Remark[] {
  return block.flatMap(remarkOf);
}

function find({ block }: Statement, key: string): Statement | undefined {
  // The last one counts, as for keepalived.
  return block.findLast(({ words }) => words[0] === key);
}

function valueIn(statement: Statement, key: string): string | undefined {
  return find(statement, key)?.words[1];
}
