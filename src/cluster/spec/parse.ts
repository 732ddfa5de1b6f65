/**
 * Parses the spec document (`apply -f`). Errors are reported together, one per line, with the
 * path of the offending key. The result is complete, canonical and consistent, so later code does
 * not validate it again.
 */

import type { z } from 'zod';
import { OperatingError } from '../../base/errors.ts';
import { atOnce, mapping, type Work } from '../../base/slices.ts';
import { STANDBY_FROM_ITEMS } from '../../base/thresholds.ts';
import {
  checkTypeOf,
  contradictions,
  type ParseOptions,
  type SoundParts,
  type TrustDraft,
} from './contradictions.ts';
import { credentialsOf } from './credentials.ts';
import { defaultHealthCheck, MAX_FRONTENDS, MAX_VIPS } from './defaults.ts';
import { checkOptionsOf } from './frontend-options.ts';
import { unlessDefault } from './member-repair.ts';
import { interfaceFields } from './pool-interfaces.ts';
import { completeSelection } from './pool-selection.ts';
import { completeAnnouncement, completeRouting, routingProblems } from './routing-document.ts';
import {
  addressSchema,
  type Draft,
  documentSchema,
  type FrontendDraft,
  frontendSchema,
  timingSchema,
  vipSchema,
} from './schema.ts';
import { explain } from './schema-issues.ts';
import type { FrontendSpec, HttpSpec, Spec, TlsTrustSpec } from './spec.ts';

export interface ParsedDocument {
  /** `metadata.name`, if given. */
  readonly clusterName: string | null;
  /**
   * `metadata.revision`: the revision of the spec that the author started from. If it is null, the
   * document may replace any revision.
   */
  readonly revision: number | null;
  readonly spec: Spec;
}

/**
 * @param document parsed YAML or JSON
 * @throws OperatingError `spec-invalid` with `facts.problems`, one line each.
 */
export function parseSpecDocument(document: unknown, options: ParseOptions = {}): ParsedDocument {
  return atOnce(parsingSpec(document, options));
}

/** After so many problems, the remaining frontends are not checked. */
const ENOUGH_PROBLEMS = 100;

/**
 * Whether parsing this document could block the main thread for so long that the lease runs out. If
 * so, the caller should first start the standby threads, which renew the lease while the main
 * thread is busy.
 */
export function isLargeDocument(document: unknown): boolean {
  const { vips, frontends } = lists(document);
  const lengthOf = (list: unknown): number => (Array.isArray(list) ? list.length : 0);
  let items = vips.length + frontends.length;
  for (const frontend of frontends) {
    items += lengthOf(fieldOf(fieldOf(frontend, 'backends'), 'static'));
    items += lengthOf(fieldOf(frontend, 'allowedSources'));
  }
  return items >= STANDBY_FROM_ITEMS;
}

/** Like {@link parseSpecDocument}, but can be interrupted after each frontend. */
export function* parsingSpec(document: unknown, options: ParseOptions): Work<ParsedDocument> {
  // Refuse lists that are too long before validating their items, because validating ten thousand
  // items would take seconds.
  const problems = tooMany(document);
  if (problems.length > 0) throw invalid(problems);
  const parse = <T>(schema: z.ZodType<T>, value: unknown, ...at: PropertyKey[]): T | null => {
    const { data, error } = schema.safeParse(value, { reportInput: true });
    for (const problem of explain(error?.issues ?? [], at)) problems.push(problem);
    return data ?? null;
  };
  const inputs = lists(document).frontends;
  const body = { ...Object(fieldOf(document, 'spec')), frontends: [] };
  const rest = parse(
    documentSchema,
    inputs.length > 0 ? { ...Object(document), spec: body } : document,
  );
  const drafts = yield* mapping(inputs.entries(), ([at, input]) =>
    problems.length < ENOUGH_PROBLEMS
      ? parse(frontendSchema, input, 'spec', 'frontends', at)
      : null,
  );
  const frontends = drafts.filter((draft) => draft !== null);
  if (rest === null || frontends.length < inputs.length) {
    throw invalid([...problems, ...(yield* contradictions(soundParts(document, drafts), options))]);
  }
  const spec = { ...rest.spec, frontends };
  problems.push(...(yield* contradictions(spec, options)), ...routingProblems(spec));
  if (problems.length > 0) throw invalid(problems);
  const { name = null, revision = null } = rest.metadata;
  return { clusterName: name, revision, spec: yield* complete(spec) };
}

function invalid(problems: readonly string[]): OperatingError {
  const more = problems.length > 1 ? ` (and ${problems.length - 1} more)` : '';
  return new OperatingError({
    code: 'spec-invalid',
    message: `the spec is not valid: ${problems[0]}${more}`,
    hint: 'nothing was changed; correct the document and apply it again',
    facts: { problems },
  });
}

