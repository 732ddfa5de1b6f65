/**
 * The nftables data path: rules in a dedicated table (forwarding-rules.ts) DNAT connections from a
 * VIP to its backends. Updates are incremental, and do not affect established connections.
 */

import { spawnSync } from 'node:child_process';
import type { Millis } from '../../base/clock.ts';
import { errorCode, OperatingError } from '../../base/errors.ts';
import type { AddressPort } from '../../base/ip.ts';
import { serial } from '../../base/serial.ts';
import type {
  ForwardCount,
  Forwarder,
  ForwardPlan,
  FrontendEndpoint,
  IdleLimit,
  Protocol,
} from '../../lb/ports.ts';
import { type Connection, Conntrack, type Endpoint } from '../netlink/conntrack.ts';
import { endIdle } from '../netlink/idle-connections.ts';
import { listAddresses, NETLINK_ROUTE } from '../netlink/rtnetlink.ts';
import { NetlinkSocket } from '../netlink/socket.ts';
import { nudge } from '../packets/nudge.ts';
import { rawNow } from '../process/clock.ts';
import {
  counterOf,
  type ForwardRules,
  type ForwardTable,
  forwardTable,
  NO_RULES,
  retryCounterOf,
  type SlotsOf,
} from './forwarding-rules.ts';
import { hasTable, listChains, listSets, NETLINK_NETFILTER, nft, readCounters } from './nft.ts';
import { deleteTableLater } from './removal.ts';
import { rulesIn, TableCheck } from './table-check.ts';
import { changes, isSmall, recreation, replacement } from './transactions.ts';
import { transitTest } from './transit.ts';

/**
 * Caches why this host cannot do NAT. It is null if the host can, and undefined before the first
 * check.
 *
 * The check blocks the thread while it waits for a child process. That delays the renewal of the
 * lease, and could cost this host its VIPs. So the check runs only once in a process, and the
 * forwarders of all tables share its result.
 */
let absence: string | null | undefined;

/**
 * The result of a conntrack dump: the numbers of open connections at the time `at`, and the
 * backends' counters just before the dump.
 */
interface Listed {
  readonly counters: string;
  readonly at: Millis;
  readonly open: ReadonlyMap<string, number>;
}

export class NftForwarder implements Forwarder {
  readonly kind = 'nftables';
  /**
   * Called after each nftables transaction, to show that a large change, which takes many
   * transactions, is still making progress.
   */
  onProgress = (): void => undefined;
  readonly #slots: SlotsOf;
  readonly #table: ForwardTable;
  readonly #netfilter = new NetlinkSocket(NETLINK_NETFILTER);
  readonly #route = new NetlinkSocket(NETLINK_ROUTE);
  readonly #conntrack = new Conntrack();
  /**
   * Netfilter sockets that are not in use at the moment. They are kept for reuse, because closing
   * one blocks the thread until any nftables transaction in progress has ended.
   */
  readonly #idleSockets: NetlinkSocket[] = [];
  #plans: readonly ForwardPlan[] = [];
  /** The rules as this process set them. */
  #rules: ForwardRules = NO_RULES;
  readonly #check: TableCheck;
  /** Serializes transactions in call order. */
  readonly #inTurn = serial();
  /**
   * The result of the last conntrack dump. Null if this forwarder has since changed something that
   * may have made it outdated.
   */
  #listed: Listed | null = null;
  /**
   * This host's addresses, cached until the next tick. A whole batch of VIPs is handled within one
   * tick, and so needs only one listing.
   */
  #localAddresses = new Set<string>();

  constructor(slots: SlotsOf, table = forwardTable) {
    this.#slots = slots;
    this.#table = table;
    this.#check = new TableCheck('inet', table.name, this.#netfilter);
  }

  unavailable(): string | null {
    if (absence === undefined) absence = whyNot();
    return absence;
  }

  set(plans: readonly ForwardPlan[]): Promise<void> {
    return this.#inTurn(() => this.#set(plans));
  }

