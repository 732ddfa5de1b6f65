/** Translates an HAProxy backend: its servers, scheduler and health check. */
import { canonicalIp } from '../base/ip.ts';
import {
  backendHost,
  commonCheck,
  type Directive,
  type Findings,
  noCheck,
  type OldFrontend,
  type OldServer,
  portNumber,
  roundRobin,
  splitEndpoint,
} from './balancer.ts';
import { checkOf, type Options, probeOf } from './haproxy-check.ts';
import { noConnectionLimit, optionsOf, serverOptions } from './haproxy-directives.ts';
import { type Line, type ProxySection, startingWith } from './haproxy-syntax.ts';
import { placeOf, wholeNumber } from './source.ts';

interface Server extends Omit<OldServer, 'port'> {
  /** Null if the server uses the port that the client connected to. */
  readonly port: number | null;
  readonly options: Options;
}

export interface Backend
  extends Pick<OldFrontend, 'scheduler' | 'check' | 'proxyProtocol' | 'allBackups' | 'retries'> {
  readonly servers: readonly Server[];
}

const oneInterval = "left out: a backend's state does not change the interval of its checks";

const notedOptions: ReadonlyMap<string, string> = new Map([
  ['maxconn', noConnectionLimit],
  ['minconn', noConnectionLimit],
  ['maxqueue', `${noConnectionLimit}, and so queues no connections`],
  ['downinter', oneInterval],
  ['fastinter', oneInterval],
  ['check-alpn', 'the health check offers no ALPN protocol, and speaks HTTP/1.1'],
  ['verifyhost', 'the health check verifies only the name in healthCheck.serverName'],
  ['resolve-prefer', "the host's resolver decides which address of a name is used"],
  ['tcp-ut', 'Holdfast sets no TCP user timeout for each server'],
  ['slowstart', 'a recovered backend gets its full weight at once'],
  ['observe', 'only health checks mark a backend as down'],
  ['ca-file', 'the health check verifies no certificate unless you set healthCheck.caFile'],
  ['on-marked-down', 'Holdfast decides when to reset connections; see the health check guide'],
]);

const blockingOptions: ReadonlyMap<string, string> = new Map([
  ['crt', 'the health check sends no client certificate unless you set healthCheck.certFile'],
  ['on-marked-up', 'connections to a backup server stay open when a primary server recovers'],
]);

export function backendOf(section: ProxySection, findings: Findings): Backend {
  const servers = serversOf(section, findings);
  if (servers.length === 0) findings.reject(section, 'its backend has no usable server');
  const [proxyProtocol] = servers.map(proxyVersionOf);
  for (const server of servers.filter((each) => proxyVersionOf(each) !== proxyProtocol)) {
    findings.reject(server, 'the servers differ in their use of the PROXY protocol');
  }
  const allBackups = section.all.findLast(({ words }) => words.at(-1) === 'allbackups');
  const retries = retriesOf(section);
  return {
    servers,
    ...(retries.length > 0 && { retries }),
    scheduler: schedulerOf(section, servers, findings),
    check: backendCheck(section, servers, findings),
    ...(proxyProtocol !== undefined && { proxyProtocol }),
    ...(allBackups?.words[0] === 'option' && { allBackups: true }),
  };
}

/**
 * The directives with which the backend retries failed connections. If a directive occurs several
 * times, its last line counts. The result is empty after `retries 0` or `retry-on none`, which turn
 * all retries off.
 */
function retriesOf({ all }: ProxySection): readonly Directive[] {
  const last = (pattern: RegExp): Line | undefined =>
    all.findLast(({ words }) => pattern.test(words.join(' ')));
  const lines = {
    retries: last(/^retries /),
    'retry-on': last(/^retry-on /),
    'option redispatch': last(/^(?:no )?option redispatch\b/),
  };
  if (lines.retries?.words[1] === '0' || lines['retry-on']?.words[1] === 'none') return [];
  return Object.entries(lines).flatMap(([what, line]) => {
    const isOff = line === undefined || line.words[0] === 'no' || line.words[2] === '0';
    return isOff ? [] : [{ ...placeOf(line), what }];
  });
}

function backendCheck(
  section: ProxySection,
  servers: readonly Server[],
  findings: Findings,
): Backend['check'] {
  if (!servers.some(({ options }) => options.has('check'))) return noCheck;
  const probe = probeOf(section, findings);
  const checked = servers.map((each) => ({ ...each, check: checkOf(each, probe, findings) }));
  return commonCheck(checked, findings, (server) =>
    findings.reject(server, 'the servers have different health checks'),
  );
}

function proxyVersionOf({ options }: Server): Backend['proxyProtocol'] {
  if (options.has('send-proxy-v2')) return 'v2';
  return options.has('send-proxy') ? 'v1' : undefined;
}

/** `default-server` lines accumulate, and apply to the servers after them. */
function serversOf(section: ProxySection, findings: Findings): readonly Server[] {
  const servers: Server[] = [];
  let defaults: Options = new Map();
  for (const line of section.all) {
    if (line.words[0] === 'default-server') defaults = merged(defaults, line, 1, findings);
    if (line.words[0] !== 'server') continue;
    const server = serverOf(line, merged(defaults, line, 3, findings), findings);
    if (server !== null) servers.push(server);
  }
  return servers;
}

function merged(defaults: Options, line: Line, start: number, findings: Findings): Options {
  const options = new Map(defaults);
  for (const [name, value] of optionsOf(line, start, serverOptions, findings)) {
    if (name === 'enabled') options.delete('disabled');
    else if (name.startsWith('no-')) options.delete(name.slice('no-'.length));
    else options.set(name, value);
    const noted = notedOptions.get(name);
    if (noted !== undefined) findings.note(line, name, noted);
    const blocking = blockingOptions.get(name);
    if (blocking !== undefined) findings.block(line, name, blocking);
  }
  return options;
}

function serverOf(place: Line, options: Options, findings: Findings): Server | null {
  const { file, line, words } = place;
  const [, name = '', target = ''] = words;
  const endpoint = splitEndpoint(target.replace(/^ipv[46]@/, ''));
  const address = backendHost(endpoint.host);
  const port = portNumber(endpoint.port);
  const weight = wholeNumber(options.get('weight') ?? '1', 0, 256);
  if (address === null || weight === null || (port === null && endpoint.port !== '')) {
    findings.reject(place, `the address, port or weight of server ${name} is not supported`);
    return null;
  }
  if (options.has('ssl')) findings.reject(place, `HAProxy encrypts the traffic to server ${name}`);
  if (options.has('resolvers') && canonicalIp(address) === null) {
    findings.block(place, 'resolvers', "Holdfast uses the host's resolver instead");
  }
  return {
    file,
    line,
    name,
    address,
    port,
    weight: Math.max(1, weight),
    disabled: options.has('disabled') || weight === 0,
    ...(options.has('backup') && { backup: true }),
    options,
  };
}

function schedulerOf(
  section: ProxySection,
  servers: readonly Server[],
  findings: Findings,
): Backend['scheduler'] {
  const line = startingWith(section.all, 'balance').at(-1);
  if (line === undefined) return roundRobin(servers);
  const algorithm = line.words[1] ?? 'roundrobin';
  if (algorithm === 'leastconn') return 'least-connections';
  if (algorithm === 'source') return 'source-hash';
  if (algorithm.startsWith('random')) findings.note(line, 'balance random', 'becomes round-robin');
  else if (algorithm !== 'roundrobin' && algorithm !== 'static-rr') {
    findings.reject(line, `balance ${algorithm} is not supported`);
  }
  return roundRobin(servers);
}
