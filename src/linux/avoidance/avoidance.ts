/**
 * Installs the nftables table that keeps connections away from a dead node's pods (rules.ts), and
 * deals with the connections that were already waiting for such a pod. Those that are not
 * established lose their conntrack entry. Idle clients are nudged: they are made to send a packet,
 * so that they get a reset.
 *
 * The table can also redirect an ingress controller's connections from a dead pod's own address to
 * a live pod. Such connections are ended when their redirect is removed (redirected.ts).
 */

import type { Millis } from '../../base/clock.ts';
import { type IpFamily, ipFamily } from '../../base/ip.ts';
import { sameData } from '../../base/same-data.ts';
import { inSlices, turnClock } from '../../base/slices.ts';
import type { Rules, Steering, Target } from '../../cluster/avoidance.ts';
import { type Connection, Conntrack } from '../netlink/conntrack.ts';
import { nft, setIsEmpty } from '../nftables/nft.ts';
import { isNftFault } from '../nftables/nft-errors.ts';
import { deleteTableLater, flushSet } from '../nftables/removal.ts';
import { rulesIn, TableCheck } from '../nftables/table-check.ts';
import { endOutdated, nudgeInTurns } from './redirected.ts';
import {
  ACTIVE_SET,
  AVOID_TABLE,
  avoidScript,
  expireScript,
  redirectedAddresses,
  renewScript,
} from './rules.ts';

const DNS_PORT = 53;
/**
 * A nudge or the client's answer to it can be lost, so it is sent this many times, once with each
 * renewal of the rules.
 */
const NUDGE_ROUNDS = 3;

export class Avoidance {
  readonly #conntrack = new Conntrack();
  readonly #check = new TableCheck('inet', AVOID_TABLE);
  #installed: Rules | null = null;
  /** The rules and addresses whose earlier connections have been dealt with. */
  #settled: ReadonlySet<string> = new Set();
  /** The pod addresses that may have redirected connections. */
  #redirected: ReadonlySet<string> = new Set();
  #nudgeRoundsLeft = 0;

  async apply(rules: Rules, lifeMs: Millis): Promise<void> {
    const isFlushed = !this.#check.verify();
    if (rules === this.#installed && !isFlushed) {
      await nft(renewScript);
      return this.#nudgeIdle(rules);
    }
    // Another program has flushed the table. Since then, connections have gone to the dead
    // endpoints again, so they must be dealt with anew.
    if (isFlushed) this.#settled = new Set();
    const redirects = redirectsOf(rules);
    const isSame = this.#installed !== null && sameData(redirects, redirectsOf(this.#installed));
    const mayBeOutdated = isSame ? new Set<string>() : this.#redirected;
    this.#installed = null;
    this.#redirected = this.#redirected.union(redirectedAddresses(rules));
    const script = await inSlices(turnClock(), avoidScript(rules, lifeMs, [...this.#redirected]));
    await nft(script);
    this.#check.expect(rulesIn(script));
    await endOutdated(this.#conntrack, mayBeOutdated, redirects);
    this.#redirected = redirectedAddresses(rules);
    const { steered, avoided, resetPods, resetHosts } = rules;
    const isNew = (key: string): boolean => !this.#settled.has(key);
    const keys = [...steered.map(keyOf), ...avoided.map((it) => `${keyOf(it)} ${it.endpoint}`)];
    if (keys.some(isNew)) await this.#forget(rules);
    if ([...resetPods, ...resetHosts].some(isNew)) this.#nudgeRoundsLeft = NUDGE_ROUNDS;
    await this.#nudgeIdle(rules);
    this.#settled = new Set([...keys, ...resetPods, ...resetHosts]);
    this.#installed = rules;
  }

  async remove(): Promise<void> {
    this.#installed = null;
    this.#settled = new Set();
    // The table is deleted last, so that it still rejects the redirected connections if the agent
    // is killed before it has ended them.
    if (this.#redirected.size > 0) await expire();
    await endOutdated(this.#conntrack, this.#redirected, []);
    this.#redirected = new Set();
    await deleteTableLater('inet', AVOID_TABLE);
  }

  /**
   * Deletes the conntrack entries that would keep sending a client to a dead endpoint. There are
   * two kinds: an unanswered entry misdirects every retransmission, and the entry of a finished UDP
   * query misdirects the next query from the same port. The entry of an ongoing UDP stream is kept,
   * like that of an established connection. DNS streams are the exception, because any DNS server
   * can answer the next query.
   */
  async #forget({ steered, avoided }: Rules): Promise<void> {
    const covered = [...steered, ...avoided];
    const destinations = new Set(covered.map(keyOf));
    const dead = new Set(avoided.map(({ endpoint }) => endpoint));
    const isStuck = (it: Connection, protocol: string): boolean =>
      dead.has(it.answers.address) &&
      destinations.has(keyOf({ ...it.to, protocol })) &&
      (!it.isAnswered || (protocol === 'udp' && (!it.isAssured || it.to.port === DNS_PORT)));
    for (const among of ['unanswered', 'answered'] as const) {
      const own = covered.filter(({ protocol }) => among === 'unanswered' || protocol === 'udp');
      for (const family of familiesOf(own.map(({ address }) => address)))
        await this.#conntrack.drop(await this.#conntrack.find(family, among, isStuck));
    }
  }

  /**
   * Makes the idle clients of dead pods send a packet. A client that waits for a response sends
   * nothing by itself, so the rules would have no packet to answer with a reset.
   */
  async #nudgeIdle({ resetPods, resetHosts }: Rules): Promise<void> {
    if (this.#nudgeRoundsLeft === 0) return;
    this.#nudgeRoundsLeft--;
    const pods = new Set(resetPods);
    const hosts = new Set(resetHosts);
    const isDead = ({ to, answers, state }: Connection): boolean =>
      state === 'open' &&
      (pods.has(answers.address) || (hosts.has(answers.address) && !hosts.has(to.address)));
    for (const family of familiesOf([...pods, ...hosts])) {
      await nudgeInTurns(await this.#conntrack.find(family, 'answered', isDead));
    }
  }
}

async function expire(): Promise<void> {
  if (setIsEmpty('inet', ACTIVE_SET, AVOID_TABLE)) return;
  try {
    await nft(expireScript);
  } catch (error) {
    if (!isNftFault(error)) throw error;
    flushSet('inet', ACTIVE_SET, AVOID_TABLE);
  }
}

function redirectsOf({ steered }: Rules): readonly Steering[] {
  return steered.filter(({ isRedirect }) => isRedirect);
}

function keyOf({ address, protocol, port }: Target & { readonly protocol: string }): string {
  return `${address} ${protocol} ${port}`;
}

function familiesOf(addresses: readonly string[]): ReadonlySet<IpFamily> {
  return new Set(addresses.flatMap((address) => ipFamily(address) ?? []));
}
