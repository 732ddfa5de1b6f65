/** One way in which this host guards less than it could: what follows, why, and what helps. */
import { describeError, OperatingError } from '../../base/errors.ts';

/** `fence` is all of it; the parts follow. */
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
  /** What follows, then the reason in the words of the kernel or the tool. */
  readonly problem: string;
  readonly cure: string;
}

const RIGHTS_CURE = 'allow CAP_BPF and the bpf system call, as the packaged unit does';
const VERIFIER_CURE = "boot a kernel that accepts it, such as Debian 12's, and report the error";

/** For a program that could not be loaded: the verifier's refusal is no matter of rights. */
export function ebpfGap(guard: GuardName, follows: string, error: OperatingError): Gap {
  const byVerifier = error.code === 'fence-refused' || error.code === 'steering-refused';
  return gapOf(guard, follows, error, byVerifier ? VERIFIER_CURE : RIGHTS_CURE);
}

/** @param cure where the error itself knows none */
export function gapOf(guard: GuardName, follows: string, error: unknown, cure: string): Gap {
  if (!(error instanceof OperatingError)) {
    return { guard, problem: `${follows}: ${describeError(error)}`, cure };
  }
  // What the kernel refuses for want of rights has one hint for everything.
  const known = error.code === 'kernel-refused' ? undefined : error.hint;
  return { guard, problem: `${follows}: ${error.message}`, cure: known ?? cure };
}

export function realTimeGap(
  reason: string,
  remedy = 'start the agent with the packaged systemd unit',
): Gap {
  return gapOf('real-time', 'a busy host may cost the agent its lease', reason, remedy);
}
