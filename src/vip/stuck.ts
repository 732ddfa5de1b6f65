/** The failure after which only the end of the process is safe: an address that does not go. */
import { describeError, OperatingError } from '../base/errors.ts';

export function cannotLetGo(cause: unknown): OperatingError {
  return new OperatingError({
    code: 'vip-stuck',
    message: `the VIP could not be withdrawn: ${describeError(cause)}`,
    hint: 'the agent exits now, and `holdfast cleanup` removes what is left',
    cause,
  });
}
