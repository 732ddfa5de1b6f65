/**
 * Helpers that the migration steps share. They talk to the agent, check its status, and run the
 * commands of the *old tool*, the one that Holdfast replaces.
 */
import { type Clock, type Millis, sleep } from '../../base/clock.ts';
import { describeError, OperatingError } from '../../base/errors.ts';
import { nowhere } from '../../base/interface-selector.ts';
import type { Operations } from '../../cluster/operations.ts';
import type { StatusDocument } from '../../cluster/status/document.ts';
import type { Paths } from '../../config/paths.ts';
import { runTool } from '../../linux/process/tool.ts';

export interface MigrationDeps {
  readonly clock: Clock;
  readonly agent: Operations;
  readonly paths: Paths;
  /** Prints progress. */
  readonly printLine: (sentence: string) => void;
}

const POLL_MS: Millis = 50;

export interface Wait {
  readonly withinMs: Millis;
  /** The polling interval. Set it lower if clients are waiting. */
  readonly everyMs?: Millis;
  /** The message of the refusal that is thrown if the condition is not met in time. */
  readonly problem: () => string;
  readonly hint: string;
}

/**
 * Polls until `condition` is true. If a request to the agent times out, it is tried again, because
 * one late reply from a busy agent must not make the migration fail and be undone.
 */
export async function waitUntil(
  clock: Clock,
  condition: () => Promise<boolean> | boolean,
  { withinMs, problem, hint, everyMs = POLL_MS }: Wait,
): Promise<void> {
  const until = clock.now() + withinMs;
  for (;;) {
    try {
      if (await condition()) return;
    } catch (error) {
      const isLate = error instanceof OperatingError && error.code === 'timeout';
      if (!isLate || clock.now() >= until) throw error;
    }
    if (clock.now() >= until) throw refusal(problem(), hint);
    await sleep(clock, everyMs);
  }
}

/** Reads the agent's own view of the status, which works even without a quorum. */
export function readStatus({ agent }: MigrationDeps): Promise<StatusDocument> {
  return agent.status({ linearizable: false });
}

/** Whether the cluster has taken over all of these VIPs, on any member. */
export function hasTaken({ vips }: StatusDocument, addresses: readonly string[]): boolean {
  return addresses.every((address) =>
    vips.some((vip) => vip.address === address && vip.interface !== nowhere),
  );
}

/**
 * Waits until each VIP has a holder. The holder need not be this host, which may have been too busy
 * and have passed the VIPs to another member.
 */
export async function waitForHolder(
  deps: MigrationDeps,
  vips: readonly string[],
  withinMs: Millis = 10_000,
): Promise<void> {
  const isHeld = async (): Promise<boolean> => {
    const held = (await readStatus(deps)).vips.filter(({ holder }) => holder !== null);
    const addresses = new Set(held.map(({ address }) => address));
    return vips.every((vip) => addresses.has(vip));
  };
  await waitUntil(deps.clock, isHeld, {
    withinMs,
    problem: () => 'no member could hold the VIP',
    hint: 'see `holdfast status`',
  });
}

/** Makes this host the leader, so that the next steps do not depend on another host. */
export async function leadHere(deps: MigrationDeps): Promise<void> {
  const { self, cluster } = await readStatus(deps);
  if (cluster.leader === self.name) return;
  deps.printLine(`transferring leadership to ${self.name} …`);
  await deps.agent.transfer(self.name);
  await waitUntil(deps.clock, async () => (await readStatus(deps)).cluster.leader === self.name, {
    withinMs: 10_000,
    problem: () => `${self.name} is not the leader`,
    hint: 'see `holdfast status`, and try again',
  });
}

/** Requires a quorum with all members reachable. */
export function requireHealthyCluster({ members, cluster }: StatusDocument): void {
  if (cluster.quorum !== true) throw refusal('the cluster has no quorum', 'see `holdfast status`');
  const missing = members.find(({ reachable }) => reachable === false);
  if (missing !== undefined) {
    throw refusal(`${missing.name} does not answer`, 'restore that member, then run this again');
  }
}

/** Requires this host to be an undrained voter. */
export function requireVoter({ members, self }: StatusDocument): void {
  const own = members.find(({ name }) => name === self.name);
  if (own?.role !== 'voter') {
    throw refusal(`${self.name} is not a voter`, 'begin on a voter: see `holdfast member list`');
  }
  if (own.draining)
    throw refusal(`${self.name} is drained`, `\`holdfast member undrain\` it first`);
}

export function refusal(message: string, hint: string): OperatingError {
  return new OperatingError({ code: 'migration-refused', message, hint });
}

/** Runs a command that starts, stops or disables the old tool. */
export async function serve(command: string): Promise<void> {
  try {
    await runTool('sh', ['-c', command]);
  } catch (error) {
    throw new OperatingError({
      code: 'old-tool-stuck',
      message: `\`${command}\` failed: ${describeError(error)}`,
      hint: 'fix the cause, then run this again',
      cause: error,
    });
  }
}
