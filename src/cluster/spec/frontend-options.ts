/** Validation of PROXY protocol, source allow-lists, backup servers and the check port. */
import { ipFamily } from '../../base/ip.ts';
import { sameData } from '../../base/same-data.ts';
import { MAX_BACKENDS } from './defaults.ts';
import type { FrontendDraft } from './schema.ts';
import type { FrontendSpec, HealthCheckSpec, Spec } from './spec.ts';

const MAX_ALLOWED_SOURCES_IN_TOTAL = 4_096;

/**
 * Whether this is an ordinary HTTPS check without TLS settings. Such a check has no credentials
 * either, because credentials require a CA.
 */
export function isAnonymousCheck(
  check: Pick<HealthCheckSpec, 'type' | 'expectStatus' | 'caFile' | 'systemTrust' | 'serverName'>,
): boolean {
  const hasTlsSettings = check.caFile !== null || check.systemTrust || check.serverName !== null;
  return check.type === 'https' && check.expectStatus === 200 && !hasTlsSettings;
}

/** The optional fields of a check, without those that are unset. */
export function checkOptionsOf(check: {
  readonly host?: string | undefined;
  readonly port?: number | undefined;
  readonly proxyProtocol?: boolean | undefined;
}): Pick<HealthCheckSpec, 'host' | 'port' | 'proxyProtocol'> {
  const { host, port, proxyProtocol } = check;
  return {
    ...(host !== undefined && { host }),
    ...(port !== undefined && { port }),
    ...(proxyProtocol !== undefined && { proxyProtocol }),
  };
}

export function optionProblems(
  path: string,
  frontend: FrontendDraft,
  checkType: HealthCheckSpec['type'],
): string[] {
  const { dataPath, protocol, vip, allowedSources, healthCheck, backends } = frontend;
  const sendsHeader = frontend.proxyProtocol !== undefined;
  const backupIndex = backends.static.findIndex(({ backup }) => backup === true);
  const backup = `backends.static[${backupIndex}].backup`;
  const unchecked = `contradicts ${path}.healthCheck.type: none`;
  const unsupported = `dataPath ${dataPath} does not support it`;
  const rules: readonly (readonly [isViolated: boolean, problem: string])[] = [
    [sendsHeader && protocol === 'udp', `proxyProtocol: contradicts ${path}.protocol: udp`],
    [
      sendsHeader && dataPath !== 'auto' && dataPath !== 'proxy',
      `proxyProtocol: ${unsupported}; use auto or proxy`,
    ],
    [
      !sendsHeader && healthCheck.proxyProtocol !== undefined,
      `healthCheck.proxyProtocol: requires ${path}.proxyProtocol`,
    ],
    [
      allowedSources !== undefined && dataPath === 'none',
      `allowedSources: ${unsupported}; use auto, or the host firewall`,
    ],
    [
      allowedSources?.every((source) => source.includes(':') !== vip.includes(':')) === true,
      `allowedSources: has no IPv${ipFamily(vip)} entry, so no client could reach ${vip}`,
    ],
    [
      backupIndex >= 0 && (dataPath === 'relay' || dataPath === 'none'),
      `${backup}: ${unsupported}; use auto`,
    ],
    [backupIndex >= 0 && checkType === 'none', `${backup}: ${unchecked}, which detects no failure`],
  ];
  return rules.flatMap(([isViolated, problem]) => (isViolated ? [`${path}.${problem}`] : []));
}

export function tooManySources(frontends: readonly (FrontendDraft | null)[]): string[] {
  const total = frontends.reduce((sum, each) => sum + (each?.allowedSources?.length ?? 0), 0);
  if (total <= MAX_ALLOWED_SOURCES_IN_TOTAL) return [];
  const limit = `at most ${MAX_ALLOWED_SOURCES_IN_TOTAL} allowedSources in total`;
  return [`spec.frontends: must have ${limit} (has ${total})`];
}

export function countBackends(frontends: readonly (FrontendDraft | FrontendSpec | null)[]): number {
  return frontends.reduce((sum, each) => sum + (each?.backends.static.length ?? 0), 0);
}

export function tooManyBackends(
  frontends: readonly (FrontendDraft | null)[],
  former = Infinity,
): string[] {
  const total = countBackends(frontends);
  if (total <= Math.max(MAX_BACKENDS, former)) return [];
  return [
    `spec.frontends: must have at most ${MAX_BACKENDS} static backends in total (has ${total})`,
  ];
}

/**
 * Whether every member can connect to this frontend to test that its VIP is reachable. That needs
 * TCP, and no `allowedSources`, which might exclude the member.
 */
export function isOpenToMembers({ protocol, allowedSources }: FrontendSpec): boolean {
  return protocol === 'tcp' && allowedSources === undefined;
}

/**
 * A warning for each frontend that gives its backends different weights although its scheduler,
 * `round-robin`, ignores weights.
 */
export function ignoredWeights(frontends: readonly FrontendSpec[]): string[] {
  return frontends.flatMap(({ name, scheduler, backends }) => {
    // Members have weight 1.
    const weights = backends.static.map(({ weight }) => weight);
    if (backends.members !== null) weights.push(1);
    if (scheduler !== 'round-robin' || new Set(weights).size < 2) return [];
    return [
      `frontend ${name} uses round-robin, which ignores the backends' weights; ` +
        'set `scheduler: weighted` with `holdfast apply`',
    ];
  });
}

/**
 * A warning for each frontend of a new VIP whose settings differ from those of the same port on an
 * older VIP. For example, it would serve the clients that the older one's `allowedSources` bars.
 */
export function unlikeFrontends(before: Spec, { frontends }: Spec): string[] {
  const older = new Set(before.vips.map(({ address }) => address));
  return frontends.flatMap((added) => {
    if (older.has(added.vip)) return [];
    const { port, protocol } = added;
    const model = frontends.find(
      (it) => older.has(it.vip) && it.port === port && it.protocol === protocol,
    );
    if (model === undefined) return [];
    const { name, vip, ...settings } = { ...added, ...model };
    const fields = (Object.keys(settings) as (keyof FrontendSpec)[]).filter(
      (it) => !sameData(added[it], model[it]),
    );
    if (fields.length === 0) return [];
    return (
      `the frontend ${added.name} of the new VIP ${added.vip} differs from ${name} in ` +
      `${fields.join(', ')}; to give it the same settings, name it in the spec too`
    );
  });
}

/** The frontends with `dataPath: none`, whose backends are neither checked nor used. */
export function unbalancedNames({ frontends }: Spec): ReadonlySet<string> {
  return new Set(frontends.flatMap(({ name, dataPath }) => (dataPath === 'none' ? name : [])));
}
