/**
 * The configuration of the load balancer that Holdfast replaces, such as HAProxy or nginx, in a
 * form that the parsers of all their formats share.
 */
import { isHostName } from '../base/host-name.ts';
import { canonicalIp, type IpFamily, ipFamily } from '../base/ip.ts';
import { blocker, note, type Place, type Remark, wholeNumber } from './source.ts';

export interface OldServer extends Place {
  readonly name: string;
  /** An IP address or a DNS name. */
  readonly address: string;
  readonly port: number;
  readonly weight: number;
  readonly disabled: boolean;
  readonly backup?: boolean;
}

export interface OldCheck {
  readonly type: 'tcp' | 'http' | 'https' | 'none';
  readonly path: string | null;
  readonly status: number | null;
  /** The Host header of an HTTP or HTTPS check, if the old tool was given one. */
  readonly host?: string;
  readonly intervalMs: number;
  readonly rise: number;
  readonly fall: number;
  readonly timeoutMs?: number;
  /** The port to check. If it is absent, each server is checked on its own port. */
  readonly port?: number;
  /**
   * Whether health checks start with a PROXY protocol header. Absent if the frontend does not use
   * that protocol at all.
   */
  readonly proxyProtocol?: boolean;
}

export interface Listener {
  /**
   * The address to listen on. It is null for a wildcard, which listens on all of the host's
   * addresses in `families`.
   */
  readonly address: string | null;
  readonly families: readonly IpFamily[];
  readonly port: number;
}

export interface OldFrontend extends Place, Listener {
  readonly name: string;
  /** The section as the old file declares it, such as `listen api`. */
  readonly label?: string;
  readonly protocol?: 'tcp' | 'udp';
  readonly scheduler: 'round-robin' | 'weighted' | 'least-connections' | 'source-hash';
  readonly servers: readonly OldServer[];
  readonly check: OldCheck;
  readonly proxyProtocol?: 'v1' | 'v2';
  readonly allowedSources?: readonly string[];
  readonly allBackups?: boolean;
  /** The directives that make the old tool retry a failed connection. */
  readonly retries?: readonly Directive[];
}

export type Directive = Place & Pick<Remark, 'what'>;

/**
 * A frontend of the old load balancer that forwards traffic, but that Holdfast cannot take over.
 */
export interface Unmigrated extends Place {
  readonly label: string;
  /**
   * The addresses and ports on which the frontend listens. An entry is null if its address or port
   * is unknown.
   */
  readonly listeners: readonly (Listener | null)[];
}

export interface OldBalancer {
  readonly frontends: readonly OldFrontend[];
  /**
   * The labels of the sections that are not migrated. The old load balancer must keep running for
   * them.
   */
  readonly left: readonly string[];
  readonly unmigrated?: readonly Unmigrated[];
  /** The ports of the old load balancer's own status pages. */
  readonly statusPorts?: readonly number[];
  readonly remarks: readonly Remark[];
}

/** Collects the findings about one frontend. */
export class Findings {
  /** The remarks to report if the frontend is migrated. */
  readonly remarks: Remark[] = [];
  /** The reasons why the frontend cannot be migrated. */
  readonly obstacles: Remark[] = [];
  readonly label: string;

  constructor(label: string) {
    this.label = label;
  }

  note(place: Place, what: string, why: string): void {
    this.remarks.push(note(place, what, why));
  }

  block(place: Place, what: string, why: string): void {
    this.remarks.push(blocker(place, what, why));
  }

  reject(place: Place, why: string): void {
    this.obstacles.push(note(place, this.label, `not migrated: ${why}`));
  }
}

/** Splits `host:port` at the last colon, and removes any brackets around the host. */
export function splitEndpoint(text: string): { readonly host: string; readonly port: string } {
  const at = text.endsWith(']') ? -1 : text.lastIndexOf(':');
  const host = (at < 0 ? text : text.slice(0, at)).replace(/^\[(.*)\]$/, '$1');
  return { host, port: at < 0 ? '' : text.slice(at + 1) };
}

export function portNumber(text: string | undefined): number | null {
  return wholeNumber(text, 1, 65_535);
}

/**
 * Parses the address on which a frontend listens. Returns null unless `text` names a single port,
 * together with an IP address or a wildcard.
 */
export function listenerAt(text: string, isDualStack: boolean): Listener | null {
  const { host, port: digits } = splitEndpoint(text);
  const port = portNumber(digits);
  if (port === null) return null;
  if (['', '*', '0.0.0.0'].includes(host)) return { address: null, families: [4], port };
  const address = canonicalIp(host === 'localhost' ? '127.0.0.1' : host);
  if (address === '::') return { address: null, families: isDualStack ? [4, 6] : [6], port };
  const family = address === null ? null : ipFamily(address);
  return family === null ? null : { address, families: [family], port };
}

export function listensOn({ address, families }: Listener, vip: string): boolean {
  return address === vip || (address === null && families.some((each) => each === ipFamily(vip)));
}

/** A backend's IP address or DNS name, or null. */
export function backendHost(host: string): string | null {
  const address = canonicalIp(host === 'localhost' ? '127.0.0.1' : host);
  if (address === '0.0.0.0' || address === '::') return null;
  return address ?? (isHostName(host) ? host : null);
}

/** Whether `text` is an IP address or a CIDR. */
export function isSource(text: string): boolean {
  const [address = '', length = '0', extra] = text.split('/');
  const family = ipFamily(address);
  const bits = family === 4 ? 32 : 128;
  return family !== null && extra === undefined && wholeNumber(length, 0, bits) !== null;
}

export function isCheckPath(path: string): boolean {
  return /^\/[\x21-\x7e]{0,255}$/.test(path);
}

/** Limits a health check's duration to the range that Holdfast's spec allows. */
export function checkDuration(ms: number): number {
  return Math.min(3_600_000, Math.max(10, Math.round(ms)));
}

export function roundRobin(servers: readonly { weight: number }[]): 'round-robin' | 'weighted' {
  return new Set(servers.map(({ weight }) => weight)).size < 2 ? 'round-robin' : 'weighted';
}

export const noCheck: OldCheck = {
  type: 'none',
  path: null,
  status: null,
  intervalMs: 2_000,
  rise: 2,
  fall: 3,
};

/** Whether two checks send the same probe and expect the same response. */
function isSameProbe(left: OldCheck, right: OldCheck): boolean {
  const keys = ['type', 'path', 'host', 'status', 'port', 'proxyProtocol'] as const;
  return keys.every((key) => left[key] === right[key]);
}

/**
 * Chooses the health check for a frontend. The old tool may check each server differently, but a
 * Holdfast frontend has only one check, so that of the first checked server is used.
 *
 * @param onConflict called for each server that is probed in another way
 */
export function commonCheck(
  servers: readonly (Place & { readonly check: OldCheck })[],
  findings: Findings,
  onConflict: (server: Place) => void,
): OldCheck {
  const first = servers.find(({ check }) => check.type !== 'none');
  if (first === undefined) return noCheck;
  for (const server of servers) {
    if (JSON.stringify(server.check) === JSON.stringify(first.check)) continue;
    if (server.check.type !== 'none' && !isSameProbe(server.check, first.check)) onConflict(server);
    else findings.note(server, 'health check', `uses the settings of line ${first.line}`);
  }
  return first.check;
}
