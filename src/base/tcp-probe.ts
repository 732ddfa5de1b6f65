/** Connects to a TCP port with a timeout, optionally exchanges data, and closes the socket. */
import { connect, type Socket } from 'node:net';
import { type Clock, type Millis, within } from './clock.ts';
import { errorCode } from './errors.ts';

export interface TcpTarget {
  readonly address: string;
  readonly port: number;
  /** The local address. By default the kernel chooses. */
  readonly source?: string | null;
}

export type TcpOutcome<Reply> =
  /** `reply` is null if the caller asked for no exchange of data, or if the exchange timed out. */
  | { readonly kind: 'connected'; readonly reply: Reply | null }
  | { readonly kind: 'timeout' }
  | { readonly kind: 'error'; readonly code: string; readonly isDenied?: true };

/** The reason of a health check, or of a test of a VIP, whose connection {@link isDenial}. */
export const deniedHere = 'connect denied by a policy on this host';

/**
 * Whether this host forbade the connection before it sent a packet, as SELinux, AppArmor and
 * Landlock do. The errno alone does not show that, because a remote firewall that rejects an IPv6
 * connection causes EACCES too. Node.js names the local address only if connect() itself failed.
 * EPERM does not count, because Cilium and Calico return it for a Service without endpoints.
 */
export function isDenial(error: Error): boolean {
  return errorCode(error) === 'EACCES' && error.message.includes('- Local');
}

/** @param timeoutMs applies to the handshake, and again to the exchange */
export async function probeTcp<Reply = never>(
  clock: Clock,
  { address, port, source }: TcpTarget,
  timeoutMs: Millis,
  exchange?: (socket: Socket) => Promise<Reply>,
): Promise<TcpOutcome<Reply>> {
  const socket = connect({ host: address, port, ...(source && { localAddress: source }) });
  const handshake = new Promise<TcpOutcome<Reply>>((resolve) => {
    socket.once('connect', () => resolve({ kind: 'connected', reply: null }));
    socket.on('error', (error) =>
      resolve({
        kind: 'error',
        code: errorCode(error) ?? error.message,
        ...(isDenial(error) && { isDenied: true }),
      }),
    );
  });
  try {
    const outcome = (await within(clock, timeoutMs, handshake)) ?? { kind: 'timeout' };
    if (outcome.kind !== 'connected' || exchange === undefined) return outcome;
    const reply = exchange(socket);
    // `within` supplies the timeout, but would also turn an error of the exchange into null. Racing
    // it against `reply` itself lets such an error be thrown instead.
    return {
      kind: 'connected',
      reply: await Promise.race([reply, within(clock, timeoutMs, reply)]),
    };
  } finally {
    socket.destroy();
  }
}

/**
 * How a host answers a TCP handshake. Any error other than a refusal counts as `silent`, because it
 * may come from a router and not from the host.
 */
export async function tcpAnswer(
  clock: Clock,
  target: TcpTarget,
  timeoutMs: Millis,
): Promise<'accepts' | 'refuses' | 'silent'> {
  return answerOf(await probeTcp(clock, target, timeoutMs));
}

export type ProgramAnswer = 'responds' | 'accepts' | 'refuses' | 'silent';

/**
 * Like {@link tcpAnswer}, but also finds out whether a program is at work behind an open port. The
 * kernel completes a handshake for a hung program too. So this half-closes the connection, and the
 * result is `responds` if the program then closes it or sends anything.
 */
export async function programAnswer(
  clock: Clock,
  target: TcpTarget,
  timeoutMs: Millis,
): Promise<ProgramAnswer> {
  const halfClose = (socket: Socket): Promise<true> =>
    new Promise((resolve) => {
      const responded = (): void => resolve(true);
      socket.once('data', responded).once('close', responded).end();
    });
  const outcome = await probeTcp(clock, target, timeoutMs, halfClose);
  return outcome.kind === 'connected' && outcome.reply === true ? 'responds' : answerOf(outcome);
}

function answerOf(outcome: TcpOutcome<unknown>): 'accepts' | 'refuses' | 'silent' {
  if (outcome.kind === 'connected') return 'accepts';
  return outcome.kind === 'error' && outcome.code === 'ECONNREFUSED' ? 'refuses' : 'silent';
}

/** Whether a host's kernel responds at this port, if only by refusing the connection. */
export async function kernelAnswers(
  clock: Clock,
  target: TcpTarget,
  timeoutMs: Millis,
): Promise<boolean> {
  return (await tcpAnswer(clock, target, timeoutMs)) !== 'silent';
}