/** The lists that exceed their limits, and are therefore not validated. */
function tooMany(document: unknown): string[] {
  const { vips, frontends } = lists(document);
  const rows = [
    ['spec.vips', vips.length, MAX_VIPS],
    ['spec.frontends', frontends.length, MAX_FRONTENDS],
  ] as const;
  return rows
    .filter(([, count, most]) => count > most)
    .map(([path, count, most]) => `${path}: must be at most ${most} items (has ${count})`);
}

/** The valid parts of a document that the schema rejects. */
function soundParts(document: unknown, drafts: SoundParts['frontends']): SoundParts {
  const { timing, vips, frontends } = lists(document);
  const sound = <T>(schema: z.ZodType<T>, value: unknown): T | null =>
    schema.safeParse(value).data ?? null;
  return {
    timing: sound(timingSchema, timing) ?? 'auto',
    vips: vips.map((vip) => sound(vipSchema, vip)),
    frontends: drafts,
    named: frontends.map((frontend) => sound(addressSchema, fieldOf(frontend, 'vip'))),
  };
}

function lists(document: unknown) {
  const spec = fieldOf(document, 'spec');
  const list = (key: string): readonly unknown[] => {
    const value = fieldOf(spec, key);
    return Array.isArray(value) ? value : [];
  };
  return { timing: fieldOf(spec, 'timing'), vips: list('vips'), frontends: list('frontends') };
}

function fieldOf(value: unknown, key: string): unknown {
  return typeof value === 'object' && value !== null ? Reflect.get(value, key) : undefined;
}

function timingValues(timing: Exclude<Draft['timing'], string>) {
  return { heartbeatMs: timing.heartbeat, promiseMs: timing.promise, jitterMs: timing.jitter };
}

function* complete(draft: Draft): Work<Spec> {
  return {
    timing: typeof draft.timing === 'string' ? draft.timing : timingValues(draft.timing),
    vips: draft.vips.map(({ services, ...vip }) => ({
      ...completeAnnouncement(vip),
      ...(services.length > 0 && { services: [...new Set(services)] }),
      interface: vip.interface ?? null,
    })),
    ...(draft.pools.length > 0 && {
      pools: draft.pools.map(
        ({
          dhcp,
          upnp,
          onQuorumLoss,
          spread,
          shared,
          probe,
          rebalance,
          egress,
          interfaces,
          gateway,
          ...pool
        }) => ({
          ...completeAnnouncement(completeSelection(pool)),
          ...interfaceFields(pool.interface === undefined ? (interfaces ?? []) : [pool.interface]),
          ...(gateway && gateway.length > 0 && { gateway }),
          ...(dhcp && { dhcp }),
          ...(upnp && { upnp }),
          ...(onQuorumLoss && { onQuorumLoss }),
          ...(spread && { spread }),
          ...(!probe && { probe }),
          ...(!rebalance && { rebalance }),
          ...(!egress && { egress }),
          ...(shared && { shared }),
        }),
      ),
    }),
    ...completeRouting(draft),
    ...unlessDefault({ enabled: draft.memberRepair.enabled, delayMs: draft.memberRepair.delay }),
    frontends: yield* mapping(
      draft.frontends,
      ({ proxyProtocol, allowedSources, ...frontend }) => ({
        ...frontend,
        ...(proxyProtocol && { proxyProtocol }),
        ...(allowedSources && { allowedSources: [...new Set(allowedSources)] }),
        backends: backendsOf(frontend.backends),
        healthCheck: {
          type: checkTypeOf(frontend),
          path: frontend.healthCheck.path ?? defaultHealthCheck.path,
          intervalMs: frontend.healthCheck.interval,
          timeoutMs: frontend.healthCheck.timeout,
          rise: frontend.healthCheck.rise,
          fall: frontend.healthCheck.fall,
          expectStatus: frontend.healthCheck.expectStatus ?? defaultHealthCheck.expectStatus,
          ...trustOf(frontend.healthCheck),
          ...credentialsOf(frontend.healthCheck),
          ...checkOptionsOf(frontend.healthCheck),
        },
        http: frontend.http === undefined ? null : httpOf(frontend.http),
      }),
    ),
  };
}

function backendsOf({
  allBackups,
  ...backends
}: FrontendDraft['backends']): FrontendSpec['backends'] {
  return {
    ...backends,
    members: backends.members ?? null,
    static: backends.static.map(({ backup, ...backend }) =>
      backup ? { ...backend, backup } : backend,
    ),
    ...(allBackups && { allBackups }),
  };
}

function trustOf({ caFile, trust, serverName: asked }: TrustDraft): TlsTrustSpec {
  return {
    caFile: caFile ?? null,
    systemTrust: trust === 'system',
    serverName: asked ?? null,
  };
}

function httpOf({
  tls,
  backendTls,
  terminateKubernetesApi,
}: NonNullable<FrontendDraft['http']>): HttpSpec {
  return {
    tls: tls ?? null,
    backendTls: backendTls === undefined ? null : trustOf(backendTls),
    terminateKubernetesApi,
  };
}