  async resetBackend(
    { address, port, protocol }: FrontendEndpoint,
    backend: AddressPort,
  ): Promise<number> {
    this.#listed = null;
    const ended = await this.#conntrack.end(address, protocol, ({ to, answers, state }) => {
      const fits = answers.address === backend.address && answers.port === backend.port;
      return fits && to.port === port && state === 'open';
    });
    // An idle client would not notice that its connection has ended, so nudge() gets it reset by
    // sending it a segment from the VIP. Only the holder may send such a segment to other hosts.
    // Any member may send it to clients on its own host, however. That case arises in the table of
    // the `relay` data path, where all connections to a remote backend come from this host's own
    // processes and pods.
    const areLocal = this.#table !== forwardTable && !this.#isHere(backend.address);
    if (protocol === 'tcp' && (areLocal || this.#isHere(address))) {
      nudge(ended);
      // conntrack has recorded each nudge as a new connection to the client. Delete those entries.
      // While one exists, a new connection from the same client port would skip NAT and be refused.
      this.#conntrack.forget(ended);
    }
    return ended.length;
  }

  endIdle(frontend: FrontendEndpoint, backend: AddressPort, limit: IdleLimit): Promise<number> {
    this.#listed = null;
    // Connections between other hosts are reset by a segment from the VIP (a nudge), which only the
    // holder may send. That is never done for the table of the `relay` data path. There, another
    // member may still serve a connection after this host has deleted its conntrack entry.
    const mayNudge = this.#table === forwardTable && this.#isHere(frontend.address);
    return endIdle(this.#conntrack, { frontend, backend, limit, mayNudge });
  }

  async release(address: string, relayed: ReadonlySet<number> = new Set()): Promise<number> {
    // The VIP has left this host, so delete its conntrack entries, whichever frontend or process
    // they belong to. That includes two kinds that might seem to need no deletion. The `proxy` data
    // path resets its sockets only after the address is gone, so its entries would last for days.
    // And an entry that a backend has reset would be reopened by a client that still sends to this
    // host.
    const ended: Connection[] = [];
    const isTransit = transitTest(this.#route);
    for (const protocol of ['tcp', 'udp'] as const) {
      const ends = (connection: Connection): boolean => {
        const { to, answers } = connection;
        if (!mayPass(connection)) return false;
        if (protocol !== 'tcp' || !relayed.has(to.port)) return true;
        // On a port that uses the `relay` data path, the relay's connections must survive. So only
        // two kinds of entries are deleted: those without NAT, and those whose client and backend
        // are both on other hosts. Another data path has left these behind. They would keep a
        // relayed connection with the same client port from reaching the local backend.
        return isSame(to, answers) || isTransit(connection);
      };
      ended.push(...(await this.#conntrack.end(address, protocol, ends)));
    }
    return ended.filter(({ state }) => state === 'open').length;
  }

  async receive(address: string): Promise<number> {
    let unmanaged = 0;
    const protocols = this.#portsOf(address);
    if (protocols.size === 0 || !this.#isHere(address)) return unmanaged;
    for (const [protocol, ports] of protocols) {
      const plans = this.#plans.filter((plan) => plan.protocol === protocol);
      const backends = plans.flatMap((plan) => (plan.address === address ? plan.backends : []));
      const isUnmanaged = ({ to, answers, isAnswered }: Connection): boolean => {
        if (!ports.has(to.port)) return false;
        // Delete every UDP entry that does not lead to a current backend. Otherwise a client that
        // keeps sending would keep its entry, and stay on the `proxy` data path permanently.
        if (protocol === 'udp') return !backends.some((backend) => isSame(backend, answers));
        return !isAnswered && isSame(to, answers);
      };
      unmanaged += (await this.#conntrack.end(address, protocol, isUnmanaged)).length;
    }
    return unmanaged;
  }

  async counts(mayLagMs: Millis = 0): Promise<readonly ForwardCount[]> {
    const plans = this.#plans;
    const counters = await this.#counters();
    const open = await this.#openAfter(JSON.stringify([...counters]), plans, mayLagMs);
    return plans.flatMap((plan) =>
      (plan.servers ?? plan.backends).map((backend) => ({
        frontend: plan.name,
        backend: backend.name,
        connections: open.get(keyOf(plan, backend)) ?? 0,
        total: counters.get(counterOf(plan, backend)) ?? 0,
      })),
    );
  }

  async retried(): Promise<Readonly<Record<string, number>>> {
    const counters = await this.#counters();
    const counts = this.#plans.map(
      (plan) => [plan.name, counters.get(retryCounterOf(plan)) ?? 0] as const,
    );
    return Object.fromEntries(counts.filter(([, count]) => count > 0));
  }

  /**
   * Counts the open connections. A conntrack dump takes 10 ms even if the table is nearly empty, so
   * the last count is reused where possible. If the backends' counters are unchanged, no connection
   * has opened since the last dump, and a count of zero is still right. A count above zero may have
   * fallen, so it is reused only for `mayLagMs`.
   */
  async #openAfter(
    counters: string,
    plans: readonly ForwardPlan[],
    mayLagMs: Millis,
  ): Promise<ReadonlyMap<string, number>> {
    const [listed, now] = [this.#listed, rawNow()];
    if (listed?.counters === counters && (listed.open.size === 0 || now < listed.at + mayLagMs)) {
      return listed.open;
    }
    const rules = this.#rules;
    const open = await this.#open(plans);
    this.#listed = rules === this.#rules ? { counters, at: now, open } : null;
    return open;
  }

  /** Open connections of each frontend to each backend, by {@link keyOf}. */
  async #open(plans: readonly ForwardPlan[]): Promise<ReadonlyMap<string, number>> {
    const open = new Map<string, number>();
    const targets = new Map(plans.map((plan) => [`${plan.address} ${plan.protocol}`, plan]));
    // All VIPs are requested at the same time, so that one conntrack dump can serve them all.
    await Promise.all(
      [...targets.values()].map(({ address, protocol }) =>
        this.#conntrack.to(address, protocol, ({ to, answers, state }) => {
          if (state !== 'open') return;
          const key = keyOf({ address, protocol, port: to.port }, answers);
          open.set(key, (open.get(key) ?? 0) + 1);
        }),
      ),
    );
    return open;
  }

  /**
   * Reads the table's counters. Each call has a socket to itself, because a socket is busy until
   * its dump has ended.
   */
  async #counters(): Promise<ReadonlyMap<string, number>> {
    const socket = this.#idleSockets.pop() ?? new NetlinkSocket(NETLINK_NETFILTER);
    try {
      const counters = await readCounters(socket, 'inet', this.#table.name);
      this.#idleSockets.push(socket);
      return counters;
    } catch (error) {
      socket.close();
      throw error;
    }
  }

  clear(): Promise<void> {
    return this.#inTurn(async () => {
      this.#plans = [];
      if (hasTable(this.#netfilter, 'inet', this.#table.name)) {
        await deleteTableLater('inet', this.#table.name);
      }
      this.#check.forget();
    });
  }

  async #set(plans: readonly ForwardPlan[]): Promise<void> {
    const isIntact = this.#check.verify();
    if (isIntact && plans === this.#plans) return;
    // If there are no plans and no table to remove, nft is not run, so this also works on a host
    // without nft.
    const isEmpty = plans.length === 0 && !hasTable(this.#netfilter, 'inet', this.#table.name);
    const rules = this.#table.rulesOf(plans, this.#rules, this.#slots);
    const scripts = isIntact ? changes(this.#rules, rules, this.#table) : null;
    const wasLost = !isIntact && this.#plans.length > 0;
    this.#plans = plans;
    if (isEmpty || scripts?.length === 0) return;
    this.#check.forget();
    this.#listed = null;
    await (scripts === null ? this.#replace(rules) : this.#run(scripts));
    this.#rules = rules;
    this.#confirm();
    // A UDP flow that began while a firewall reload had removed the rules would never reach them.
    if (wasLost) await Promise.all(plans.map((plan) => this.#endUntranslated(plan)));
  }

  /** Unlike {@link receive}, this keeps the flows of a backend that takes no new ones. */
  async #endUntranslated(plan: ForwardPlan): Promise<void> {
    if (plan.protocol !== 'udp' || !this.#isHere(plan.address)) return;
    const fits = ({ to, answers }: Connection): boolean => isSame(to, plan) && isSame(to, answers);
    await this.#conntrack.end(plan.address, 'udp', fits);
  }

  async #replace(rules: ForwardRules): Promise<void> {
    const recreated = recreation(rules, this.#table);
    const chains = listChains(this.#netfilter, 'inet', this.#table.name);
    // Without dispatcher chains (dispatch.ts), the table is missing or damaged, so recreate it.
    const hasDispatchers = [...rules.dispatchers.keys()].some((name) => chains.has(name));
    if (!hasDispatchers || (recreated.length === 1 && isSmall(chains))) return this.#run(recreated);
    const counters = new Set((await this.#counters()).keys());
    const sets = listSets(this.#netfilter, 'inet', this.#table.name);
    try {
      await this.#run(replacement({ chains, counters, sets }, rules, this.#table));
    } catch (error) {
      if (errorCode(error) !== 'nft-failed') throw error;
      // The table cannot be updated in place: another Holdfast version wrote it, or another program
      // has changed it.
      await this.#run(recreated);
    }
  }

  async #run(scripts: readonly string[]): Promise<void> {
    for (const script of scripts) {
      await nft(script);
      this.onProgress();
    }
  }

  #confirm(): void {
    const rules = this.#check.expectCurrent();
    // Subtract the rules that belong to the plans from the number of rules in the kernel's table.
    // The rest are the fixed rules that every such table has. If there are none, another program
    // has flushed the table between two of our transactions.
    const { chains, dispatchers } = this.#rules;
    const planned = [...chains.values()]
      .map((chain) => chain.rules)
      .concat([...dispatchers.values()]);
    const fixed = rules - planned.flat().length;
    // If the fixed rules are there twice, a saved ruleset was loaded on top of ours just after the
    // update. Forget the number of rules just counted. Otherwise the next check would expect that
    // number, and find the table intact.
    if (fixed >= 2 * rulesIn(this.#table.frame)) this.#check.forget();
    if (fixed <= 0) {
      this.#check.forget();
      throw new OperatingError({
        code: 'nft-flushed',
        message: `another process flushed the nft table ${this.#table.name} during an update`,
      });
    }
  }

  #isHere(address: string): boolean {
    if (this.#localAddresses.has(address)) return true;
    this.#localAddresses = new Set(listAddresses(this.#route).map((row) => row.address));
    process.nextTick(() => this.#localAddresses.clear());
    return this.#localAddresses.has(address);
  }

  #portsOf(address: string): ReadonlyMap<Protocol, ReadonlySet<number>> {
    const ports = new Map<Protocol, Set<number>>();
    for (const plan of this.#plans) {
      if (plan.address !== address) continue;
      ports.set(plan.protocol, (ports.get(plan.protocol) ?? new Set()).add(plan.port));
    }
    return ports;
  }
}

/**
 * Whether a connection's conntrack entry may be deleted when its VIP leaves this host. An entry
 * with DNAT may be, and so may an entry without any NAT, which the next packet recreates. An entry
 * with only source NAT must stay, because it belongs to a local pod's connection to the VIP's new
 * holder. So must an entry without DNAT in another zone, with which a virtual switch such as Open
 * vSwitch admits the replies to its pod. Entries of closed connections are left to expire.
 */
function mayPass({ client, to, answers, returnsTo, state, hasZone }: Connection): boolean {
  const isTranslated = !isSame(to, answers);
  return state !== 'closed' && (isTranslated || (!hasZone && isSame(client, returnsTo)));
}

function isSame(one: Endpoint, other: Endpoint): boolean {
  return one.address === other.address && one.port === other.port;
}

function keyOf({ address, protocol, port }: FrontendEndpoint, backend: AddressPort): string {
  return `${address} ${protocol} ${port} ${backend.address} ${backend.port}`;
}

/**
 * Returns why the kernel cannot do the NAT that our rules need, or null. It finds out by a dry run
 * of nft, which installs nothing.
 */
function whyNot(): string | null {
  const script = recreation(NO_RULES, forwardTable).join('');
  const { error, status, signal, stderr } = spawnSync('nft', ['-c', script], { encoding: 'utf8' });
  // A missing or crashing nft is not reported here. This result is cached, but nft can be repaired
  // while the agent runs, so nft-monitor.ts tracks that fault instead.
  if (error !== undefined || signal !== null) return null;
  const [reason = ''] = stderr.trim().split('\n');
  return status === 0 ? null : `nftables NAT is unavailable: ${reason}`;
}
