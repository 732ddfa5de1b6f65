/**
 * Resets idle connections of a VIP at both ends. The idle time is derived from the conntrack
 * timeout, which every packet restarts.
 *
 * If one end of a connection is a socket on this host, that socket is destroyed, and the kernel
 * sends a reset to the other end. If both ends are on other hosts, each is sent a packet that
 * provokes a TCP segment in reply (a *nudge*, see nudge.ts). This host answers that segment with a
 * reset.
 */

import type { AddressPort } from '../../base/ip.ts';
import type { FrontendEndpoint, IdleLimit } from '../../lb/ports.ts';
import { readSetting } from '../host/sysctls.ts';
import { nudge } from '../packets/nudge.ts';
import type { Connection, Conntrack } from './conntrack.ts';
import { SocketDiag } from './socket-diag.ts';

const TIMEOUT = 'net/netfilter/nf_conntrack_tcp_timeout';

export interface IdleConnections {
  readonly frontend: FrontendEndpoint;
  readonly backend: AddressPort;
  readonly limit: IdleLimit;
  /**
   * Whether connections whose ends are both on other hosts may be reset too. For that, this host
   * must be allowed to send from the VIP, and must be able to stop forwarding those connections.
   */
  readonly mayNudge: boolean;
  /**
   * Stops forwarding these connections. A data path supplies this if deleting their conntrack
   * entries is not enough to stop it.
   */
  readonly intercept?: (connections: readonly Connection[]) => Promise<void>;
}

/** Resets the idle connections from the frontend to the backend, and returns their number. */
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
  using sockets = new SocketDiag();
  for (const { connection } of idle) {
    if (ended >= limit.connections) break;
    const { client, to, answers, returnsTo } = connection;
    const isHere = sockets.destroy(answers, returnsTo) || sockets.destroy(client, to);
    if (!isHere && !mayNudge) continue;
    if (!isHere) elsewhere.push(connection);
    ended++;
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
  // The segments that the clients sent in reply to the nudge have created new conntrack entries,
  // without NAT. Delete them, as resetBackend() does. Otherwise a client's next connection from the
  // same port would match such an entry, and not be translated.
  conntrack.forget(connections);
  // Now provoke the server's end. The conntrack entry that this creates is kept, so that a firewall
  // accepts the server's reply.
  nudge(connections.map(({ answers, returnsTo }) => ({ to: returnsTo, client: answers })));
}

/** Returns a function that gives a lower bound of a connection's idle time, in seconds. */
function silenceOf(): (connection: Connection) => number {
  const whole = Number(readSetting(`${TIMEOUT}_established`));
  // conntrack uses shorter timeouts while data is unacknowledged.
  const shorter = ['unacknowledged', 'max_retrans']
    .map((name) => Number(readSetting(`${TIMEOUT}_${name}`)))
    .filter((seconds) => seconds < whole);
  const busyBelow = Math.max(0, ...shorter);
  return ({ secondsLeft }) => (secondsLeft <= busyBelow ? 0 : Math.max(0, whole - secondsLeft - 1));
}
