/**
 * Reads the `stream` servers of an nginx.conf. A server is migrated whole or not at all. `http` and
 * `mail` servers stay with nginx.
 */
import { isHostName } from '../base/host-name.ts';
import {
  backendHost,
  checkDuration,
  type Directive,
  Findings,
  isSource,
  type Listener,
  listenerAt,
  noCheck,
  type OldBalancer,
  type OldCheck,
  type OldFrontend,
  type OldServer,
  portNumber,
  roundRobin,
  splitEndpoint,
  type Unmigrated,
} from './balancer.ts';
import { all, type Include, type Statement } from './keepalived-syntax.ts';
import { readDirectives } from './nginx-syntax.ts';
import {
  append,
  blocker,
  Expansion,
  keywords,
  note,
  placeOf,
  type Remark,
  wholeNumber,
} from './source.ts';

const isIgnorableGlobal = keywords(`user worker_* error_log pid events load_module daemon env
  master_process lock_file pcre_jit thread_pool timer_resolution working_directory ssl_engine`);
const isTranslated = keywords('listen proxy_pass proxy_protocol proxy_next_upstream* allow deny');
/**
 * Directives that need no translation: logging, timeouts, buffers, and definitions that take effect
 * only where they are used.
 */
const isIgnorable = keywords(`access_log error_log log_format open_log_file_cache proxy_timeout
  proxy_connect_timeout proxy_buffer_size proxy_socket_keepalive tcp_nodelay
  proxy_half_close proxy_responses preread_* ssl_* resolver* map map_hash_* geo variables_hash_*
  limit_conn_zone`);
const isListenOption = keywords(`udp reuseport bind deferred backlog=* rcvbuf=* sndbuf=* fastopen=*
  so_keepalive=* ipv6only=*`);
const isServerOption = keywords('backup down weight=* max_fails=* fail_timeout=* max_conns=*');
const isCheckOption = keywords('interval=* timeout=* rise=* fall=* port=* default_down=* type=tcp');
const isStatusHandler = keywords('stub_status check_status healthcheck_status');
const servesNothing = keywords(
  'listen server_name allow deny access_log error_log auth_basic* ssl_*',
);

export function parseNginx(text: string, file: string, include: Include): OldBalancer {
  const frontends: OldFrontend[] = [];
  const unmigrated: Unmigrated[] = [];
  const left: string[] = [];
  const remarks: Remark[] = [];
  const expansion = new Expansion();
  for (const context of readDirectives(text, file, include)) {
    const [kind = ''] = context.words;
    if (!['stream', 'http', 'mail'].includes(kind)) {
      if (!isIgnorableGlobal(kind)) remarks.push(blocker(context, kind, 'unsupported directive'));
      continue;
    }
    const inherited = context.block.filter(
      ({ words }) => !/^(server|upstream)$/.test(words[0] ?? ''),
    );
    const upstreams = new Map(all(context, 'upstream').map((each) => [each.words[1], each]));
    for (const server of all(context, 'server')) {
      const listens = all(server, 'listen');
      const findings = new Findings(`${kind} server ${listens[0]?.words[1] ?? 80}`);
      if (kind !== 'stream') findings.reject(server, 'only stream servers are translated');
      const found =
        kind === 'stream' ? frontendsOf(server, inherited, upstreams, findings, expansion) : [];
      if (findings.obstacles.length === 0) {
        append(frontends, found);
        append(remarks, findings.remarks);
        continue;
      }
      left.push(findings.label);
      append(remarks, findings.obstacles);
      if (isStatusPage(server)) continue;
      const listeners = listens.length > 0 ? listens.map(listenerOf) : [listenerAt(':80', false)];
      unmigrated.push({ ...placeOf(server), label: findings.label, listeners });
    }
  }
  if (frontends.length + left.length === 0) {
    remarks.push(note({ file, line: 1 }, 'nginx', 'has no server'));
  }
  return { frontends, left, unmigrated, remarks };
}

