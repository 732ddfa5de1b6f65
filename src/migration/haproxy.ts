/**
 * What a haproxy.cfg balances: each place where it listens, with the servers behind it. Whatever
 * Holdfast has no counterpart for is a remark, and keeps its place in the old file.
 */
import { canonicalIp, type IpFamily, ipFamily } from '../base/ip.ts';
import { type Line, readSections, type Section } from './haproxy-syntax.ts';
import { type Place, type Remark, wholeNumber } from './source.ts';

export interface OldServer extends Place {
  readonly name: string;
  readonly address: string;
  readonly port: number;
  readonly weight: number;
  readonly disabled: boolean;
}

export interface OldCheck {
  readonly type: 'tcp' | 'http' | 'https' | 'none';
  readonly path: string | null;
  readonly status: number | null;
  readonly intervalMs: number;
  readonly rise: number;
  readonly fall: number;
}

export interface OldFrontend extends Place {
  readonly name: string;
  /** Null: every address of the host, of these families. */
  readonly address: string | null;
  readonly families: readonly IpFamily[];
  readonly port: number;
  readonly scheduler: 'round-robin' | 'weighted' | 'least-connections' | 'source-hash';
  readonly servers: readonly OldServer[];
  readonly check: OldCheck;
}

export interface Haproxy {
  readonly frontends: readonly OldFrontend[];
  /** Frontends that only HAProxy can serve: it must stay for them. */
  readonly left: readonly string[];
  readonly remarks: readonly Remark[];
}

export function parseHaproxy(
  text: string,
  file: string,
  variables: Readonly<Record<string, string>> = {},
): Haproxy {
  const sections = readSections(text, file, variables);
  const remarks: Remark[] = [];
  const frontends: OldFrontend[] = [];
  let defaults: Section | null = null;
  const backends = new Map<string, Lines>();
  const doors: Lines[] = [];
  for (const section of sections) {
    if (section.kind === 'defaults') defaults = section;
    const lines = new Lines(section, defaults);
    if (section.kind === 'backend') backends.set(section.name, lines);
    if (section.kind === 'frontend' || section.kind === 'listen') doors.push(lines);
  }
  const left: string[] = [];
  for (const door of doors) {
    const found = frontendsOf(door, backends, remarks);
    frontends.push(...found.filter((each) => each !== null));
    if (found.includes(null)) left.push(`${door.section.kind} ${door.section.name}`.trim());
  }
  return { frontends, left, remarks };
}

/** The lines of a section, with those that its defaults add. */
class Lines {
  readonly section: Section;
  readonly #defaults: Section | null;

  constructor(section: Section, defaults: Section | null) {
    this.section = section;
    this.#defaults = defaults;
  }

  all(...start: readonly string[]): readonly Line[] {
    return this.section.lines.filter(({ words }) => begins(words, start));
  }

  /** The last of its own, else of the defaults. */
  last(...start: readonly string[]): Line | undefined {
    const inherited = this.#defaults?.lines.filter(({ words }) => begins(words, start));
    return this.all(...start).at(-1) ?? inherited?.at(-1);
  }

  value(key: string): string | undefined {
    return this.last(key)?.words[1];
  }
}

const begins = (words: readonly string[], start: readonly string[]): boolean =>
  start.every((word, at) => words[at] === word);

/** One for each place where it listens; null for one that stays with HAProxy. */
function frontendsOf(
  door: Lines,
  backends: ReadonlyMap<string, Lines>,
  remarks: Remark[],
): readonly (OldFrontend | null)[] {
  const { section } = door;
  const leave = (place: Place, why: string): readonly null[] => {
    const { file, line } = place;
    remarks.push({ file, line, what: `${section.kind} ${section.name}`, why });
    return [null];
  };
  if (door.value('mode') !== 'tcp') {
    return leave(
      section,
      'it uses HTTP mode: only TCP frontends are migrated, so leave it to HAProxy',
    );
  }
  const chosen = door.all('use_backend')[0];
  if (chosen !== undefined) return leave(chosen, 'it selects a backend by rules');
  const name = door.value('default_backend');
  const pool = section.kind === 'listen' && name === undefined ? door : backends.get(name ?? '');
  if (pool === undefined) return leave(section, 'its backend is not defined in this file');
  const servers = serversOf(pool, remarks);
  if (servers.length === 0)
    return leave(pool.section, 'no server of its backend can be taken over');
  const rules = ['tcp-request', 'tcp-response', 'stick-table', 'stick', 'acl'];
  for (const line of rules.flatMap((word) => [...door.all(word), ...pool.all(word)])) {
    remarks.push({
      ...placeOf(line),
      what: line.words[0] ?? '',
      why: 'these rules are not supported',
    });
  }
  const common = { scheduler: schedulerOf(pool, servers), servers, check: checkOf(pool) };
  return door.all('bind').flatMap((line): readonly (OldFrontend | null)[] => {
    if (line.words.includes('ssl') || line.words.includes('accept-proxy')) {
      return leave(line, 'it terminates TLS or accepts the PROXY protocol: leave it to HAProxy');
    }
    return (line.words[1] ?? '').split(',').flatMap((text): readonly (OldFrontend | null)[] => {
      const place = listenedAt(text, line.words);
      if (place === null) return leave(line, 'it binds to a Unix socket or a port range');
      return [{ ...placeOf(line), name: section.name, ...place, ...common }];
    });
  });
}

