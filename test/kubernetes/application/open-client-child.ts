/** Clients that keep their connections open, and reconnect only when those end. */
import { once } from 'node:events';
import { Agent, get, type IncomingMessage } from 'node:http';
import { type ClientHttp2Session, connect as connectHttp2 } from 'node:http2';
import { connect, type Socket } from 'node:net';
import { lasting, monotonicMs } from '../../lab/harness/clock.ts';
import { serveStation, stationConfig } from '../../lab/harness/programs/station-child.ts';

/** That none of them uses one pod of three happens once in 17,000 times. */
const CLIENTS_PER_GROUP = 24;
const EVERY_MS = 2_000;
/** As in Go's HTTP client. */
const TCP_KEEPALIVE_MS = 15_000;

export interface Group {
  readonly name: string;
  readonly kind: 'keep-alive' | 'HTTP/2' | 'long poll';
  readonly address: string;
  readonly path: string;
  /** No survivor may know these connections, so the clients use TCP keepalive. */
  readonly bypassesSurvivors?: true;
}

export interface OpenConfig {
  readonly groups: readonly Group[];
  /** Null for none. Long polls never have one. */
  readonly timeoutMs: number | null;
}

export interface Call {
  readonly startedAt: number;
  endedAt: number | null;
  error: string | null;
}

export interface GroupRecord extends Group {
  /** The calls of each client. */
  readonly clients: readonly (readonly Call[])[];
}

/** Resolves with the status of the complete response. */
type Sender = (signal: AbortSignal) => Promise<unknown>;

const { groups, timeoutMs } = stationConfig<OpenConfig>();

function dial({ address, bypassesSurvivors }: Group): Socket {
  return connect(80, address).setKeepAlive(bypassesSurvivors === true, TCP_KEEPALIVE_MS);
}

function http1Sender(group: Group): Sender {
  const agent = new Agent({ keepAlive: true });
  agent.createConnection = () => dial(group);
  // The default would turn on TCP keepalive.
  agent.keepSocketAlive = () => true;
  return async (signal) => {
    const reply = await new Promise<IncomingMessage>((resolve, reject) => {
      get({ host: group.address, path: group.path, agent, signal }, resolve).on('error', reject);
    });
    await reply.toArray();
    return reply.statusCode;
  };
}

/** A timeout cancels only the stream. */
function http2Sender(group: Group): Sender {
  let session: ClientHttp2Session | undefined;
  return async (signal) => {
    if (session === undefined || session.closed || session.destroyed) {
      session = connectHttp2(`http://${group.address}`, { createConnection: () => dial(group) });
      // Its streams report the error.
      session.on('error', () => undefined);
    }
    const stream = session.request({ ':path': group.path }, { signal });
    let status: unknown;
    stream.on('response', (headers) => {
      status = headers[':status'];
    });
    await once(stream.on('error', () => undefined).resume(), 'close', { signal });
    if (status === undefined) throw new Error('closed without a response');
    return status;
  };
}

async function call(group: Group, send: Sender, calls: Call[]): Promise<void> {
  const record: Call = { startedAt: monotonicMs(), endedAt: null, error: null };
  calls.push(record);
  const waitsForever = timeoutMs === null || group.kind === 'long poll';
  const signal = waitsForever ? new AbortController().signal : AbortSignal.timeout(timeoutMs);
  record.error = await send(signal).then(
    (status) => (status === 200 ? null : `HTTP ${status}`),
    ({ message }: Error) => (signal.aborted ? 'timeout' : message),
  );
  record.endedAt = monotonicMs();
}

async function runClient(group: Group, calls: Call[]): Promise<void> {
  const isMultiplexed = group.kind === 'HTTP/2';
  const send = isMultiplexed ? http2Sender(group) : http1Sender(group);
  await lasting(Math.random() * EVERY_MS);
  for (;;) {
    const ended = call(group, send, calls);
    await lasting(EVERY_MS);
    if (!isMultiplexed) await ended;
  }
}

const records = groups.map((group): GroupRecord => {
  const clients = Array.from({ length: CLIENTS_PER_GROUP }, (): Call[] => []);
  for (const calls of clients) void runClient(group, calls);
  return { ...group, clients };
});
serveStation({ records: () => records });
