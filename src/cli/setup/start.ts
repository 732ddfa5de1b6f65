/** The last step of `init`, `join` and `bootstrap`: starts the unit, and prints what comes next. */
import { existsSync } from 'node:fs';
import { writeFile } from 'node:fs/promises';
import type { Command } from 'commander';
import { type Millis, sleep } from '../../base/clock.ts';
import { describeError, OperatingError } from '../../base/errors.ts';
import {
  type Context,
  dataDirSuffix,
  type OutputOptions,
  pathsOf,
  withAgent,
} from '../../cli-common/context.ts';
import { localSpec } from '../../cli-common/spec-change.ts';
import { UsageError } from '../../cli-common/usage.ts';
import { type ApiEndpoint, apiEndpointOf } from '../../cluster/distributions.ts';
import type { StatusDocument } from '../../cluster/status/document.ts';
import type { AgentConfig } from '../../config/agent-config.ts';
import { firstServerMark, type Paths } from '../../config/paths.ts';
import { chosenDistribution, type DistributionFlag, nextStepsText } from './distribution.ts';

export interface StartOptions extends OutputOptions, DistributionFlag {
  readonly now?: boolean;
}

const unit = 'holdfast.service';
const START_MS: Millis = 90_000;
/**
 * Once the member serves, the command waits this long for the verdict HEALTHY. It cannot wait for
 * ever, because a host whose API server is not running stays DEGRADED.
 */
const SETTLE_MS: Millis = 5_000;
const POLL_MS: Millis = 250;

export function withNow(command: Command): Command {
  return command.option('--now', 'enable and start the systemd unit, and wait for the member');
}

async function systemctl(...args: readonly string[]): Promise<string> {
  const { runTool } = await import('../../linux/process/tool.ts');
  return runTool('systemctl', args, { timeoutMs: START_MS });
}

/** Restarts the agent's unit, and resolves when the new agent has started. */
export async function restartUnit(): Promise<void> {
  await systemctl('restart', unit).catch((cause: unknown) => {
    throw new OperatingError({
      code: 'not-started',
      message: `the agent failed to start: ${describeError(cause)}`,
      hint: 'see `journalctl -u holdfast`',
    });
  });
}

/** Throws unless systemd runs this node's agent, so that {@link restartUnit} would restart it. */
export async function requireActiveUnit(options: OutputOptions): Promise<void> {
  if (options.dataDir !== undefined)
    throw new UsageError('an agent with --data-dir cannot be restarted: the unit does not run it');
  const state = await systemctl('show', '--property=ActiveState', unit).catch(describeError);
  if (state.trim() === 'ActiveState=active') return;
  throw new OperatingError({
    code: 'no-unit',
    message: `the systemd unit ${unit} does not run (${state.trim()}); nothing was changed`,
    hint: 'start it with `systemctl start holdfast`',
    podHint: 'delete the pod to restart it',
  });
}

/** Refuses a `--now` that cannot work, before anything is written. */
export async function checkNow(options: StartOptions): Promise<void> {
  if (options.now !== true) return;
  if (options.dataDir !== undefined)
    throw new UsageError('--now cannot be combined with --data-dir, which the unit does not use');
  const state = await systemctl('show', '--property=LoadState', unit).catch(describeError);
  if (state.trim() === 'LoadState=loaded') return;
  throw new OperatingError({
    code: 'no-unit',
    message: `--now needs the systemd unit ${unit} (${state.trim()}); nothing was changed`,
    hint: 'install the Holdfast package, or leave out --now and run `holdfast agent` yourself',
  });
}

/** How to start the agent by hand; empty with `--now`. */
export function startText(options: StartOptions): string {
  if (options.now === true) return '';
  const paths = pathsOf(options);
  const command =
    paths.given === null
      ? 'systemctl enable --now holdfast'
      : `holdfast agent${dataDirSuffix(paths)}`;
  return `Now start it on this host:\n  ${command}\n`;
}

/**
 * Starts the agent if `--now` was given, and prints the distribution's next steps.
 *
 * @param created the API's endpoint on the VIP, if this host has just created the cluster
 */