const placeOf = ({ file, line }: Place): Place => ({ file, line });

type Listened = Pick<OldFrontend, 'address' | 'families' | 'port'>;

function listenedAt(text: string, options: readonly string[]): Listened | null {
  const { host, port } = split(text.replace(/^(?:ipv4|ipv6)@/, ''));
  if (port === null) return null;
  if (host === '::') {
    const families: readonly IpFamily[] = options.includes('v4v6') ? [4, 6] : [6];
    return { address: null, families, port };
  }
  if (['', '*', '0.0.0.0'].includes(host)) return { address: null, families: [4], port };
  const address = canonicalIp(host);
  const family = address === null ? null : ipFamily(address);
  return family === null ? null : { address, families: [family], port };
}

/** HAProxy takes what stands behind the last colon for the port, with and without brackets. */
function split(text: string): { readonly host: string; readonly port: number | null } {
  const at = text.lastIndexOf(':');
  const host = text.slice(0, Math.max(0, at)).replace(/^\[(.*)\]$/, '$1');
  return { host, port: wholeNumber(text.slice(at + 1), 1, 65_535) };
}

function serversOf(pool: Lines, remarks: Remark[]): readonly OldServer[] {
  for (const line of pool.all('server-template')) {
    const why = 'servers discovered through DNS: list their addresses instead';
    remarks.push({ ...placeOf(line), what: `server-template ${line.words[1] ?? ''}`, why });
  }
  return pool.all('server').flatMap((line) => {
    const [, name = '', at = '', ...options] = line.words;
    const leave = (why: string): [] => {
      remarks.push({ ...placeOf(line), what: `server ${name}`, why });
      return [];
    };
    const { host, port } = split(at);
    const address = canonicalIp(host);
    if (port === null) return leave('it has no port of its own');
    if (address === null) return leave('it uses a DNS name: write its address instead');
    if (options.includes('backup')) {
      return leave('backup servers are not supported: if added manually, it always gets traffic');
    }
    if (options.some((word) => /^(?:ssl|send-proxy)/.test(word))) {
      return leave('it expects TLS or the PROXY protocol from the load balancer');
    }
    const weight = numberAfter(options, 'weight', 0, 256) ?? inherited(pool, 'weight', 256) ?? 1;
    const disabled = options.includes('disabled') || weight === 0;
    return [{ ...placeOf(line), name, address, port, weight: Math.max(1, weight), disabled }];
  });
}

function numberAfter(
  words: readonly string[],
  key: string,
  least: number,
  most: number,
): number | null {
  const at = words.indexOf(key);
  return at < 0 ? null : wholeNumber(words[at + 1], least, most);
}

function inherited(pool: Lines, key: string, most: number): number | null {
  return numberAfter(pool.last('default-server')?.words ?? [], key, 0, most);
}

function schedulerOf(pool: Lines, servers: readonly OldServer[]): OldFrontend['scheduler'] {
  const balance = pool.value('balance');
  if (balance === 'leastconn') return 'least-connections';
  if (balance === 'source') return 'source-hash';
  const isEven = new Set(servers.map(({ weight }) => weight)).size < 2;
  return isEven ? 'round-robin' : 'weighted';
}

/** Of all servers of a pool: the first that is checked speaks for the others. */
function checkOf(pool: Lines): OldCheck {
  const words = pool.all('server').find((line) => line.words.includes('check'))?.words ?? [];
  const isChecked = words.length > 0 || pool.last('default-server')?.words.includes('check');
  const number = (key: string, otherwise: number): number =>
    numberAfter(words, key, 1, 100) ?? inherited(pool, key, 100) ?? otherwise;
  const defaults = pool.last('default-server')?.words ?? [];
  const inter = words.includes('inter') ? words : defaults;
  const at = inter.indexOf('inter');
  const times = {
    intervalMs: (at < 0 ? null : milliseconds(inter[at + 1])) ?? 2_000,
    rise: number('rise', 2),
    fall: number('fall', 3),
  };
  if (isChecked !== true) return { type: 'none', path: null, status: null, ...times };
  const asked = pool.last('option', 'httpchk');
  const sent = pool.last('http-check', 'send')?.words ?? [];
  if (asked === undefined) return { type: 'tcp', path: null, status: null, ...times };
  const uri = sent.includes('uri') ? sent[sent.indexOf('uri') + 1] : undefined;
  const path = uri ?? asked.words.slice(2).find((word) => word.startsWith('/')) ?? '/';
  const isTls =
    words.includes('check-ssl') ||
    defaults.includes('check-ssl') ||
    pool.last('http-check', 'connect')?.words.includes('ssl') === true;
  const expected = pool.last('http-check', 'expect')?.words ?? [];
  const status = numberAfter(expected, 'status', 100, 599);
  return { type: isTls ? 'https' : 'http', path, status, ...times };
}

const units: Readonly<Record<string, number>> = { '': 1, us: 1e-3, ms: 1, s: 1e3, m: 6e4, h: 36e5 };

/** HAProxy counts in milliseconds where no unit stands; within what a check can have. */
function milliseconds(text: string | undefined): number | null {
  const [, count, unit = ''] = /^(\d{1,9})(us|ms|s|m|h)?$/.exec(text ?? '') ?? [];
  if (count === undefined) return null;
  return Math.min(3_600_000, Math.max(10, Math.round(Number(count) * (units[unit] ?? 1))));
}
