/** The server of partner.ts: answers caller-child.ts, and records the source of what it sends. */
import { createSocket, type Socket as UdpSocket } from 'node:dgram';
import { once } from 'node:events';
import { createServer, type Socket } from 'node:net';
import { createInterface } from 'node:readline';
import { serveStation, stationConfig } from './station-child.ts';

export interface PartnerConfig {
  readonly addresses: readonly string[];
  readonly port: number;
}

export interface Source {
  readonly address: string;
  readonly port: number;
}

export interface Flow {
  readonly caller: string;
  readonly protocol: 'tcp' | 'udp';
  /** The partner's address. */
  readonly to: string;
  /** One for each change of the address or the port. A new TCP connection has a new port. */
  readonly sources: Source[];
  /** The replies that the caller has received. */
  replies: number;
  /** For the latest messages, how many earlier ones had no reply: lost, or still on their way. */
  unanswered: number[];
}

const RECENT_MESSAGES = 25;

const { addresses, port } = stationConfig<PartnerConfig>();
const flows = new Map<string, Flow>();
const sockets = new Set<Socket>();
const udpSockets: UdpSocket[] = [];

function record(protocol: Flow['protocol'], to: string, source: Source, message: string): void {
  const [caller = '', sent, replies] = message.split(' ');
  const key = `${caller} ${protocol} ${to}`;
  const flow = flows.get(key) ?? { caller, protocol, to, sources: [], replies: 0, unanswered: [] };
  flows.set(key, flow);
  const last = flow.sources.at(-1);
  if (last?.address !== source.address || last.port !== source.port) flow.sources.push(source);
  flow.replies = Number(replies);
  flow.unanswered = [...flow.unanswered, Number(sent) - flow.replies].slice(-RECENT_MESSAGES);
}

for (const to of addresses) {
  const udp = createSocket(to.includes(':') ? 'udp6' : 'udp4').on('error', () => undefined);
  udp.on('message', (message, from) => {
    record('udp', to, { address: from.address, port: from.port }, String(message));
    udp.send('.', from.port, from.address);
  });
  await once(udp.bind(port, to), 'listening');
  udpSockets.push(udp);
  const tcp = createServer({ noDelay: true }, (socket) => {
    const source = { address: `${socket.remoteAddress}`, port: socket.remotePort ?? 0 };
    sockets.add(socket.on('close', () => sockets.delete(socket)));
    createInterface(socket)
      .on('error', () => undefined)
      .on('line', (line) => {
        record('tcp', to, source, line);
        socket.write('.');
      });
  });
  await once(tcp.listen(port, to), 'listening');
}

serveStation({
  flows: () => [...flows.values()],
  greet: (targets) => {
    for (const [at, target] of (targets as readonly Source[]).entries())
      udpSockets[at]?.send('.', target.port, target.address);
  },
  'refuse-others': (sources) => {
    for (const socket of sockets) {
      if (!(sources as readonly string[]).includes(`${socket.remoteAddress}`)) socket.destroy();
    }
  },
});
