/**
 * Describes a gap: a safety mechanism (a guard) that is missing on this host, with its consequence,
 * cause and remedy.
 */
import { describeError, OperatingError } from '../../base/errors.ts';

/** `fence` is the fence as a whole; the `fence-` names are its parts. */
export type GuardName =
  | 'fence'
  | 'fence-ebpf'
  | 'fence-nft'
  | 'fence-arp'
  | 'arp-announce'
  | 'steering'
  | 'real-time'
  | 'fence-watchdog';

export interface Gap {
  readonly guard: GuardName;
  /** The consequence, followed by the error message of the kernel or tool. */
  readonly problem: string;
  readonly remedy: string;
}

const CAPABILITY_REMEDY = 'allow CAP_BPF and the bpf system call, as the packaged unit does';
const VERIFIER_REMEDY = "boot a kernel that accepts it, such as Debian 12's, and report the error";

/**
 * The gap for an eBPF program that failed to load. If the kernel's verifier rejected it, more
 * privileges would not help, so the remedy differs.
 */
export function ebpfGap(guard: GuardName, follows: string, error: OperatingError): Gap {
  const byVerifier = error.code === 'fence-refused' || error.code === 'steering-refused';
  return gapOf(guard, follows, error, byVerifier ? VERIFIER_REMEDY : CAPABILITY_REMEDY);
}

/** @param remedy the remedy to use if the error has no hint */
export function gapOf(guard: GuardName, follows: string, error: unknown, remedy: string): Gap {
  if (!(error instanceof OperatingError)) {
    return { guard, problem: `${follows}: ${describeError(error)}`, remedy };
  }
  // The hint of a `kernel-refused` error is generic, so prefer the specific remedy.
  const known = error.code === 'kernel-refused' ? undefined : error.hint;
  return { guard, problem: `${follows}: ${error.message}`, remedy: known ?? remedy };
}

export function realTimeGap(
  reason: string,
  remedy = 'start the agent with the packaged systemd unit',
): Gap {
  return gapOf('real-time', 'a busy host may cost the agent its lease', reason, remedy);
}
