/**
 * Reads the frontends of a haproxy.cfg. A frontend is migrated whole or not at all: if Holdfast
 * cannot reproduce even one of its directives, HAProxy keeps serving that frontend.
 */
import {
  Findings,
  type Listener,
  listenerAt,
  type OldBalancer,
  type OldFrontend,
  type Unmigrated,
} from './balancer.ts';
import { allowedSources } from './haproxy-access.ts';
import { backendOf } from './haproxy-backend.ts';
import {
  bindOptions,
  noConnectionLimit,
  optionsOf,
  reviewGlobal,
  reviewProxy,
} from './haproxy-directives.ts';
import { type ProxySection, proxiesOf, readSections, startingWith } from './haproxy-syntax.ts';
import { append, Expansion, note, type Place, placeOf, type Remark, refused } from './source.ts';

interface Bind extends Place {
  readonly listener: Listener | null;
}

/**
 * The most addresses in the `bind` lines of one section. This is far more than the number of
 * frontends that a spec can have.
 */
const MAX_BINDS = 4_096;

export function parseHaproxy(
  text: string,
  file: string,
  variables: Readonly<Record<string, string>> = {},
): OldBalancer {
  const sections = readSections(text, file, variables);
  const proxies = proxiesOf(sections);
  const backends = new Map(
    proxies.filter(({ kind }) => kind !== 'frontend').map((each) => [each.name, each]),
  );
  const frontends: OldFrontend[] = [];
  const unmigrated: Unmigrated[] = [];
  const left: string[] = [];
  const statusPorts: number[] = [];
  const remarks: Remark[] = [];
  const expansion = new Expansion();
  // Only `global`, `program` and `log-forward` sections are reviewed here. Other kinds, such as
  // `resolvers`, take effect only where a proxy refers to them.
  for (const section of sections) {
    if (section.kind === 'global') append(remarks, reviewGlobal(section.lines));
    if (section.kind !== 'program' && section.kind !== 'log-forward') continue;
    const label = `${section.kind} ${section.name}`;
    left.push(label);
    remarks.push(note(section, label, 'not migrated: it is not a load balancer'));
  }
  for (const proxy of proxies.filter(({ kind }) => kind !== 'backend')) {
    const label = `${proxy.kind} ${proxy.name}`.trim();
    const findings = new Findings(label);
    const binds = bindsOf(proxy, findings);
    if (isDisabled(proxy) || binds.length === 0) {
      remarks.push(note(proxy, label, 'ignored: it is disabled or has no bind line'));
      continue;
    }
    const found = frontendsOf(proxy, binds, backends, findings, expansion);
    if (findings.obstacles.length === 0) {
      append(frontends, found);
      append(remarks, findings.remarks);
      continue;
    }
    left.push(label);
    append(remarks, findings.obstacles);
    const listeners = binds.map((each) => each.listener);
    if (isStatusPage(proxy)) statusPorts.push(...listeners.flatMap((each) => each?.port ?? []));
    else unmigrated.push({ ...placeOf(proxy), label, listeners });
  }
  if (proxies.length === 0) remarks.push(note({ file, line: 1 }, 'HAProxy', 'has no frontend'));
  return { frontends, left, unmigrated, statusPorts, remarks };
}

function isDisabled({ all }: ProxySection): boolean {
  const last = all.findLast(({ words }) => words[0] === 'disabled' || words[0] === 'enabled');
  return last?.words[0] === 'disabled';
}

/** Whether the proxy only reports on HAProxy itself, and forwards to no server. */
function isStatusPage({ all }: ProxySection): boolean {
  const has = (pattern: RegExp): boolean => all.some(({ words }) => pattern.test(words.join(' ')));
  return (
    has(/^(?:stats|monitor-uri|http-request use-service prometheus)/) &&
    !has(/^(?:server|default_backend|use_backend|dispatch)/)
  );
}

function bindsOf(proxy: ProxySection, findings: Findings): readonly Bind[] {
  let count = 0;
  return startingWith(proxy.lines, 'bind').flatMap((line) => {
    const addresses = (line.words[1] ?? '').split(',');
    count += addresses.length;
    if (count > MAX_BINDS)
      throw refused(line, `its section binds more than ${MAX_BINDS} addresses`);
    const options = new Map(optionsOf(line, 2, bindOptions, findings));
    if (options.has('maxconn')) findings.note(line, 'maxconn', noConnectionLimit);
    return addresses.map((text) => {
      const plain = text.replace(/^ipv6@\*?(?=:\d+$)/, '::').replace(/^ipv[46]@/, '');
      // On Linux, a socket bound to `::` also accepts IPv4 clients, unless it is `v6only`.
      const listener = listenerAt(plain, !options.has('v6only'));
      if (listener === null) findings.reject(line, 'it binds a name, port range or Unix socket');
      return { ...placeOf(line), listener };
    });
  });
}

function frontendsOf(
  proxy: ProxySection,
  binds: readonly Bind[],
  backends: ReadonlyMap<string, ProxySection>,
  findings: Findings,
  expansion: Expansion,
): readonly OldFrontend[] {
  if (!isTcp(proxy, findings)) return [];
  const target = targetOf(proxy, backends, findings);
  if (target === null || !isTcp(target, findings)) return [];
  const parts = [...new Set([proxy, target])].map(({ all }) => all);
  const serverCopies = binds.length * startingWith(target.all, 'server').length;
  expansion.add(proxy, parts.flat().length + serverCopies);
  reviewProxy([...new Set(parts.flat())], findings);
  const allowed = allowedSources(parts, findings);
  const backend = backendOf(target, findings);
  return binds.flatMap(({ listener, ...place }): OldFrontend[] => {
    if (listener === null) return [];
    const servers = backend.servers.map(({ options: _, port, ...server }) => {
      return { ...server, port: port ?? listener.port };
    });
    const access = allowed === null ? {} : { allowedSources: allowed };
    const names = { name: proxy.name, label: findings.label };
    return [{ ...place, ...names, ...listener, ...backend, ...access, servers }];
  });
}

function isTcp(proxy: ProxySection, findings: Findings): boolean {
  const mode = startingWith(proxy.all, 'mode').at(-1)?.words[1] ?? 'tcp';
  if (mode !== 'tcp') findings.reject(proxy, `it uses mode ${mode}, and only tcp is translated`);
  return mode === 'tcp';
}

function targetOf(
  proxy: ProxySection,
  backends: ReadonlyMap<string, ProxySection>,
  findings: Findings,
): ProxySection | null {
  const [rule] = startingWith(proxy.lines, 'use_backend');
  if (rule !== undefined && rule.words.length > 2) {
    findings.reject(rule, 'it selects a backend by rules');
    return null;
  }
  const line = rule ?? startingWith(proxy.all, 'default_backend').at(-1);
  if (line === undefined && proxy.kind === 'listen') return proxy;
  const target = backends.get(line?.words[1] ?? '');
  if (target !== undefined && !isDisabled(target)) return target;
  findings.reject(line ?? proxy, 'it has no enabled backend in this file');
  return null;
}
