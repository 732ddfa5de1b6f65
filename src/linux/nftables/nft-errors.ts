/** Describes why a run of nft(8) has failed. Pure. */
import { errorCode, OperatingError } from '../../base/errors.ts';

const crashSignals: readonly string[] = ['SIGSEGV', 'SIGBUS', 'SIGABRT', 'SIGILL', 'SIGFPE'];

export interface NftOutcome {
  readonly error?: Error | undefined;
  readonly signal: string | null;
  readonly stderr: string | null;
}

/**
 * Whether the nft program itself is missing or has crashed, as opposed to nft or the kernel having
 * rejected a script.
 */
export function isNftFault(error: unknown): error is OperatingError {
  return errorCode(error) === 'nft-crashed' || errorCode(error) === 'nft-missing';
}

export function nftMissing(cause: Error | undefined): OperatingError {
  return new OperatingError({
    code: 'nft-missing',
    message: 'the program nft is not installed',
    hint: 'install the package nftables',
    cause,
  });
}

/** @param program the program's name for the message, with its version if that is known */
export function nftCrashed(signal: string, program = 'nft'): OperatingError {
  return new OperatingError({
    code: 'nft-crashed',
    message: `${program} crashes with ${signal}`,
    hint: 'install nftables 1.1.2 or later: older versions crash on the sets of a newer one, in any table',
    podHint: 'upgrade the image: an nft can crash on the sets of a newer one, in any table',
    facts: { signal },
  });
}

export function nftFailure(
  { error, signal, stderr }: NftOutcome,
  timeoutMs: number,
): OperatingError {
  if (errorCode(error) === 'ENOENT') return nftMissing(error);
  if (errorCode(error) === 'ETIMEDOUT' || errorCode(error) === 'ABORT_ERR') {
    return new OperatingError({
      code: 'nft-slow',
      message: `nft did not load a ruleset within ${timeoutMs / 1_000} s`,
      hint: 'check whether this host is overloaded or its ruleset is very large',
      cause: error,
    });
  }
  if (signal !== null && crashSignals.includes(signal)) return nftCrashed(signal);
  const reason = stderr?.trim().split('\n')[0] || error?.message || 'it gave no reason';
  return new OperatingError({
    code: 'nft-failed',
    message: signal === null ? `nft refused a ruleset: ${reason}` : `nft was ended by ${signal}`,
    cause: error,
  });
}
