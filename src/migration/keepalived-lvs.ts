/**
 * Translates keepalived's `virtual_server` blocks. Virtual servers stop working when keepalived
 * stops, so whatever cannot be translated blocks the migration.
 */
import { hostHeaderPattern } from '../base/host-name.ts';
import { canonicalIp } from '../base/ip.ts';
import {
  checkDuration,
  commonCheck,
  Findings,
  isCheckPath,
  noCheck,
  type OldCheck,
  type OldFrontend,
  type OldServer,
  portNumber,
  roundRobin,
} from './balancer.ts';
import { review } from './keepalived-directives.ts';
import { all, find, type Statement, valueIn } from './keepalived-syntax.ts';
import { keywords, placeOf, type Remark, refused, wholeNumber } from './source.ts';

const timing = 'delay_loop connect_timeout retry nb_get_retry delay_before_retry warmup alpha';
const known = {
  service: keywords(`${timing} lb_algo lvs_sched lb_kind lvs_method protocol persistence_timeout
    real_server sorry_server sorry_server_inhibit inhibit_on_failure omega ha_suspend ip_family
    snmp_name nat_mask net_mask sh-fallback mh-fallback virtualhost`),
  server: keywords(`${timing} weight inhibit_on_failure snmp_name TCP_CHECK HTTP_GET SSL_GET
    virtualhost`),
  check: keywords(`${timing} connect_port url http_protocol fast_recovery log_all_failures
    virtualhost`),
  url: keywords('path status_code virtualhost'),
} as const;

export interface VirtualServer {
  readonly frontend: OldFrontend | null;
  readonly remarks: readonly Remark[];
}

export function virtualServerOf(service: Statement): VirtualServer {
  const label = service.words.slice(0, 3).join(' ');
  const findings = new Findings(label);
  const { remarks } = findings;
  const address = canonicalIp(service.words[1] ?? '');
  const port = portNumber(service.words[2]);
  const protocol = valueIn(service, 'protocol')?.toLowerCase() ?? 'tcp';
  const reals = all(service, 'real_server');
  const isSupported = protocol === 'tcp' || protocol === 'udp';
  if (address === null || port === null || !isSupported || reals.length === 0) {
    const needs = 'one address, one TCP or UDP port and a real_server';
    findings.block(service, label, `ends when keepalived stops: a frontend needs ${needs}`);
    return { frontend: null, remarks };
  }
  remarks.push(...review(service.block, known.service));
  const method = find(service, 'lb_kind', 'lvs_method');
  const isNat = (method?.words[1] ?? 'NAT') === 'NAT';
  const source = "backends may see the holder's address instead of the client's";
  findings.block(method ?? service, label, isNat ? source : `becomes NAT: ${source}`);
  const serverOf = (entry: Statement): OldServer => realServer(entry, port, isNat);
  const checked = reals.map((entry) => {
    remarks.push(...review(entry.block, known.server));
    return { ...placeOf(entry), check: checkOf(service, entry, serverOf(entry).port, findings) };
  });
  const check = commonCheck(checked, findings, (server) =>
    findings.block(server, 'real_server', 'gets the health check of the first checked server'),
  );
  const backups = all(service, 'sorry_server').map((entry) => {
    findings.block(entry, 'sorry_server', 'becomes a backup, which must pass the health check');
    return { ...serverOf(entry), backup: true };
  });
  const servers = reals.map(serverOf);
  const scheduler = schedulerOf(service, servers, findings);
  const frontend: OldFrontend = {
    ...placeOf(service),
    name: `virtual-server-${port}`,
    label,
    address,
    families: [],
    port,
    protocol,
    scheduler,
    servers: [...servers, ...backups],
    check,
  };
  return { frontend, remarks };
}

function realServer(entry: Statement, servicePort: number, isNat: boolean): OldServer {
  const address = canonicalIp(entry.words[1] ?? '');
  const own = wholeNumber(entry.words[2] ?? '0', 0, 65_535);
  const weight = wholeNumber(valueIn(entry, 'weight') ?? '1', 0, 999_999_999);
  if (address === null || own === null || weight === null) {
    throw refused(entry, `${entry.words[0]} has an invalid address, port or weight`);
  }
  // Only the NAT method rewrites the port. With the others, a real server gets the packets on the
  // virtual server's port, whichever port its line names.
  const port = isNat && own !== 0 ? own : servicePort;
  const state = { weight: Math.max(1, weight), disabled: weight === 0 };
  return { ...placeOf(entry), name: address, address, port, ...state };
}

