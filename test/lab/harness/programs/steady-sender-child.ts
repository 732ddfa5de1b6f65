/** Sends to each address from one source port, ten times a second, as a syslog sender does. */
import { createSocket } from 'node:dgram';
import { serveStation, stationConfig } from './station-child.ts';

export interface SteadySenderConfig {
  readonly addresses: readonly string[];
  readonly port: number;
}

const SEND_EVERY_MS = 100;
const { addresses, port } = stationConfig<SteadySenderConfig>();
/** By address, the first word of the last reply. */
const servers: Record<string, string | undefined> = {};

for (const address of addresses) {
  const socket = createSocket(address.includes(':') ? 'udp6' : 'udp4');
  socket.on('message', (reply) => {
    servers[address] = String(reply).split(' ')[0];
  });
  setInterval(() => socket.send('?', port, address, () => undefined), SEND_EVERY_MS);
}
serveStation({ servers: () => servers });
