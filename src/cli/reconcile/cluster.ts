/**
 * `holdfast reconcile cluster`: applies the arguments of `init` (init-changes.ts) and a partial
 * spec (partial-spec.ts) to the running cluster, in one change.
 *
 * Both need to know what the last run applied. The command prints that as its `record`. The caller
 * stores the record on every host that it reaches, and passes all that it finds to the next run.
 */
import { existsSync } from 'node:fs';
import * as z from 'zod';
import type { Millis } from '../../base/clock.ts';
import { OperatingError } from '../../base/errors.ts';
import { sameData } from '../../base/same-data.ts';
import { type Context, type ExitCode, print, withBusyAgent } from '../../cli-common/context.ts';
import {
  applyEditBy,
  applyWithWarnings,
  changesText,
  type EditOptions,
  warnOfFrontends,
} from '../../cli-common/spec-change.ts';
import type { SpecEdit } from '../../cli-common/spec-edit.ts';
import type { ApplySpecResult, Operations } from '../../cluster/operations.ts';
import { specBody } from '../../cluster/spec/document.ts';
import { parseSpecDocument } from '../../cluster/spec/parse.ts';
import { apiVersion } from '../../cluster/spec/schema.ts';
import type { Spec } from '../../cluster/spec/spec.ts';
import type { InitRequest } from '../../prepare/init.ts';
import { type InitOptions, registerInit, requestOf } from '../commands/init.ts';
import { warnOfPool } from '../commands/pool.ts';
import { type NewVip, obtainVips } from '../commands/vip.ts';
import { kubeconfigCandidates } from '../kubernetes/kubeconfig.ts';
import { withDetectedPorts } from '../setup/distribution.ts';
import { waitForYes } from '../stop-turn.ts';
import { isAt, missingVips, portsOf, vipsNamedBy, withInitChanges } from './init-changes.ts';
import { argumentsSchema, fieldsSchema, optionsOf, readVariables } from './input.ts';
import { interruptions } from './interruptions.ts';
import { withPartialSpec } from './partial-spec.ts';

export interface ClusterOptions extends EditOptions {
  readonly file: string;
}

/** The agents may have just been started, and not have a leader yet. */
const LEADER_WITHIN_MS: Millis = 30_000;

const recordSchema = z.object({
  /** Rises with each change of the variables. A host that was off has a lower one. */
  generation: z.int().min(0),
  initArgs: argumentsSchema.nullable(),
  spec: fieldsSchema,
});
type RunRecord = z.output<typeof recordSchema>;
const noRecord: RunRecord = { generation: 0, initArgs: null, spec: {} };

const variablesSchema = z.strictObject({
  initArgs: argumentsSchema.nullable().default(null),
  spec: fieldsSchema.default({}),
  /** The `--vip` that has created the cluster. Empty if no host knows it any more. */
  firstVips: z.string().default(''),
  /** The file that `kubernetes connect` will be given, if any. */
  kubeconfig: z.string().default(''),
  records: z
    .array(
      // Up to 0.14.0, the Ansible role stored only the arguments.
      z.union([recordSchema, argumentsSchema.transform((initArgs) => ({ ...noRecord, initArgs }))]),
    )
    .default([]),
});

/** The arguments of `init`, parsed. */
interface Init {
  readonly before: InitRequest;
  readonly now: InitRequest;
  readonly served: InitRequest;
}

export async function reconcileCluster(
  context: Context,
  options: ClusterOptions,
): Promise<ExitCode> {
  const { initArgs, spec, firstVips, kubeconfig, records } = await readVariables(
    context,
    options.file,
    variablesSchema,
  );
  const [last = noRecord] = records.toSorted((a, b) => b.generation - a.generation);
  const init = await parseInit(context, last.initArgs, initArgs, firstVips);
  const next = { ...last, initArgs: initArgs ?? last.initArgs, spec: { ...last.spec, ...spec } };
  const record = sameData(next, last) ? last : { ...next, generation: last.generation + 1 };
  const editWith = (obtained: readonly NewVip[]): SpecEdit => {
    return (live) => {
      const changed = init === null ? live : withInitChanges(live, { ...init, obtained });
      const body = withPartialSpec(specBody(changed), last.spec, spec, entriesOf(init, changed));
      return specIn({ apiVersion, kind: 'Cluster', spec: body });
    };
  };
  return withBusyAgent(context, options, async (agent): Promise<ExitCode> => {
    await untilLeader(context, agent);
    const live = specIn(await agent.getSpec({ local: false }));
    // The preview takes no DHCP lease, because the change may still be refused.
    const previewEdit = editWith(await newVips(context, init, live, true));
    const wanted = previewEdit(live);
    const harms = options.yes === true ? [] : interruptions(live, wanted);
    const dryRun = options.dryRun === true || harms.length > 0;
    const edit = dryRun ? previewEdit : editWith(await newVips(context, init, live, false));
    const result = await apply(context, agent, edit, { ...options, dryRun });
    await warnOfResult(context, init, live, edit(live));
    const awaitsKubernetes = await lacksKubernetes(context, agent, kubeconfig);
    print(context, options, { ...result, record, awaitsKubernetes }, changesText(result, dryRun));
    if (harms.length === 0) return 0;
    throw new OperatingError({
      code: 'needs-confirmation',
      message: `${harms.join('; ')}; nothing was changed`,
      hint: 'repeat it with --yes to confirm',
    });
  });
}

