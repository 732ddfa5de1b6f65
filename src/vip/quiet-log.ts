/** The logger for the controllers of Service VIPs and ECMP VIPs. */
import type { Logger } from '../base/log.ts';

/**
 * A controller logs events such as `vip.claimed`, which readers of the log take for a move of the
 * leader's VIP. This logger replaces `vip.` with `prefix`. It also lowers the lines to debug level,
 * since a host can hold very many of these VIPs. Lines about the fence become warnings.
 */
export function quiet(log: Logger, prefix: string): Logger {
  const line: Logger['debug'] = (event, fields) => {
    const level = event.startsWith('vip.fence') ? 'warn' : 'debug';
    log[level](event.replace('vip.', prefix), fields);
  };
  return {
    debug: line,
    info: line,
    warn: line,
    error: line,
    child: (fields) => quiet(log.child(fields), prefix),
  };
}
