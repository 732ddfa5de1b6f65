/** A VIP given as a DNS name. The command resolves it once, and the spec stores the address. */
import { describeError, errorCode, OperatingError } from '../base/errors.ts';
import { isHostName } from '../base/host-name.ts';
import { canonicalIp, ipFamily } from '../base/ip.ts';
import { vipProblem } from '../cluster/spec/vip-address.ts';

/**
 * The canonical form of a DNS name; null if `text` is not one. The name must end in a domain such
 * as `.example`, so that a mistyped IP address is not looked up as a name.
 */
export function vipNameOf(text: string): string | null {
  const name = text.toLowerCase().replace(/\.$/, '');
  return isHostName(text) && /\.[a-z][^.]*$/.test(name) ? name : null;
}

/**
 * One address for each family that the name has, IPv4 first.
 *
 * @throws OperatingError `vip-unresolved`
 */
export async function resolveVipName(name: string): Promise<string[]> {
  const refusal = (why: string): OperatingError =>
    new OperatingError({
      code: 'vip-unresolved',
      message: `the VIP name ${name} ${why}`,
      hint: `check \`getent ahosts ${name}\`, or give an IP address`,
    });
  const { lookup } = await import('node:dns/promises');
  const answers = await lookup(name, { all: true, order: 'ipv4first' }).catch((error: unknown) => {
    throw refusal(`does not resolve (${errorCode(error) ?? describeError(error)})`);
  });
  const addresses = [...new Set(answers.map(({ address }) => canonicalIp(address) ?? address))];
  if (new Set(addresses.map(ipFamily)).size < addresses.length) {
    throw refusal(`has several addresses of one family (${addresses.join(', ')})`);
  }
  for (const address of addresses) {
    const problem = vipProblem(address);
    if (problem !== null) throw refusal(`resolves to ${address}, which ${problem}`);
  }
  return addresses;
}