function schedulerOf(
  service: Statement,
  servers: readonly OldServer[],
  findings: Findings,
): OldFrontend['scheduler'] {
  const persistence = find(service, 'persistence_timeout');
  if (persistence !== undefined && persistence.words[1] !== '0') {
    const why = 'becomes source-hash: a client may change its backend when one recovers';
    findings.block(persistence, 'persistence_timeout', why);
    return 'source-hash';
  }
  const line = find(service, 'lb_algo', 'lvs_sched');
  const name = line?.words[1] ?? 'wlc';
  if (name === 'rr') return 'round-robin';
  if (name === 'lc' || name === 'wlc') return 'least-connections';
  if (name === 'sh' || name === 'mh') return 'source-hash';
  if (name !== 'wrr') findings.block(line ?? service, `scheduler ${name}`, 'becomes round-robin');
  return roundRobin(servers);
}

function checkOf(service: Statement, real: Statement, own: number, findings: Findings): OldCheck {
  const [checker, ...others] = all(real, 'TCP_CHECK', 'HTTP_GET', 'SSL_GET');
  if (checker === undefined) return noCheck;
  const [url, ...otherUrls] = all(checker, 'url');
  for (const extra of [...others, ...otherUrls]) {
    findings.block(extra, extra.words[0] ?? '', 'only the first check of a server is translated');
  }
  const settings = checker.block.filter(
    ({ words }) => words[0] !== 'connect_ip' || words[1] !== real.words[1],
  );
  findings.remarks.push(...review(settings, known.check), ...review(url?.block ?? [], known.url));
  const number = (otherwise: number, ...keys: readonly string[]): number => {
    const at = find(checker, ...keys) ?? find(real, ...keys) ?? find(service, ...keys);
    if (at === undefined) return otherwise;
    if (/^\d{1,9}(\.\d+)?$/.test(at.words[1] ?? '')) return Number(at.words[1]);
    throw refused(at, `${at.words[0]} must be a number`);
  };
  const port = number(portNumber(real.words[2]) ?? own, 'connect_port');
  const tcp: OldCheck = {
    ...noCheck,
    type: 'tcp',
    intervalMs: checkDuration(number(60, 'delay_loop') * 1_000),
    timeoutMs: checkDuration(number(5, 'connect_timeout') * 1_000),
    rise: 1,
    fall: Math.min(100, Math.floor(number(1, 'retry', 'nb_get_retry')) + 1),
    ...(port !== own && { port }),
  };
  const [kind = ''] = checker.words;
  if (kind === 'TCP_CHECK') return tcp;
  const path = (url && valueIn(url, 'path')) ?? '';
  if (!url || !isCheckPath(path) || valueIn(service, 'protocol')?.toUpperCase() === 'UDP') {
    findings.block(checker, kind, 'becomes a TCP check');
    return tcp;
  }
  const codes = find(url, 'status_code');
  const status = wholeNumber(codes?.words.slice(1).join(' '), 100, 599);
  if (codes === undefined) findings.note(url, 'url', 'expects status 200 instead of any 2xx');
  else if (status === null) findings.block(codes, 'status_code', 'only status 200 is expected');
  const web: OldCheck = { ...tcp, type: kind === 'SSL_GET' ? 'https' : 'http', path, status };
  const [named] = [url, checker, real, service].flatMap((it) => find(it, 'virtualhost') ?? []);
  if (named === undefined) return web;
  const host = named.words[1] ?? '';
  if (!hostHeaderPattern.test(host)) {
    findings.block(named, 'virtualhost', 'the health check is sent without this Host header');
    return web;
  }
  if (kind === 'SSL_GET') findings.note(named, 'virtualhost', 'is also sent as SNI');
  return { ...web, host };
}
