/** Converts one frontend of an old load balancer into a frontend of the spec. */
import { canonicalIp } from '../base/ip.ts';
import { defaultHealthCheck, MAX_STATIC_BACKENDS } from '../cluster/spec/defaults.ts';
import type { FrontendSpec, HealthCheckSpec, StaticBackend } from '../cluster/spec/spec.ts';
import type { OldFrontend, OldServer } from './balancer.ts';
import { retryNotes } from './retries.ts';
import { blocker, note, type Remark, refused } from './source.ts';

const MAX_WEIGHT = 256;

export function frontendSpecOf(
  old: OldFrontend,
  { name, vip }: Pick<FrontendSpec, 'name' | 'vip'>,
  remarks: Remark[],
): FrontendSpec {
  const { proxyProtocol } = old;
  const allowedSources = sourcesOf(old, vip, remarks);
  const backends = backendsOf(old, vip, remarks);
  remarks.push(...retryNotes(old));
  const hasBackups = backends.some(({ backup }) => backup);
  const needsCheck = hasBackups && old.check.type === 'none';
  if (needsCheck) {
    const why = 'gets a TCP health check, because backup servers need one';
    remarks.push(blocker(old, old.label ?? old.name, why));
  }
  return {
    name,
    vip,
    port: old.port,
    protocol: old.protocol ?? 'tcp',
    dataPath: 'auto',
    scheduler: old.scheduler,
    prefer: 'any',
    http: null,
    backends: {
      members: null,
      drainedMembers: [],
      static: backends,
      ...(hasBackups && old.allBackups === true && { allBackups: true }),
    },
    healthCheck: { ...checkOf(old), ...(needsCheck && { type: 'tcp' }) },
    ...(proxyProtocol !== undefined && { proxyProtocol }),
    ...(allowedSources !== undefined && { allowedSources }),
  };
}

/**
 * The allow-list of the frontend on `vip`. The spec requires at least one entry of the VIP's
 * address family. An old list without such an entry admitted no client of that family, so it is
 * replaced by a list of just the VIP itself, which admits no other host either.
 */
function sourcesOf(
  old: OldFrontend,
  vip: string,
  remarks: Remark[],
): OldFrontend['allowedSources'] {
  const sources = old.allowedSources;
  if (sources?.some((each) => each.includes(':') === vip.includes(':')) !== false) return sources;
  remarks.push(note(old, old.label ?? old.name, `the allow-list admits no client of ${vip}`));
  return [vip];
}

function backendsOf(old: OldFrontend, vip: string, remarks: Remark[]): readonly StaticBackend[] {
  if (old.servers.length > MAX_STATIC_BACKENDS) {
    throw refused(old, `${old.name} exceeds the limit of ${MAX_STATIC_BACKENDS} backends`);
  }
  const servers = new Map<string, OldServer>();
  for (const server of old.servers) {
    const { address, port } = server;
    const what = `server ${server.name}`;
    if (address === vip && port === old.port) {
      remarks.push(blocker(server, what, 'omitted: it is the frontend itself'));
    } else if (servers.has(`${address} ${port}`)) {
      remarks.push(blocker(server, what, 'omitted: an earlier server has this address and port'));
    } else servers.set(`${address} ${port}`, server);
    if (canonicalIp(address) === null) {
      const use = old.check.type === 'none' ? '' : '; each address of one family becomes a backend';
      remarks.push(note(server, what, `every member must be able to resolve ${address}${use}`));
    }
  }
  const scale = MAX_WEIGHT / Math.max(MAX_WEIGHT, ...old.servers.map(({ weight }) => weight));
  return [...servers.values()].map(({ address, port, weight, disabled, backup }) => ({
    address,
    port,
    weight: Math.max(1, Math.round(weight * scale)),
    draining: disabled,
    mode: 'masquerade',
    ...(backup === true && { backup }),
  }));
}

function checkOf({ check }: OldFrontend): HealthCheckSpec {
  const { type, intervalMs, rise, fall, host, port, proxyProtocol } = check;
  const isProxyDefault = proxyProtocol === undefined || proxyProtocol === (port === undefined);
  return {
    ...defaultHealthCheck,
    type,
    intervalMs,
    // Without a timeout of its own, a check may take its whole interval, as in HAProxy.
    timeoutMs: check.timeoutMs ?? Math.max(intervalMs, defaultHealthCheck.timeoutMs),
    rise,
    fall,
    path: check.path ?? defaultHealthCheck.path,
    expectStatus: check.status ?? defaultHealthCheck.expectStatus,
    ...(host !== undefined && { host }),
    ...(port !== undefined && { port }),
    ...(!isProxyDefault && { proxyProtocol }),
  };
}
