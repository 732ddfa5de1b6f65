/** Records how each TCP port of the VIPs responds before a migration, and detects changes. */
import { type Clock, type Millis, sleep } from '../../base/clock.ts';
import { OperatingError } from '../../base/errors.ts';
import { inSubnet } from '../../base/ip.ts';
import { abridged } from '../../base/words.ts';
import {
  socketInodesOf,
  socketInodesOfChildren,
  tcpSockets,
} from '../../linux/host/tcp-sockets.ts';
import { hostLinks } from '../../prepare/host.ts';
import type { Plan } from '../plan.ts';
import { type PortResponse, type PortTarget, probePort } from './port-probe.ts';

/** A balanced port is probed with this many connections, so that more than one backend responds. */
const SAMPLES = 3;
const CONCURRENT_PORTS = 64;
/**
 * A port counts as changed only if its response differs from the recorded one in this many rounds
 * of probes in a row. The first rounds may fail only because data paths and neighbor caches have
 * not settled yet.
 */
const ROUNDS = 4;
const ROUND_PAUSE_MS: Millis = 500;

export interface PortState extends PortTarget {
  readonly responses: readonly PortResponse[];
}

/**
 * The TCP ports to check on each VIP: those of the old and new frontends, and all others on which
 * this host listens.
 */
export function portTargets(clock: Clock, plan: Plan): readonly PortTarget[] {
  const vips = new Set(plan.spec.vips.map(({ address }) => address));
  const own = hostLinks(clock)
    .flatMap(({ addresses }) => addresses)
    .filter(({ address }) => !vips.has(address));
  // Two kinds of port are expected to close during the migration, and so are not checked:
  // kube-vip's metrics port, and the internal port of a Holdfast proxy that a kernel data path
  // replaces. Their sockets are looked up both before and after the list of listeners is read, so
  // that a socket that opens or closes in between is still recognized.
  const expectedToClose = (): ReadonlySet<string> =>
    socketInodesOf('kube-vip').union(socketInodesOfChildren('holdfast agent'));
  const before = expectedToClose();
  const listeners = tcpSockets().filter((each) => each.isListening);
  const ending = before.union(expectedToClose());
  const sockets = listeners.filter((each) => !ending.has(each.inode));
  const frontends = plan.spec.frontends.filter(({ protocol }) => protocol === 'tcp');
  const balanced = Map.groupBy([...frontends, ...(plan.otherPorts ?? [])], ({ vip }) => vip);
  return [...vips].flatMap((address) => {
    // The probes come from this host's own address in the VIP's subnet. Left to itself, the kernel
    // would use the VIP as the source while this host holds it, and an allow-list could then treat
    // the probes differently before and after the VIP moves.
    const near = own.find((each) => inSubnet(address, each.address, each.prefixLength));
    const ports = new Set(balanced.get(address)?.map(({ port }) => port));
    const others = sockets.filter((each) => (each.address ?? address) === address);
    return [...new Set([...ports, ...others.map(({ port }) => port)])].map((port) => {
      return { address, port, source: near?.address ?? null, sendsData: ports.has(port) };
    });
  });
}

/**
 * Records how the ports respond now. A port is left out if it is closed on the VIP and belongs to
 * no load balancer. Such a port was probed only because this host listens on it, and the host that
 * holds the VIP evidently does not.
 */
export async function recordPorts(
  clock: Clock,
  targets: readonly PortTarget[],
): Promise<readonly PortState[]> {
  const states = await sample(clock, targets);
  return states.filter((state) => state.sendsData || !isClosed(state));
}

/**
 * Probes the ports again, and compares their responses with those in `before`.
 * @throws OperatingError `migration-port-changed`
 */
export async function verifyPorts(clock: Clock, before: readonly PortState[]): Promise<void> {
  let changed = before.map((state) => ({ ...state, before: state.responses }));
  for (let round = 0; round < ROUNDS; round++) {
    if (round > 0) await sleep(clock, ROUND_PAUSE_MS);
    changed = (await sample(clock, changed)).filter((each) => differs(each.before, each.responses));
    if (changed.length === 0) return;
  }
  const changes = changed.map((each) => {
    const [was, is] = [each.before, each.responses].map((list) => list.join(' or '));
    return `port ${each.port} of ${each.address} changed from ${was} to ${is}`;
  });
  throw new OperatingError({
    code: 'migration-port-changed',
    message: abridged(changes),
    hint: 'check that the files match the running services, or pass --ignore-port',
  });
}

export function isClosed({ responses }: PortState): boolean {
  return responses.every((response) => response === 'closed');
}

function differs(before: readonly PortResponse[], after: readonly PortResponse[]): boolean {
  // `open` means that the port accepted the connection but sent nothing. Its server may only have
  // been slow, so any later response other than `closed` counts as unchanged.
  const isKnown = (response: PortResponse): boolean =>
    before.includes(response) || (before.includes('open') && response !== 'closed');
  const works = (response: PortResponse): boolean => response !== 'closed';
  return !after.every(isKnown) || before.some(works) !== after.some(works);
}

async function sample<T extends PortTarget>(
  clock: Clock,
  targets: readonly T[],
): Promise<(T & PortState)[]> {
  const states: (T & PortState)[] = [];
  const queue = targets.entries();
  const work = async (): Promise<void> => {
    for (const [index, target] of queue) {
      const length = target.sendsData ? SAMPLES : 1;
      const responses = await Promise.all(Array.from({ length }, () => probePort(clock, target)));
      states[index] = { ...target, responses: [...new Set(responses)] };
    }
  };
  await Promise.all(Array.from({ length: CONCURRENT_PORTS }, work));
  return states;
}
