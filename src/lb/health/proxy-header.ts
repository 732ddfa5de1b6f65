/** Starts the connections of health checks with a PROXY protocol header. */
import type { Agent } from 'node:http';
import { connect, type Socket } from 'node:net';
import type { HealthCheck } from '../ports.ts';
import { checkHeader } from '../proxy-protocol.ts';

/** Writes the header to a connected socket, if the check has one. */
export function sendHeader(socket: Socket, { proxyHeader }: HealthCheck): void {
  if (proxyHeader === undefined) return;
  const from = { address: socket.localAddress ?? '', port: socket.localPort ?? 0 };
  const to = { address: socket.remoteAddress ?? '', port: socket.remotePort ?? 0 };
  socket.write(checkHeader(proxyHeader, from, to));
}

/**
 * Makes `agent` send the header before any TLS or HTTP. A request therefore gets its socket only
 * after the socket has connected.
 */
export function withHeader(agent: Agent, check: HealthCheck): Agent {
  if (check.proxyHeader === undefined) return agent;
  const startTls = agent.createConnection.bind(agent);
  agent.createConnection = (options, done) => {
    // The probe's request cannot cancel this attempt to connect, so the attempt has a timeout of
    // its own. By then, the probe has long timed out.
    const timeout = 2 * check.timeoutMs;
    const socket = connect({ host: options.host ?? '', port: Number(options.port), timeout });
    const fail = (error: Error): void => done?.(error, socket);
    const giveUp = (): void => void socket.destroy(new Error('connect timed out'));
    socket.on('error', fail).once('timeout', giveUp);
    socket.once('connect', () => {
      socket.off('timeout', giveUp).setNoDelay();
      sendHeader(socket, check);
      const over = { ...options, socket };
      done?.(null, (check.type === 'https' && startTls(over)) || socket);
    });
    return undefined;
  };
  return agent;
}
