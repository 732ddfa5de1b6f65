/**
 * Tests whether a joining host can reach the members at their advertised addresses, which its agent
 * will connect to.
 */
import type { Millis } from '../base/clock.ts';
import { OperatingError } from '../base/errors.ts';
import { probeTcp } from '../base/tcp-probe.ts';
import {
  DEFAULT_GRPC_PORT,
  type Endpoint,
  formatEndpoint,
  parseEndpoint,
} from '../config/endpoint.ts';
import type { Link } from '../vip/ports.ts';
import type { Deps } from './init.ts';

const TIMEOUT_MS: Millis = 1_500;
const MAX_TESTED = 9;

/**
 * Warns of members that do not answer at their address. A refused connection gets no warning: the
 * host is reachable, and only its agent is not running.
 *
 * @throws OperatingError `member-address-local` if a member's address is also one of this host's
 */
export async function checkMemberAddresses(
  members: readonly { readonly name: string; readonly address: string }[],
  request: { readonly peer: Endpoint; readonly name: string; readonly replace: string | null },
  links: readonly Link[],
  { clock, printLine }: Pick<Deps, 'clock' | 'printLine'>,
): Promise<void> {
  const untested = members.filter(
    ({ name, address }) =>
      ![request.name, request.replace].includes(name) && address !== formatEndpoint(request.peer),
  );
  const test = async ({ name, address }: (typeof members)[number]): Promise<void> => {
    const at = parseEndpoint(address, DEFAULT_GRPC_PORT);
    if (at === null) return;
    const outcome = await probeTcp(clock, { address: at.host, port: at.port }, TIMEOUT_MS);
    if (outcome.kind === 'connected') return;
    const remedy =
      `run \`holdfast member renumber ${name}=ADDRESS\` on ${name}, with an address that the ` +
      'other hosts reach, and restart its agent';
    const own = links.find(({ addresses }) => addresses.some((it) => it.address === at.host));
    if (own !== undefined) {
      throw new OperatingError({
        code: 'member-address-local',
        message:
          `${name} advertises ${address}, which is also the address of ${own.name} on this host, ` +
          'as with the NAT interface of a VM',
        hint: `${remedy}; then repeat this command`,
      });
    }
    if (outcome.kind === 'error' && outcome.code === 'ECONNREFUSED') return;
    printLine(
      `warning: ${name} does not answer at ${address}, the address that it advertises; if that ` +
        `is the wrong one, ${remedy}; then run that command here too`,
    );
  };
  await Promise.all(untested.slice(0, MAX_TESTED).map(test));
}