/** Whether the server only reports on nginx itself. */
function isStatusPage(server: Statement): boolean {
  const locations = all(server, 'location');
  const isHandler = ({ words }: Statement): boolean => isStatusHandler(words[0] ?? '');
  const refuses = ({ words }: Statement): boolean =>
    /^(?:deny all|return 4\d\d)$/.test(words.join(' '));
  const directives = [server, ...locations].flatMap(({ block }) => block);
  return (
    directives.some(isHandler) &&
    locations.every(
      ({ block }) => block.some(isHandler) || (block.every(refuses) && block.length > 0),
    ) &&
    directives.every(
      (each) =>
        locations.includes(each) ||
        isHandler(each) ||
        refuses(each) ||
        servesNothing(each.words[0] ?? ''),
    )
  );
}

function listenerOf({ words: [, at = '', ...options] }: Statement): Listener | null {
  return listenerAt(/^\d+$/.test(at) ? `:${at}` : at, options.includes('ipv6only=off'));
}

function frontendsOf(
  server: Statement,
  inherited: readonly Statement[],
  upstreams: ReadonlyMap<string | undefined, Statement>,
  findings: Findings,
  expansion: Expansion,
): readonly OldFrontend[] {
  const scope = { block: [...inherited, ...server.block] };
  const [pass] = all(server, 'proxy_pass');
  const upstream = upstreams.get(pass?.words[1]);
  // Each listener of a `server` block gets a copy of the block's backends. `expansion` counts the
  // copied lines, and refuses a file that would expand to too many.
  expansion.add(server, scope.block.length + (upstream?.block.length ?? 0));
  for (const directive of scope.block) {
    const [keyword = ''] = directive.words;
    if (isTranslated(keyword) || isIgnorable(keyword)) continue;
    findings.reject(directive, `${keyword} is not supported`);
  }
  const targets = upstream ? all(upstream, 'server') : all(server, 'proxy_pass');
  const servers = targets.flatMap((each) => serverOf(each, findings));
  if (pass === undefined || servers.length === 0) {
    findings.reject(server, 'it has no fixed upstream');
    return [];
  }
  const proxy = all(scope, 'proxy_protocol').at(-1);
  const sendsProxy = proxy !== undefined && proxy.words[1] !== 'off';
  if (sendsProxy && proxy.words[1] !== 'on') findings.reject(proxy, 'the value is not on or off');
  const allowed = allowListOf(server.block.some(isAccessRule) ? server.block : inherited, findings);
  const scheduler = (upstream && schedulerOf(upstream, findings)) ?? roundRobin(servers);
  const active = upstream && all(upstream, 'check').at(-1);
  const check: OldCheck = active
    ? { ...activeCheck(active, findings), ...(sendsProxy && { proxyProtocol: false }) }
    : { ...noCheck, type: 'tcp', intervalMs: 1_000, fall: 2 };
  const retries = servers.length > 1 ? retriesOf(scope, pass) : [];
  return all(server, 'listen').flatMap((listen): OldFrontend[] => {
    const listener = listenerOf(listen);
    const isUdp = listen.words.includes('udp');
    rejectOptions(listen, isListenOption, findings);
    if (isUdp && sendsProxy) findings.reject(listen, 'it sends the PROXY protocol over UDP');
    if (isUdp && active) findings.reject(active, 'check is not supported for UDP');
    if (listener === null) {
      findings.reject(listen, 'it binds a name, port range or Unix socket');
      return [];
    }
    if (isUdp) findings.block(listen, 'listen udp', udpProblem(servers));
    else if (!active)
      findings.note(pass, 'proxy_pass', 'a TCP health check replaces the passive checks');
    return [
      {
        ...placeOf(listen),
        ...listener,
        name: upstream?.words[1] ?? `stream-${listener.port}`,
        label: findings.label,
        protocol: isUdp ? 'udp' : 'tcp',
        scheduler,
        servers,
        check: isUdp ? noCheck : check,
        allBackups: true,
        ...(!isUdp && retries.length > 0 && { retries }),
        ...(sendsProxy && { proxyProtocol: 'v1' }),
        ...(allowed !== null && { allowedSources: allowed }),
      },
    ];
  });
}

function udpProblem(servers: readonly OldServer[]): string {
  const problem = 'Holdfast does not detect failed UDP backends';
  const named = servers.find(({ address }) => isHostName(address));
  if (named === undefined) return problem;
  return `${problem}, and so uses only one address of ${named.address}, where nginx uses all`;
}

/**
 * The directive that enables retries, if they are on. nginx tries the next server by default, so
 * there may be no such directive. The finding about retries then points at `proxy_pass`.
 */
