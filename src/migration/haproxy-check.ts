/** Translates the health check of an HAProxy backend and of each of its servers. */
import { hostHeaderPattern } from '../base/host-name.ts';
import {
  checkDuration,
  type Findings,
  isCheckPath,
  noCheck,
  type OldCheck,
  portNumber,
} from './balancer.ts';
import { isCheckOption, type OptionSyntax, optionsOf } from './haproxy-directives.ts';
import { type Line, type ProxySection, startingWith } from './haproxy-syntax.ts';
import { keywords, type Place, wholeNumber } from './source.ts';

export type Options = ReadonlyMap<string, string>;

/** The settings of a health check that come from the backend section, and not from a server. */
export interface Probe {
  /** Null for a TCP check. */
  readonly http: Pick<OldCheck, 'path' | 'status' | 'host'> | null;
  /** The options of an explicit `connect` rule. */
  readonly connect: Options | null;
  readonly timeoutMs: number | null;
}

const connectOptions: OptionSyntax = {
  isFlag: keywords('default ssl send-proxy linger'),
  takesValue: keywords('port alpn comment'),
};
const sendOptions: OptionSyntax = {
  isFlag: () => false,
  takesValue: keywords('meth uri ver comment'),
};
const kubernetesPath = /^\/(?:healthz|readyz|livez)$/;
const noServerName =
  'the health check does not send this name unless you set healthCheck.serverName';
const noHandshake = 'becomes a TCP check, without a TLS handshake';

export function probeOf(backend: ProxySection, findings: Findings): Probe {
  const option = startingWith(backend.all, 'option').findLast(({ words }) =>
    isCheckOption(words[1] ?? ''),
  );
  const timeoutMs = milliseconds(startingWith(backend.all, 'timeout', 'check').at(-1)?.words[2]);
  const plain = { http: null, connect: null, timeoutMs };
  if (option === undefined) return plain;
  const kind = option.words[1];
  if (kind !== 'httpchk' && kind !== 'tcp-check') {
    if (kind === 'ssl-hello-chk') findings.note(option, `option ${kind}`, noHandshake);
    else findings.reject(option, `option ${kind} is not supported`);
    return plain;
  }
  const rules = rulesOf(backend, kind === 'httpchk' ? 'http-check' : kind, findings);
  const connect = rules.get('connect');
  return {
    http: kind === 'httpchk' ? requestOf(option, rules, findings) : null,
    connect: connect ? new Map(optionsOf(connect, 2, connectOptions, findings)) : null,
    timeoutMs,
  };
}

/**
 * The backend's `http-check` or `tcp-check` rules by their action, such as `connect`. Only one rule
 * for each action is supported. A backend's own rules replace those of its `defaults` section.
 */
function rulesOf(
  backend: ProxySection,
  keyword: string,
  findings: Findings,
): ReadonlyMap<string, Line> {
  const own = startingWith(backend.lines, keyword);
  const supported = keyword === 'http-check' ? ['connect', 'send', 'expect'] : ['connect'];
  const rules = new Map<string, Line>();
  for (const rule of own.length > 0 ? own : startingWith(backend.all, keyword)) {
    const action = rule.words[1] ?? '';
    if (rules.has(action)) findings.reject(rule, 'the health check has several steps');
    else if (supported.includes(action)) rules.set(action, rule);
    else if (action !== 'comment') findings.reject(rule, `${keyword} ${action} is not supported`);
  }
  return rules;
}

function requestOf(
  option: Line,
  rules: ReadonlyMap<string, Line>,
  findings: Findings,
): Probe['http'] {
  const given = option.words.slice(2);
  const [verb, uri, ...afterUri] = given.length === 1 ? ['OPTIONS', ...given] : given;
  const send = rules.get('send');
  const { words, headers } = splitHeaders(send?.words ?? []);
  const sent = new Map(send ? optionsOf({ ...send, words }, 2, sendOptions, findings) : []);
  const place = send ?? option;
  const method = (sent.get('meth') ?? verb ?? 'OPTIONS').toUpperCase();
  const path = sent.get('uri') ?? uri ?? '/';
  if (!isCheckPath(path) || !['GET', 'HEAD', 'OPTIONS'].includes(method)) {
    findings.reject(place, 'the method or URI of the health check is not supported');
  }
  const host = hostIn([...optionHeaders(afterUri), ...headers], place, findings);
  if (method !== 'GET') findings.note(place, 'health check', `uses GET instead of ${method}`);
  const expect = rules.get('expect');
  const expected = expect?.words.slice(2).join(' ') ?? '';
  const status = wholeNumber(/^r?status (\d+)$/.exec(expected)?.[1], 100, 599);
  // By default HAProxy accepts any 2xx or 3xx status, while Holdfast expects one status, 200. For
  // Kubernetes' health paths that makes no difference, because a healthy server always answers "ok"
  // with status 200. So they need no finding.
  const isExact = kubernetesPath.test(path) && ['', 'string ok'].includes(expected);
  if (status === null && !isExact) {
    if (expect) findings.reject(expect, 'a health check can expect only one status code');
    else findings.note(place, 'health check', 'expects status 200 instead of any 2xx or 3xx');
  }
  return { path, status, ...(host !== undefined && { host }) };
}

