/**
 * Finds fields of a spec document that contradict each other. It also works on a document of which
 * the schema has rejected parts, so that the operator sees both kinds of error at once.
 */

import { hostPort } from '../../base/ip.ts';
import type { Work } from '../../base/slices.ts';
import { timingProblems } from '../timing/timing.ts';
import { credentialFields, credentialProblems } from './credentials.ts';
import { defaultHealthCheck, isKubernetesApi } from './defaults.ts';
import { dhcpProblems } from './dhcp.ts';
import { optionProblems, tooManyBackends, tooManySources } from './frontend-options.ts';
import { gatewayProblems } from './pool-gateway.ts';
import { interfaceProblems } from './pool-interfaces.ts';
import { poolOverlaps } from './pools.ts';
import type { Draft, FrontendDraft } from './schema.ts';
import { sharedProblems } from './shared.ts';
import type { FrontendSpec, HealthCheckSpec } from './spec.ts';

export interface ParseOptions {
  /** Why this build does not support a data path; null if it does. If absent, it is not checked. */
  readonly unsupportedDataPath?: (
    frontend: Pick<FrontendSpec, 'dataPath' | 'protocol' | 'scheduler'>,
  ) => string | null;
  /** Why an address cannot be a VIP on this host; null if it can. If absent, it is not checked. */
  readonly vipProblem?: (address: string) => string | null;
  /**
   * Enforces the limit of static backends, given their number in the spec that is replaced. Earlier
   * releases have stored larger specs, which must stay readable and changeable, but may not grow.
   */
  readonly formerBackends?: number;
}

/** The parsed spec document, with null in place of each item that the schema rejected. */
export interface SoundParts {
  readonly timing: Draft['timing'];
  readonly pools?: Draft['pools'];
  readonly vips: readonly (Draft['vips'][number] | null)[];
  readonly frontends: readonly (FrontendDraft | null)[];
  /** The VIP that each frontend names, even if the frontend was rejected for another reason. */
  readonly named?: readonly (string | null)[];
}

/** One line per contradiction, naming both fields. */
export function* contradictions(spec: SoundParts, options: ParseOptions): Work<string[]> {
  const problems: string[] = [];
  if (typeof spec.timing !== 'string') {
    const { heartbeat: heartbeatMs, promise: promiseMs, jitter: jitterMs } = spec.timing;
    for (const problem of timingProblems({ heartbeatMs, promiseMs, jitterMs })) {
      problems.push(`spec.timing.${problem}`);
    }
  }
  for (const [index, vip] of spec.vips.entries()) {
    if (index > 0) yield;
    const problem = vip === null ? null : (options.vipProblem?.(vip.address) ?? null);
    if (problem !== null) problems.push(`spec.vips[${index}].address: ${vip?.address} ${problem}`);
    if (vip?.ecmp && vip.services.length > 0) {
      problems.push(
        `spec.vips[${index}].services: contradicts spec.vips[${index}].ecmp; use a pool with ecmp`,
      );
    }
  }
  problems.push(
    ...repeated('spec.pools', 'name', spec.pools ?? [], (pool) => pool.name),
    ...poolOverlaps(spec.pools ?? []),
    ...dhcpProblems(spec),
    ...sharedProblems(spec.pools),
    ...interfaceProblems(spec.pools),
    ...gatewayProblems(spec.pools),
    ...tooManySources(spec.frontends),
    ...tooManyBackends(spec.frontends, options.formerBackends),
    ...repeated('spec.vips', 'address', spec.vips, (vip) => vip.address),
    ...repeated('spec.frontends', 'name', spec.frontends, (each) => each.name),
    ...repeated(
      'spec.frontends',
      'port',
      spec.frontends,
      (each) => `${each.vip} ${each.protocol} ${each.port}`,
    ),
  );
  // Frontends cannot be checked against the VIPs while one of those is invalid.
  const vips = spec.vips.includes(null) ? null : new Set(spec.vips.map((vip) => vip?.address));
  for (const [index, frontend] of spec.frontends.entries()) {
    const path = `spec.frontends[${index}]`;
    const vip = frontend?.vip ?? spec.named?.[index] ?? null;
    if (vip !== null && vips?.has(vip) === false) {
      problems.push(`${path}.vip: must be one of spec.vips (is ${vip})`);
    }
    if (frontend !== null) problems.push(...frontendProblems(path, frontend, options));
    yield;
  }
  return problems;
}

function frontendProblems(path: string, frontend: FrontendDraft, options: ParseOptions): string[] {
  const problems: string[] = [];
  const unsupported = options.unsupportedDataPath?.(frontend) ?? null;
  if (unsupported !== null) problems.push(`${path}.dataPath: ${unsupported}`);
  if (frontend.protocol === 'udp' && frontend.dataPath === 'http') {
    problems.push(`${path}.dataPath: http contradicts ${path}.protocol: udp`);
  }
  if (frontend.prefer === 'local' && frontend.dataPath === 'none') {
    problems.push(
      `${path}.prefer: local contradicts ${path}.dataPath: none, which does no load balancing`,
    );
  }
  const { static: fixed, drainedMembers, members } = frontend.backends;
  problems.push(
    ...repeated(`${path}.backends.static`, 'address', fixed, (it) => hostPort(it.address, it.port)),
    ...repeated(`${path}.backends.drainedMembers`, null, drainedMembers, (each) => each),
  );
  if (drainedMembers.length > 0 && members === undefined) {
    problems.push(
      `${path}.backends.drainedMembers: contradicts the absent ${path}.backends.members`,
    );
  }
  for (const [index, backend] of fixed.entries()) {
    if (backend.address !== frontend.vip || backend.port !== frontend.port) continue;
    problems.push(`${path}.backends.static[${index}]: is ${path} itself, so it would loop`);
  }
  return [
    ...problems,
    ...modeProblems(path, frontend),
    ...healthCheckProblems(path, frontend),
    ...httpProblems(path, frontend),
    ...optionProblems(path, frontend, checkTypeOf(frontend)),
  ];
}

