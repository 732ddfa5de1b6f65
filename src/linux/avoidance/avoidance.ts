/**
 * Installs the tables of rules.ts, and deals with the connections that were already waiting for a
 * dead endpoint: those that are not established are forgotten, and idle ones are made to notice a
 * reset.
 */
import type { Millis } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import { type IpFamily, ipFamily } from '../../base/ip.ts';
import type { Logger } from '../../base/log.ts';
import { inOwnTurn } from '../../base/slices.ts';
import type { Translation } from '../../cluster/avoidance.ts';
import { type Connection, Conntrack } from '../netlink/conntrack.ts';
import { nft, removeTable, tableExists } from '../nftables/nft.ts';
import { nudge } from '../packets/nudge.ts';
import { createCopyDevice, ingressLinks } from './copy-device.ts';
import { AVOID_TABLE, avoidScript, copyScript, type Rules } from './rules.ts';

const NUDGES_PER_TURN = 64;
const DNS_PORT = 53;

export class Avoidance {
  readonly #log: Logger;
  readonly #conntrack = new Conntrack();
  /** The translations and addresses whose earlier connections have been dealt with. */
  #settled: ReadonlySet<string> = new Set();
  #copied: readonly Translation[] = [];
  #removeDevice: (() => Promise<void>) | null = null;
  #copyFailure: string | null = null;

  constructor(log: Logger) {
    this.#log = log;
  }

  async apply(rules: Rules, lifeMs: Millis): Promise<void> {
    const { avoided, resetPods, resetHosts } = rules;
    // After a flush of the ruleset, connections have gone to the dead endpoints again.
    if (!tableExists('inet', AVOID_TABLE)) this.#settled = new Set();
    await nft(avoidScript(rules, this.#copied, lifeMs));
    // First the copies, so that a retransmitted packet gets them as soon as its entry is gone.
    await this.#copy(avoided, lifeMs);
    const isNew = (key: string): boolean => !this.#settled.has(key);
    const added = avoided.filter((it) => isNew(keyOf(it)));
    const ofUdp = added.filter(({ protocol }) => protocol === 'udp');
    await this.#forget(added, 'unanswered');
    await this.#forget(ofUdp, 'answered');
    await this.#nudgeIdle(resetPods.filter(isNew), resetHosts.filter(isNew));
    this.#settled = new Set([...avoided.map(keyOf), ...resetPods, ...resetHosts]);
  }

  async remove(): Promise<void> {
    this.#settled = new Set();
    // Copies must not outlast the rule that drops the surplus ones.
    await this.#stopCopying();
    await nft(removeTable('inet', AVOID_TABLE));
  }

  /** Without copies, a client gets its next chance when it retransmits. */
  async #copy(avoided: readonly Translation[], lifeMs: Millis): Promise<void> {
    try {
      if (avoided.length === 0) return await this.#stopCopying();
      this.#removeDevice ??= await inOwnTurn(async () => createCopyDevice());
      await nft(copyScript(avoided, ingressLinks(), lifeMs));
      [this.#copied, this.#copyFailure] = [avoided, null];
    } catch (error) {
      const reason = describeError(error);
      if (reason !== this.#copyFailure) this.#log.warn('services.copies-failed', { reason });
      this.#copyFailure = reason;
    }
  }

  async #stopCopying(): Promise<void> {
    const removeDevice = this.#removeDevice;
    this.#removeDevice = null;
    await removeDevice?.();
    this.#copied = [];
    if (tableExists('netdev', AVOID_TABLE)) await nft(removeTable('netdev', AVOID_TABLE));
  }

  /**
   * An unanswered entry would send every retransmission to the dead endpoint. That of a finished
   * UDP query would do so for the next query from the same port. A UDP stream counts as an
   * established connection, except for DNS, whose servers keep no state.
   */
  async #forget(avoided: readonly Translation[], among: 'answered' | 'unanswered'): Promise<void> {
    const keys = new Set(avoided.map(keyOf));
    const isStuck = ({ to, answers, isAssured }: Connection, protocol: string): boolean =>
      keys.has(keyOf({ ...to, protocol, endpoint: answers.address })) &&
      (!isAssured || to.port === DNS_PORT);
    for (const family of familiesOf(avoided.map(({ address }) => address)))
      await this.#conntrack.drop(await this.#conntrack.find(family, among, isStuck));
  }

  /** A client that waits for a response sends nothing, so the rules have nothing to reset. */
  async #nudgeIdle(pods: readonly string[], hosts: readonly string[]): Promise<void> {
    const [podSet, hostSet] = [new Set(pods), new Set(hosts)];
    const isDead = ({ to, answers: { address } }: Connection): boolean =>
      podSet.has(address) || (hostSet.has(address) && to.address !== address);
    for (const family of familiesOf([...pods, ...hosts])) {
      const idle = await this.#conntrack.find(
        family,
        'answered',
        (it, protocol) => protocol === 'tcp' && it.state === 'open' && isDead(it),
      );
      for (let at = 0; at < idle.length; at += NUDGES_PER_TURN)
        await inOwnTurn(async () => nudge(idle.slice(at, at + NUDGES_PER_TURN)));
    }
  }
}

function keyOf({ address, protocol, port, endpoint }: Translation): string {
  return `${address} ${protocol} ${port} ${endpoint}`;
}

function familiesOf(addresses: readonly string[]): ReadonlySet<IpFamily> {
  return new Set(addresses.flatMap((address) => ipFamily(address) ?? []));
}
