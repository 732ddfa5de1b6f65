/**
 * Read-modify-write of the spec. An edit is applied against the revision that was read, so it never
 * overwrites a concurrent change. On a conflict, it is retried on the new revision.
 */
import { errorCode } from '../base/errors.ts';
import type {
  ApplySpecRequest,
  ApplySpecResult,
  Operations,
  SpecDocument,
} from '../cluster/operations.ts';
import { ignoredWeights } from '../cluster/spec/frontend-options.ts';
import type { FrontendSpec, Spec } from '../cluster/spec/spec.ts';
import { type Context, type OutputOptions, print, withAgent } from './context.ts';
import type { SpecEdit } from './spec-edit.ts';

export interface EditOptions extends OutputOptions {
  readonly yes?: boolean;
  readonly dryRun?: boolean;
}

/** The operations that an edit needs. */
type SpecOperations = Pick<Operations, 'getSpec' | 'applySpec'>;

/** The maximum number of attempts when edits conflict. */
const MAX_ATTEMPTS = 5;

/** Edits the spec and prints what changed. */
export async function editSpec(
  context: Context,
  options: EditOptions,
  edit: SpecEdit,
): Promise<ApplySpecResult> {
  let changed: readonly FrontendSpec[] = [];
  const result = await withAgent(context, options, (agent) =>
    applyEditBy(withWarnings(context, agent), options, (spec) => {
      const edited = edit(spec);
      changed = [...new Set(edited.frontends).difference(new Set(spec.frontends))];
      return edited;
    }),
  );
  warnOfFrontends(context, changed);
  print(context, options, result, changesText(result, options.dryRun === true));
  return result;
}

/** The same operations, but an apply prints the leader's warnings. */
export function withWarnings(context: Context, agent: SpecOperations): SpecOperations {
  return {
    getSpec: (request) => agent.getSpec(request),
    applySpec: (request) => applyWithWarnings(context, agent, request),
  };
}

/** Edits the spec. */
export async function applyEdit(
  context: Context,
  options: EditOptions,
  edit: SpecEdit,
): Promise<ApplySpecResult> {
  return withAgent(context, options, (agent) => applyEditBy(agent, options, edit));
}

/** Edits the spec over an existing connection. */
export async function applyEditBy(
  agent: SpecOperations,
  how: Pick<EditOptions, 'dryRun' | 'yes'>,
  edit: SpecEdit,
): Promise<ApplySpecResult> {
  return (await prepareEdit(agent, how, edit))();
}

/**
 * Reads and edits the spec now, and returns a function that applies the result. Unless the spec
 * changes in between, that function needs only one call to the agent.
 */
export async function prepareEdit(
  agent: SpecOperations,
  { dryRun = false, yes = false }: Pick<EditOptions, 'dryRun' | 'yes'>,
  edit: SpecEdit,
): Promise<() => Promise<ApplySpecResult>> {
  const { parseSpecDocument } = await import('../cluster/spec/parse.ts');
  const { specToDocument } = await import('../cluster/spec/document.ts');
  const edited = async (): Promise<SpecDocument> => {
    const { clusterName, revision, spec } = parseSpecDocument(
      await agent.getSpec({ local: false }),
    );
    return specToDocument({
      clusterName: clusterName ?? '',
      revision: revision ?? 0,
      spec: edit(spec),
    });
  };
  let document = await edited();
  return async () => {
    for (let attempt = 1; ; attempt++) {
      try {
        return await agent.applySpec({ document, dryRun, yes });
      } catch (error) {
        if (errorCode(error) !== 'stale-revision' || attempt === MAX_ATTEMPTS) throw error;
      }
      document = await edited();
    }
  };
}

/**
 * Applies a spec document, and prints the leader's warnings about it. To print them before the
 * change is made, it needs a dry run first, which is slow for a large spec. All warnings concern
 * BGP, so the dry run is skipped unless the document mentions BGP.
 */
export async function applyWithWarnings(
  { terminal }: Context,
  agent: SpecOperations,
  request: ApplySpecRequest,
): Promise<ApplySpecResult> {
  const mentionsBgp = JSON.stringify(request.document ?? null).includes('"bgp"');
  const dryRun = request.dryRun || mentionsBgp;
  const first = await agent.applySpec({ ...request, dryRun });
  for (const warning of first.warnings ?? []) terminal.err(`warning: ${warning}\n`);
  return dryRun === request.dryRun ? first : agent.applySpec(request);
}

/** What an apply did, or would do. */
export function changesText(result: ApplySpecResult, dryRun: boolean): string {
  if (result.changes.length === 0) return `nothing to change (revision ${result.revision})\n`;
  const lines = result.changes.join('\n');
  const end = dryRun ? 'nothing was changed: this was a dry run' : `revision ${result.revision}`;
  return `${lines}\n${end}\n`;
}

/** Warns of frontend settings that are valid but probably not intended. */
export function warnOfFrontends({ terminal }: Context, frontends: readonly FrontendSpec[]): void {
  for (const warning of ignoredWeights(frontends)) terminal.err(`warning: ${warning}\n`);
}

/** This node's copy of the spec, which needs no quorum. */
export async function localSpec(agent: Pick<Operations, 'getSpec'>): Promise<Spec> {
  const { parseSpecDocument } = await import('../cluster/spec/parse.ts');
  return parseSpecDocument(await agent.getSpec({ local: true })).spec;
}