function specIn(document: unknown): Spec {
  return parseSpecDocument(document, { unsupportedDataPath: () => null }).spec;
}

async function untilLeader(context: Context, agent: Operations): Promise<void> {
  await waitForYes(context, LEADER_WITHIN_MS, async () => {
    await agent.getSpec({ local: false });
    return { ok: true, reason: '' };
  });
}

function apply(
  context: Context,
  agent: Operations,
  edit: SpecEdit,
  how: EditOptions,
): Promise<ApplySpecResult> {
  const operations: Pick<Operations, 'getSpec' | 'applySpec'> = {
    getSpec: (request) => agent.getSpec(request),
    applySpec: (request) => applyWithWarnings(context, agent, request),
  };
  return applyEditBy(operations, how, edit);
}

/** Null if the arguments say nothing about the spec. */
async function parseInit(
  context: Context,
  former: readonly string[] | null,
  args: readonly string[] | null,
  firstVips: string,
): Promise<Init | null> {
  if (args === null) return null;
  const parse = async (words: readonly string[]): Promise<readonly [InitRequest, InitRequest]> => {
    // The token file has served its purpose, and may be gone.
    const { tokenFile: _file, ...flags } = optionsOf<InitOptions>(context, registerInit, words);
    const request = await requestOf(context, { name: 'unused', ...flags });
    return [request, withDetectedPorts(flags, request)];
  };
  const [now, served] = await parse(args);
  // With `--beside`, the VIPs and their frontends are up to `holdfast migrate`.
  if (now.isBeside) return null;
  // Without a usable record, any difference may come from a command. Only a VIP with which the
  // cluster was not created counts as new then.
  const vips = now.vips.filter((text) => firstVips === '' || firstVips.split(',').includes(text));
  const [before = { ...now, vips }] = former === null ? [] : await parse(former).catch(() => []);
  return { before, now, served };
}

async function newVips(
  context: Context,
  init: Init | null,
  live: Spec,
  isDryRun: boolean,
): Promise<NewVip[]> {
  if (init === null) return [];
  const { before, now } = init;
  const vips: NewVip[] = [];
  const isNew = async ({ address }: NewVip): Promise<boolean> =>
    live.vips.every((vip) => vip.address !== address);
  for (const text of missingVips(now, live).filter((it) => !before.vips.includes(it)))
    vips.push(...(await obtainVips(context, text, now.interface, isDryRun ? null : isNew)));
  return vips;
}

/**
 * The paths of the entries that the arguments of `init` describe. The partial spec may adjust such
 * an entry, and the entry must not go when that adjustment is deleted.
 */
function entriesOf(init: Init | null, spec: Spec): ReadonlySet<string> {
  if (init === null) return new Set();
  const vips = vipsNamedBy(init.now, spec).map(({ address }) => address);
  const frontends = spec.frontends.filter((frontend) =>
    vips.some((vip) => portsOf(init.served).some((port) => isAt(frontend, vip, port))),
  );
  return new Set([
    ...vips.map((address) => `vips[${address}]`),
    ...frontends.map(({ name }) => `frontends[${name}]`),
    ...(init.now.routing?.peers ?? []).map(({ address }) => `bgp.peers[${address}]`),
  ]);
}

async function warnOfResult(
  context: Context,
  init: Init | null,
  live: Spec,
  wanted: Spec,
): Promise<void> {
  const changed = <T>(olds: readonly T[] = [], nows: readonly T[] = []): T[] =>
    nows.filter((entry) => !olds.some((old) => sameData(old, entry)));
  warnOfFrontends(context, changed(live.frontends, wanted.frontends));
  for (const pool of changed(live.pools, wanted.pools)) await warnOfPool(context, pool);
  if (init === null) return;
  const ports = vipsNamedBy(init.now, wanted).flatMap(({ address }) =>
    portsOf(init.now)
      .filter((port) => !wanted.frontends.some((frontend) => isAt(frontend, address, port)))
      .map((port) => `port ${port} on ${address}`),
  );
  const lacking = [...missingVips(init.now, wanted).map((text) => `the VIP ${text}`), ...ports];
  if (lacking.length === 0) return;
  context.terminal.err(
    `warning: the cluster lacks ${lacking.join(' and ')}; that stays so, because these arguments ` +
      'of `init` have not changed\n',
  );
}

/** Whether Kubernetes is still to be installed behind this cluster's VIP. */
async function lacksKubernetes(
  context: Context,
  agent: Operations,
  kubeconfig: string,
): Promise<boolean> {
  const files = kubeconfig === '' ? kubeconfigCandidates(context) : [kubeconfig];
  if (files.some((file) => existsSync(file))) return false;
  return (await agent.status({ linearizable: false })).waitingFor === 'first-api-server';
}
