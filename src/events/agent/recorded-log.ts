/**
 * Some lines of the agent's log are also events for `holdfast events`. This file copies those lines
 * to the event recorder, so that the code reports each of them only once.
 */
import { uptime } from 'node:os';
import type { Clock } from '../../base/clock.ts';
import type { Fields, Logger } from '../../base/log.ts';
import { Journal } from '../../storage/journal.ts';
import { kinds } from '../kinds.ts';
import { Recorder } from './recorder.ts';

/** A recorder that writes to `dir` once started, and a logger that feeds it. */
export function recorded(
  log: Logger,
  clock: Clock,
  dir: string,
): { readonly log: Logger; readonly recorder: Recorder } {
  const hostUptimeMs = () => uptime() * 1_000;
  const recorder = new Recorder({ clock, log, journal: new Journal(dir), hostUptimeMs });
  return { recorder, log: tapped(log, (event, fields) => recorder.note(event, fields)) };
}

/** Wraps `log`, and passes the lines that are events to `note`. */
export function tapped(log: Logger, note: (event: string, fields: Fields) => void): Logger {
  const line =
    (level: 'debug' | 'info' | 'warn' | 'error') =>
    (event: string, fields: Fields = {}): void => {
      log[level](event, fields);
      if (kinds[event] !== undefined) note(event, fields);
    };
  return {
    debug: line('debug'),
    info: line('info'),
    warn: line('warn'),
    error: line('error'),
    child: (fields) => tapped(log.child(fields), note),
  };
}
