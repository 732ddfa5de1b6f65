/**
 * Restarts the agent after an upgrade: in its turn, after moving the VIP to another host, and only
 * if the cluster can spare this one.
 */
import { type SpawnSyncReturns, spawnSync } from 'node:child_process';
import { describeError } from '../../src/base/errors.ts';
import { readAgentConfigIfThere } from '../../src/config/agent-file.ts';
import { pathsFor } from '../../src/config/paths.ts';
import { command, isThere } from './places.ts';

const service = 'holdfast.service';
const worker = 'holdfast-local.service';
const byHand = `once that is resolved, or if downtime is acceptable: systemctl restart ${service}`;

/** For the restarts of all other members that are upgraded at the same time. */
const TURN_WITHIN_MS = 120_000;

export const hasSystemd = (): boolean => isThere('/run/systemd/system');

interface Status {
  readonly self: { readonly name: string; readonly role: string; readonly version: string };
  readonly members: readonly Status['self'][];
}

/** Returns false if the new version has failed to start, or would fail at its next start. */
export async function restartAgent(): Promise<boolean> {
  if (!hasSystemd()) return true;
  run('systemctl', 'daemon-reload');
  // Its clients reconnect immediately, and it serves from its cached list.
  run('systemctl', 'try-restart', worker);
  if (run('systemctl', 'is-active', '--quiet', service).status !== 0) return true;
  if (!(await acceptsConfig())) return false;
  const refusal = prepareStop();
  if (refusal !== null) return later(refusal);
  const restarted = run('systemctl', 'restart', service);
  if (restarted.status === 0) return true;
  console.error(`holdfast: the agent failed to start: see \`systemctl status ${service}\``);
  return false;
}

/**
 * The running agent may have accepted an `agent.yaml` that this version refuses, or the file may
 * have been edited since that agent started. A restart would then leave the host without an agent.
 */
async function acceptsConfig(): Promise<boolean> {
  try {
    await readAgentConfigIfThere(pathsFor(null).config);
    return true;
  } catch (error) {
    console.error(`holdfast: the agent is still running the old version: ${describeError(error)}`);
    console.error('  to finish the upgrade, install the package again once the file is correct');
    return false;
  }
}

/** Returns null once this member has the turn and is not the leader, or else why it has not. */
function prepareStop(): string | null {
  const deadline = performance.now() + TURN_WITHIN_MS;
  let lastRefusal = 'it is still the leader';
  for (;;) {
    const turn = reserve(deadline);
    const reply = run(command, 'status', '-o', 'json');
    if (reply.status !== 0) return reply.stderr;
    const status = JSON.parse(reply.stdout) as Status;
    if (turn.status !== 0) {
      // Like a pod, a member without a vote stops anyway once it has waited.
      const hasNoVote = ['speaker', 'learner'].includes(status.self.role);
      if (hasNoVote && run(command, 'member', 'can-stop').status === 0) return null;
      return turn.stdout || 'it did not get its turn to stop';
    }
    if (status.self.role !== 'leader') return null;
    if (performance.now() >= deadline) return lastRefusal;
    // The next round asks the successor to confirm the turn.
    const moved = transfer(status);
    if (moved.status === 0)
      console.log(`holdfast: ${moved.stdout.trim()}; restarting this host's agent`);
    else lastRefusal = moved.stderr;
  }
}

function reserve(deadline: number): SpawnSyncReturns<string> {
  const seconds = Math.max(1, Math.round((deadline - performance.now()) / 1_000));
  const args = ['member', 'can-stop', '--reserve', '--timeout', `${seconds}s`];
  return spawnSync(command, args, { encoding: 'utf8', stdio: ['ignore', 'pipe', 'inherit'] });
}

/** Prefers a voter that has been upgraded, so that the VIP need not move again. */
function transfer({ self, members }: Status): SpawnSyncReturns<string> {
  const upgraded = members.find((it) => it.role === 'voter' && it.version !== self.version);
  const moved = upgraded && run(command, 'transfer', upgraded.name);
  return moved?.status === 0 ? moved : run(command, 'transfer');
}

function later(reason: string): true {
  console.log(`holdfast: the agent is still running the old version: ${reason.trim()}`);
  console.log('  `holdfast status` names the remedy for a member that is down or cannot write');
  console.log(`  ${byHand}`);
  return true;
}

function run(program: string, ...args: readonly string[]) {
  return spawnSync(program, args, { encoding: 'utf8' });
}