/** Takes each `hdr NAME VALUE` out of an `http-check send` rule, as `NAME: VALUE`. */
function splitHeaders(rule: readonly string[]): Record<'words' | 'headers', readonly string[]> {
  const words: string[] = [];
  const headers: string[] = [];
  for (let at = 0; at < rule.length; at++) {
    const word = rule[at] ?? '';
    if (word === 'hdr') headers.push(`${rule[++at] ?? ''}: ${rule[++at] ?? ''}`);
    else words.push(word);
  }
  return { words, headers };
}

/**
 * The headers in the words that follow the URI in `option httpchk`. The old syntax appends them to
 * the version, as in `HTTP/1.1\r\nHost:\ shop.example`. Newer releases of HAProxy take the host as
 * one more word. A body, or a version that is not HTTP/1, is returned as if it were a header, so
 * that it blocks the migration too.
 */
function optionHeaders([version = '', ...hosts]: readonly string[]): readonly string[] {
  const lines = version.replace(/^HTTP\/1\.[01]/, '').split(/\r?\n/);
  return [...lines.filter((line) => line !== ''), ...hosts.map((host) => `Host: ${host}`)];
}

/** The value of the Host header, which is the only header that Holdfast's check can be given. */
function hostIn(headers: readonly string[], place: Place, findings: Findings): string | undefined {
  const hosts = headers.filter((line) => /^host:/i.test(line));
  const value = hosts.length === 1 ? hosts[0]?.slice('host:'.length).trim() : undefined;
  const host = hostHeaderPattern.test(value ?? '') ? value : undefined;
  if (headers.length > (host === undefined ? 0 : 1)) {
    const lost = host === undefined ? 'these headers' : 'the headers other than Host';
    findings.block(place, 'health check', `is sent without ${lost}`);
  }
  return host;
}

interface CheckedServer extends Place {
  readonly port: number | null;
  readonly options: Options;
}

export function checkOf(server: CheckedServer, probe: Probe, findings: Findings): OldCheck {
  const { options } = server;
  if (!options.has('check')) return noCheck;
  const { http, connect, timeoutMs } = probe;
  const valid = (name: string, value: number | null): number => {
    if (value === null) findings.reject(server, `the value of ${name} is not supported`);
    return value ?? 1;
  };
  const inherits = connect === null || connect.has('default');
  const isTls = connect?.has('ssl') || (inherits && options.has('check-ssl'));
  if (isTls && http === null) findings.note(server, 'check-ssl', noHandshake);
  const sni = options.get('check-sni');
  const hostName = isTls ? http?.host?.replace(/:\d+$/, '') : undefined;
  if (sni === undefined && hostName !== undefined)
    findings.note(server, 'health check', 'also sends the name in its Host header as SNI');
  if (sni !== undefined && sni !== hostName) findings.block(server, 'check-sni', noServerName);
  const portText = connect?.get('port') ?? options.get('port');
  const port = portText === undefined ? null : valid('port', portNumber(portText));
  const sendsProxy = options.has('send-proxy') || options.has('send-proxy-v2');
  const byServer = options.has('check-send-proxy') || (sendsProxy && !options.has('port'));
  const proxyProtocol = connect?.has('send-proxy') || (inherits && byServer);
  if (proxyProtocol && !sendsProxy) {
    findings.reject(server, 'only the health check uses the PROXY protocol');
  }
  const webType = isTls ? 'https' : 'http';
  return {
    type: http === null ? 'tcp' : webType,
    path: http?.path ?? null,
    status: http?.status ?? null,
    ...(http?.host !== undefined && { host: http.host }),
    intervalMs: valid('inter', milliseconds(options.get('inter') ?? '2s')),
    rise: valid('rise', wholeNumber(options.get('rise') ?? '2', 1, 100)),
    fall: valid('fall', wholeNumber(options.get('fall') ?? '3', 1, 100)),
    ...(timeoutMs !== null && { timeoutMs }),
    ...(port !== null && port !== server.port && { port }),
    ...(sendsProxy && { proxyProtocol }),
  };
}

const units: Readonly<Record<string, number>> = { us: 1e-3, ms: 1, s: 1e3, m: 6e4, h: 36e5 };

function milliseconds(text: string | undefined): number | null {
  const [, count, unit = 'ms'] = /^(\d{1,9})(us|ms|s|m|h)?$/.exec(text ?? '') ?? [];
  return count === undefined ? null : checkDuration(Number(count) * (units[unit] ?? 1));
}