export async function finishSetup(
  context: Context,
  options: StartOptions,
  created: ApiEndpoint | null = null,
): Promise<void> {
  const distribution = chosenDistribution(options);
  if (distribution !== undefined) await noteDistribution(options, distribution.name);
  const printSection = (text: string): void => {
    if (options.output !== 'json') context.terminal.out(`\n${text}`);
  };
  let [api, isFirst] = [created, created !== null];
  if (options.now === true) {
    context.terminal.err('starting the agent …\n');
    // Without `--no-block`, systemctl waits for the agent's unit to start. That could deadlock if
    // this command itself runs in a systemd unit, such as cloud-init's.
    await systemctl('enable', '--now', '--no-block', unit).catch((cause: unknown) => {
      throw notStarted(`systemctl failed: ${describeError(cause)}`);
    });
    const status = await untilServing(context, options);
    const { headline, warningsText } = await import('../status-text.ts');
    const warnings = status.verdict === 'healthy' ? '' : warningsText(status);
    printSection(`${headline(status, context.clock.wallNow())}\n${warnings}`);
    const isControlPlane = status.self.role !== 'witness' && status.self.role !== 'speaker';
    api = isControlPlane ? await currentEndpoint(context, options, status) : null;
    isFirst = status.self.role === 'leader' && status.waitingFor != null;
  }
  if (distribution !== undefined && api !== null)
    printSection(nextStepsText(distribution, api, isFirst));
}

/**
 * A new cluster has a marker file until its first API server is healthy. This writes the
 * distribution's name into that file, so that `status` can say how to install that distribution.
 */
async function noteDistribution(options: StartOptions, name: string): Promise<void> {
  const { socket, ...paths } = pathsOf(options);
  const mark = firstServerMark(paths);
  // The file is written only while no agent runs. A running agent could delete the file between the
  // check and the write, and the write would then wrongly create it again.
  if (existsSync(mark) && !existsSync(socket)) await writeFile(mark, name);
}

async function currentEndpoint(
  context: Context,
  options: StartOptions,
  { members, self }: StatusDocument,
): Promise<ApiEndpoint | null> {
  const spec = await withAgent(context, options, localSpec);
  return apiEndpointOf(spec, members.find(({ name }) => name === self.name)?.address ?? '');
}

/** Waits until this member has a leader and every VIP a holder. */
export async function untilServing(
  context: Context,
  options: OutputOptions,
): Promise<StatusDocument> {
  const { clock } = context;
  const deadline = clock.now() + START_MS;
  let settledAt = deadline;
  for (;;) {
    // Only the agent is asked. The usual fallback of reading the status from disk would lock the
    // data directory that the agent is about to open.
    const status = await withAgent(context, options, (agent) =>
      agent.status({ linearizable: false }),
    ).catch(describeError);
    if (typeof status !== 'string' && isServing(status)) {
      settledAt = Math.min(settledAt, clock.now() + SETTLE_MS);
      if (status.verdict === 'healthy' || clock.now() >= settledAt) return status;
    } else if (clock.now() >= deadline) {
      const why = typeof status === 'string' ? status : (status.warnings[0] ?? 'no VIP holder');
      throw notStarted(`the member is not ready after ${START_MS / 1_000} s: ${why}`);
    }
    await sleep(clock, POLL_MS);
  }
}

function isServing({ verdict, cluster, vips }: StatusDocument): boolean {
  return verdict !== 'unknown' && cluster.quorum === true && vips.every(({ holder }) => holder);
}

function notStarted(why: string): OperatingError {
  return new OperatingError({
    code: 'not-started',
    message: `this host is prepared, but ${why}`,
    hint: 'see `journalctl -u holdfast`, then repeat the command',
  });
}

/** What `init`, `join` and `bootstrap` report with `-o json`. */
export interface Membership {
  readonly clusterId: string;
  readonly clusterName: string;
  readonly nodeId: string;
  readonly nodeName: string;
  readonly dataDir: string;
  readonly already: boolean;
}

export function membershipOf(
  { cluster, node }: AgentConfig,
  paths: Paths,
  already: boolean,
): Membership {
  return {
    clusterId: cluster.id,
    clusterName: cluster.name,
    nodeId: node.id,
    nodeName: node.name,
    dataDir: paths.dataDir,
    already,
  };
}

export function alreadyText({ cluster, node }: AgentConfig): string {
  return `already a member of ${cluster.name} as ${node.name}; nothing was changed\n`;
}
