/**
 * Ends idle connections of a VIP, at both ends. The kernel's table says how long each was silent:
 * with every packet, its time to be forgotten begins anew.
 *
 * Where an end is a socket of this host, that is ended, and its reset tells the other one. Where
 * both ends are elsewhere, both are made to speak (nudge.ts), and are answered that nobody knows
 * their connection.
 */
import type { ForwardBackend, ForwardPlan, IdleLimit } from '../../lb/ports.ts';
import { readSetting } from '../host/settings.ts';
import { nudge } from '../packets/nudge.ts';
import type { Connection, Conntrack } from './conntrack.ts';
import { SocketDiag } from './socket-diag.ts';

const TIMEOUT = 'net/netfilter/nf_conntrack_tcp_timeout';

export interface IdleConnections {
  readonly frontend: Pick<ForwardPlan, 'address' | 'port' | 'protocol'>;
  readonly backend: Pick<ForwardBackend, 'address' | 'port'>;
  readonly limit: IdleLimit;
  /** Whether this host may speak in the VIP's name, and forgets what it forwards. */
  readonly mayNudge: boolean;
  /** Stops forwarding these connections, if deleting their conntrack entries does not. */
  readonly intercept?: (connections: readonly Connection[]) => Promise<void>;
}

/** Returns how many have ended. */
export async function endIdle(
  conntrack: Conntrack,
  { frontend, backend, limit, mayNudge, intercept }: IdleConnections,
): Promise<number> {
  if (frontend.protocol !== 'tcp') return 0;
  const silence = silenceOf();
  const idle: { readonly connection: Connection; readonly seconds: number }[] = [];
  await conntrack.to(frontend.address, 'tcp', (connection) => {
    const { to, answers, state, isAnswered } = connection;
    if (to.port !== frontend.port || state !== 'open' || !isAnswered) return;
    if (answers.address !== backend.address || answers.port !== backend.port) return;
    const seconds = silence(connection);
    if (seconds * 1_000 >= limit.silentMs) idle.push({ connection, seconds });
  });
  idle.sort((one, other) => other.seconds - one.seconds);
  const elsewhere: Connection[] = [];
  let ended = 0;
  const sockets = new SocketDiag();
  try {
    for (const { connection } of idle) {
      if (ended >= limit.connections) break;
      const { client, to, answers, returnsTo } = connection;
      const isHere = sockets.destroy(answers, returnsTo) || sockets.destroy(client, to);
      if (!isHere && !mayNudge) continue;
      if (!isHere) elsewhere.push(connection);
      ended++;
    }
  } finally {
    sockets.close();
  }
  if (elsewhere.length > 0) await intercept?.(elsewhere);
  await endElsewhere(conntrack, elsewhere);
  return ended;
}

async function endElsewhere(
  conntrack: Conntrack,
  connections: readonly Connection[],
): Promise<void> {
  await conntrack.drop(connections);
  nudge(connections);
  // As after sever(): else the same client's next connection would not be translated.
  conntrack.forget(connections);
  // This one is remembered, so that a firewall lets the server's answer in.
  nudge(connections.map(({ answers, returnsTo }) => ({ to: returnsTo, client: answers })));
}

/** For how many seconds nothing has moved on a connection, at least. */
function silenceOf(): (connection: Connection) => number {
  const whole = Number(readSetting(`${TIMEOUT}_established`));
  // While something that was sent waits for its acknowledgement, the kernel is less patient.
  const shorter = ['unacknowledged', 'max_retrans']
    .map((name) => Number(readSetting(`${TIMEOUT}_${name}`)))
    .filter((seconds) => seconds < whole);
  const busyBelow = Math.max(0, ...shorter);
  return ({ secondsLeft }) => (secondsLeft <= busyBelow ? 0 : Math.max(0, whole - secondsLeft - 1));
}
