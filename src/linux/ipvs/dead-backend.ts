/**
 * Resets the TCP clients of a dead backend. Removing its IPVS destination resets a client only when
 * it next sends, which takes long if it is idle or has backed off. So each client is also prompted
 * to send; see nudge.ts.
 */
import { type Millis, sleep } from '../../base/clock.ts';
import { turnClock } from '../../base/slices.ts';
import type { FrontendEndpoint } from '../../lb/ports.ts';
import type { Connection, Conntrack } from '../netlink/conntrack.ts';
import { nudge } from '../packets/nudge.ts';
import type { IpvsDestKey } from './codec.ts';
import { destOf } from './service-updates.ts';

/**
 * The kernel expires a removed destination's connections a moment later, and deletes their
 * conntrack entries. Until then, IPVS drops their packets, so a prompt would get no reset.
 */
const EXPIRY_PAUSE_MS: Millis = 10;
const MAX_EXPIRY_CHECKS = 10;

/**
 * @param remove removes the destination, and returns its number of connections. The result is that
 *   number, and no client is prompted if it is 0.
 */
export async function resetClients(
  conntrack: Conntrack,
  { address, port }: FrontendEndpoint,
  backend: IpvsDestKey,
  remove: () => number,
): Promise<number> {
  const listOpen = async (): Promise<readonly Connection[]> => {
    const open: Connection[] = [];
    await conntrack.to(address, 'tcp', (it) => {
      if (it.to.port === port && it.state === 'open') open.push(it);
    });
    return open;
  };
  const isLost = (it: Connection): boolean =>
    it.isAnswered && destOf(it.answers) === destOf(backend);
  // The destination must be removed even if conntrack cannot be read.
  let open = await listOpen().catch(() => []);
  const lost = open.filter(isLost);
  const count = remove();
  if (count === 0) return 0;
  for (let checks = 0; checks < MAX_EXPIRY_CHECKS && open.some(isLost); checks++) {
    await sleep(turnClock(), EXPIRY_PAUSE_MS);
    open = await listOpen();
  }
  // A client may have connected again from the same port by now.
  const renewed = new Set(open.filter((it) => !isLost(it)).map(({ client }) => destOf(client)));
  const waiting = lost.filter(({ client }) => !renewed.has(destOf(client)));
  nudge(waiting);
  // conntrack records each prompt as a connection without NAT, which the client's next one from the
  // same port would match.
  conntrack.forget(waiting);
  return count;
}