/**
 * The problems of backends whose mode is not `masquerade`. The other modes, in which the backend
 * replies directly to the client, leave the VIP and its port in the packet, and work only with the
 * data path `ipvs`.
 */
function modeProblems(path: string, { dataPath, port, backends }: FrontendDraft): string[] {
  return backends.static.flatMap((backend, index) => {
    const { mode } = backend;
    if (mode === 'masquerade') return [];
    const at = `${path}.backends.static[${index}]`;
    const problems: string[] = [];
    if (dataPath !== 'ipvs') {
      problems.push(
        `${at}.mode: ${mode} contradicts ${path}.dataPath: ${dataPath}; only ipvs ` +
          'supports this mode',
      );
    }
    if (backend.port !== port) {
      problems.push(
        `${at}.port: must be ${port}, the port of ${path}, because mode ${mode} does not ` +
          `rewrite ports (is ${backend.port})`,
      );
    }
    return problems;
  });
}

/** UDP backends cannot be probed generically, so their default is no check. */
export function checkTypeOf({ protocol, healthCheck }: FrontendDraft): HealthCheckSpec['type'] {
  return healthCheck.type ?? (protocol === 'udp' ? 'none' : defaultHealthCheck.type);
}

/** The fields that a health check of this type cannot have. */
export function fieldsForbiddenBy(type: unknown): readonly (keyof FrontendDraft['healthCheck'])[] {
  const forTls = ['caFile', 'trust', 'serverName', ...credentialFields] as const;
  if (type === 'https') return [];
  if (type === 'http') return forTls;
  return [
    'path',
    'host',
    'expectStatus',
    ...forTls,
    ...(type === 'none' ? (['port'] as const) : []),
  ];
}

function healthCheckProblems(frontendPath: string, frontend: FrontendDraft): string[] {
  const path = `${frontendPath}.healthCheck`;
  const { healthCheck: check, protocol } = frontend;
  const type = checkTypeOf(frontend);
  const isWeb = type === 'http' || type === 'https';
  const problems: string[] = [];
  if (protocol === 'udp' && isWeb && check.port === undefined) {
    problems.push(`${path}.type: ${type} contradicts ${frontendPath}.protocol: udp`);
  }
  for (const key of fieldsForbiddenBy(type)) {
    if (check[key] !== undefined)
      problems.push(`${path}.${key}: contradicts ${path}.type: ${type}`);
  }
  const isVerified = check.caFile !== undefined || check.trust === 'system';
  return [
    ...problems,
    ...trustProblems(path, check),
    ...credentialProblems(path, check, isVerified),
  ];
}

export interface TrustDraft {
  readonly caFile?: string | undefined;
  readonly trust?: 'system' | 'none' | undefined;
  readonly serverName?: string | undefined;
}

function trustProblems(path: string, { caFile, trust }: TrustDraft): string[] {
  if (caFile === undefined || trust === undefined) return [];
  return [`${path}.trust: contradicts ${path}.caFile; set only one`];
}

function httpProblems(path: string, frontend: FrontendDraft): string[] {
  const { dataPath, http } = frontend;
  if (dataPath !== 'http') {
    return http === undefined ? [] : [`${path}.http: contradicts ${path}.dataPath: ${dataPath}`];
  }
  const problems: string[] = [];
  const { backendTls, terminateKubernetesApi = false } = http ?? {};
  if (backendTls !== undefined) {
    const hasTrust = backendTls.caFile !== undefined || backendTls.trust !== undefined;
    if (!hasTrust) problems.push(`${path}.http.backendTls: must have caFile or trust`);
    problems.push(...trustProblems(`${path}.http.backendTls`, backendTls));
  }
  if (isKubernetesApi(frontend) && !terminateKubernetesApi) {
    problems.push(
      `${path}.dataPath: http terminates TLS, which breaks the client certificate ` +
        'authentication that kubeadm, kubelets and admin kubeconfigs use at the Kubernetes ' +
        `API; use auto, or set ${path}.http.terminateKubernetesApi: true`,
    );
  }
  return problems;
}

/** One line for each item whose key an earlier item has. */
function repeated<T>(
  path: string,
  field: string | null,
  items: readonly (T | null)[],
  keyOf: (item: T) => string,
): string[] {
  const suffix = field === null ? '' : `.${field}`;
  const seen = new Map<string, number>();
  const problems: string[] = [];
  for (const [index, item] of items.entries()) {
    if (item === null) continue;
    const key = keyOf(item);
    const before = seen.get(key);
    if (before === undefined) seen.set(key, index);
    else {
      problems.push(
        `${path}[${index}]${suffix}: repeats ${path}[${before}]${suffix} (both are ${key})`,
      );
    }
  }
  return problems;
}
