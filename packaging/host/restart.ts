/**
 * Restarts the agent after an upgrade: in its turn, after moving the VIP to another host, and only
 * if the cluster can spare this one.
 */
import { spawnSync } from 'node:child_process';
import { describeError } from '../../src/base/errors.ts';
import type { StopPreparation } from '../../src/cli/stop-turn.ts';
import { readAgentConfigIfThere } from '../../src/config/agent-file.ts';
import { pathsFor } from '../../src/config/paths.ts';
import { command, isThere } from './places.ts';

const service = 'holdfast.service';
const worker = 'holdfast-local.service';
const byHand = 'once that is resolved, run `holdfast restart`; add --yes if downtime is acceptable';

export const hasSystemd = (): boolean => isThere('/run/systemd/system');

/** Returns false if the new version has failed to start, or would fail at its next start. */
export async function restartAgent(): Promise<boolean> {
  if (!hasSystemd()) return true;
  run('systemctl', 'daemon-reload');
  // Its clients reconnect immediately, and it serves from its cached list.
  run('systemctl', 'try-restart', worker);
  if (run('systemctl', 'is-active', '--quiet', service).status !== 0) return true;
  if (!(await acceptsConfig())) return false;
  const { stdout } = spawnSync(command, ['restart', '-o', 'json'], {
    encoding: 'utf8',
    stdio: ['ignore', 'pipe', 'inherit'],
  });
  // Without a result, the command has printed why the agent failed to start.
  if (!stdout) return false;
  const { ok, reason, successor } = JSON.parse(stdout) as StopPreparation;
  if (successor !== undefined)
    console.log(`holdfast: ${successor} is now the leader; restarting this host's agent`);
  return ok || later(reason);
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

function later(reason: string): true {
  console.log(`holdfast: the agent is still running the old version: ${reason.trim()}`);
  console.log('  `holdfast status` names the remedy for a member that is down or cannot write');
  console.log(`  ${byHand}`);
  return true;
}

function run(program: string, ...args: readonly string[]) {
  return spawnSync(program, args, { encoding: 'utf8' });
}
