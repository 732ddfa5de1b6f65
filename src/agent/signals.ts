/**
 * Operators send keepalived and HAProxy signals to make them reload or print statistics, and out of
 * habit they send the agent the same. By default these signals would end the agent without a
 * handover. SIGUSR1 never arrives here, because `--disable-sigusr1` in bin/holdfast blocks it.
 */
import { isatty } from 'node:tty';
import type { Logger } from '../base/log.ts';

const advice =
  'the agent reloads nothing; use `holdfast apply` for the spec, a restart for agent.yaml, and ' +
  '`holdfast status` for its state';

export function ignoreReloadSignals(log: Logger): void {
  const ignore = (signal: string): void => log.warn('agent.signal-ignored', { signal, advice });
  // For an agent that was started by hand, SIGHUP also means that its terminal has closed.
  process.on('SIGHUP', isatty(2) ? () => process.kill(process.pid, 'SIGTERM') : ignore);
  process.on('SIGUSR2', ignore);
}