function retriesOf(scope: Pick<Statement, 'block'>, pass: Statement): readonly Directive[] {
  const next = all(scope, 'proxy_next_upstream').at(-1);
  const tries = all(scope, 'proxy_next_upstream_tries').at(-1);
  if (next?.words[1] === 'off' || tries?.words[1] === '1') return [];
  return [{ ...placeOf(next ?? tries ?? pass), what: 'proxy_next_upstream' }];
}

/** The `check` directive of Tengine and of the third-party health check modules. */
function activeCheck(directive: Statement, findings: Findings): OldCheck {
  const options = directive.words.slice(1);
  for (const option of options.filter((each) => !isCheckOption(each))) {
    findings.reject(
      directive,
      `this use of the check option ${option.split('=')[0]} is not supported`,
    );
  }
  const number = (key: string, fallback: number, most: number): number => {
    const text = options.findLast((each) => each.startsWith(`${key}=`))?.slice(key.length + 1);
    const value = text === undefined ? fallback : wholeNumber(text, 1, most);
    if (value === null)
      findings.reject(directive, `the check option ${key} is not from 1 to ${most}`);
    return value ?? fallback;
  };
  const port = number('port', 0, 65_535);
  return {
    ...noCheck,
    type: 'tcp',
    intervalMs: checkDuration(number('interval', 30_000, 3_600_000)),
    timeoutMs: checkDuration(number('timeout', 1_000, 3_600_000)),
    rise: number('rise', 2, 100),
    fall: number('fall', 5, 100),
    ...(port > 0 && { port }),
  };
}

function rejectOptions(
  directive: Statement,
  isKnown: (option: string) => boolean,
  findings: Findings,
): void {
  const [keyword, , ...options] = directive.words;
  for (const option of options.filter((each) => !isKnown(each))) {
    findings.reject(directive, `the ${keyword} option ${option.split('=')[0]} is not supported`);
  }
}

function serverOf(directive: Statement, findings: Findings): OldServer[] {
  const [, name = '', ...options] = directive.words;
  const value = (key: string): string | undefined =>
    options.findLast((each) => each.startsWith(`${key}=`))?.slice(key.length + 1);
  rejectOptions(directive, isServerOption, findings);
  if (value('max_conns'))
    findings.note(directive, 'max_conns', 'Holdfast sets no connection limit');
  const endpoint = splitEndpoint(name);
  const address = backendHost(endpoint.host);
  const port = portNumber(endpoint.port);
  const weight = wholeNumber(value('weight') ?? '1', 1, 65_535);
  if (address === null || port === null || weight === null) {
    findings.reject(directive, 'the address, port or weight is not supported');
    return [];
  }
  const state = { disabled: options.includes('down'), backup: options.includes('backup') };
  return [{ ...placeOf(directive), name, address, port, weight, ...state }];
}

function schedulerOf(upstream: Statement, findings: Findings): OldFrontend['scheduler'] | null {
  let scheduler: OldFrontend['scheduler'] | null = null;
  for (const directive of upstream.block) {
    const [keyword, key = ''] = directive.words;
    if (keyword === 'least_conn') scheduler = 'least-connections';
    else if (keyword === 'hash' && /^\$(binary_)?remote_addr$/.test(key)) scheduler = 'source-hash';
    else if (keyword === 'random') findings.note(directive, keyword, 'becomes round-robin');
    else if (!['server', 'zone', 'check'].includes(keyword ?? '')) {
      findings.reject(directive, `this use of ${keyword} is not supported`);
    }
  }
  return scheduler;
}

function isAccessRule({ words }: Statement): boolean {
  return words[0] === 'allow' || words[0] === 'deny';
}

/**
 * Turns `allow` and `deny` rules into an allow-list, or null if all clients are accepted. As in
 * nginx, the first matching rule counts.
 */
function allowListOf(block: readonly Statement[], findings: Findings): readonly string[] | null {
  const allowed: string[] = [];
  for (const rule of block.filter(isAccessRule)) {
    const [action, source = ''] = rule.words;
    if (action === 'allow' && source === 'all') return null;
    if (action === 'deny' && source === 'all' && allowed.length > 0) return allowed;
    if (action === 'allow' && isSource(source)) allowed.push(source);
    else findings.reject(rule, 'the rules are not one source allow-list');
  }
  return null;
}
