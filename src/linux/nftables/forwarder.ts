/**
 * The nftables data path: rules in a dedicated table (forwarding-rules.ts) DNAT connections from a
 * VIP to its backends. Updates are incremental, and do not affect established connections.
 */

import { spawnSync } from 'node:child_process';
import type { Millis } from '../../base/clock.ts';
import { errorCode, OperatingError } from '../../base/errors.ts';
import { ipFamily } from '../../base/ip.ts';
import { type Logger, silentLogger } from '../../base/log.ts';
import { serial } from '../../base/serial.ts';
import type {
  ForwardBackend,
  ForwardCount,
  Forwarder,
  ForwardPlan,
  IdleLimit,
  Protocol,
} from '../../lb/ports.ts';
import { enableForwarding } from '../host/forwarding-sysctls.ts';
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
 * Why this host cannot do NAT, or null; undefined until first checked. Shared by all tables,
 * because the check blocks on a child process, and the agent may hold a lease.
 */
let absence: string | null | undefined;

/** A forwarder for the network namespace in which it is made. */
export function createNftForwarder(slots: SlotsOf, log: Logger = silentLogger): Forwarder {
  return new NftForwarder(slots, log);
}

/** The connections that were open at a time, and the counters just before. */
interface Listed {
  readonly counters: string;
  readonly at: Millis;
  readonly open: ReadonlyMap<string, number>;
}

export class NftForwarder implements Forwarder {
  readonly kind = 'nftables';
  /** Called after each transaction: a large change takes many. */
  onProgress = (): void => undefined;
  readonly #slots: SlotsOf;
  readonly #log: Logger;
  readonly #table: ForwardTable;
  readonly #netfilter = new NetlinkSocket(NETLINK_NETFILTER);
  readonly #route = new NetlinkSocket(NETLINK_ROUTE);
  readonly #conntrack = new Conntrack();
  /** Reused, because closing one waits for the nftables transaction in progress. */
  readonly #idleSockets: NetlinkSocket[] = [];
  #plans: readonly ForwardPlan[] = [];
  /** The rules as this process set them. */
  #rules: ForwardRules = NO_RULES;
  readonly #check: TableCheck;
  /** Serializes transactions in call order. */
  readonly #inTurn = serial();
  /** What was last listed; null where that may be outdated. */
  #listed: Listed | null = null;
  /** Kept for one tick, in which a whole batch of VIPs is handled. */
  #localAddresses = new Set<string>();

  constructor(slots: SlotsOf, log: Logger, table = forwardTable) {
    this.#slots = slots;
    this.#log = log;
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
    { address, port, protocol }: Pick<ForwardPlan, 'address' | 'port' | 'protocol'>,
    backend: { readonly address: string; readonly port: number },
  ): Promise<number> {
    this.#listed = null;
    const ended = await this.#conntrack.end(address, protocol, ({ to, answers, state }) => {
      const fits = answers.address === backend.address && answers.port === backend.port;
      return fits && to.port === port && state === 'open';
    });
    // Only the holder may nudge other hosts. The relay's connections to remote backends are those
    // of local processes and pods, which would wait forever for a reply.
    const areLocal = this.#table !== forwardTable && !this.#isHere(backend.address);
    if (protocol === 'tcp' && (areLocal || this.#isHere(address))) {
      nudge(ended);
      // conntrack records the nudge as a connection to the client. While that entry exists, new
      // connections from the same port would skip NAT and be refused.
      this.#conntrack.forget(ended);
    }
    return ended.length;
  }

  endIdle(
    frontend: Pick<ForwardPlan, 'address' | 'port' | 'protocol'>,
    backend: Pick<ForwardBackend, 'address' | 'port'>,
    limit: IdleLimit,
  ): Promise<number> {
    this.#listed = null;
    // With the relay, another member may still serve a connection that this host has deleted.
    const mayNudge = this.#table === forwardTable && this.#isHere(frontend.address);
    return endIdle(this.#conntrack, { frontend, backend, limit, mayNudge });
  }

  async release(address: string, relayed: ReadonlySet<number> = new Set()): Promise<number> {
    // Deletes the entries of every plan and process. That includes the proxy's: its sockets are
    // reset after the address is gone, so their entries would last for days. It also includes
    // entries that a backend has reset, which a client that still sends here would reopen.
    const ended: Connection[] = [];
    const isTransit = transitTest(this.#route);
    for (const protocol of ['tcp', 'udp'] as const) {
      const ends = (connection: Connection): boolean => {
        const { to, answers } = connection;
        if (!mayPass(connection)) return false;
        if (protocol !== 'tcp' || !relayed.has(to.port)) return true;
        // These entries are another data path's. They would keep a relayed connection with the same
        // client port from reaching the local backend.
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
        // Otherwise a client that keeps sending would stay on the proxy permanently.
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
   * A conntrack dump takes 10 ms even if the table is nearly empty. If the counters are unchanged,
   * no connection has opened since the last dump, although some may have closed.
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
    // Requested together, so that they can share a dump.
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

  /** Uses a separate socket, because a socket is busy until its dump has ended. */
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
    for (const family of new Set(plans.map(({ address }) => ipFamily(address)))) {
      if (family !== null) enableForwarding(family, this.#log);
    }
    const isIntact = this.#check.verify();
    if (isIntact && plans === this.#plans) return;
    // Without a table there is nothing to do, and no need for the binary either.
    const isEmpty = plans.length === 0 && !hasTable(this.#netfilter, 'inet', this.#table.name);
    const rules = this.#table.rulesOf(plans, this.#rules, this.#slots);
    const scripts = isIntact ? changes(this.#rules, rules, this.#table) : null;
    this.#plans = plans;
    if (isEmpty || scripts?.length === 0) return;
    this.#check.forget();
    this.#listed = null;
    await (scripts === null ? this.#replace(rules) : this.#run(scripts));
    this.#rules = rules;
    this.#confirm();
  }

  async #replace(rules: ForwardRules): Promise<void> {
    const recreated = recreation(rules, this.#table);
    const chains = listChains(this.#netfilter, 'inet', this.#table.name);
    // Up to 0.8.0 there were none, and the sets had declarations that crash an older nft.
    const hasDispatchers = [...rules.dispatchers.keys()].some((name) => chains.has(name));
    if (!hasDispatchers || (recreated.length === 1 && isSmall(chains))) return this.#run(recreated);
    const counters = new Set((await this.#counters()).keys());
    const sets = listSets(this.#netfilter, 'inet', this.#table.name);
    try {
      await this.#run(replacement({ chains, counters, sets }, rules, this.#table));
    } catch (error) {
      if (errorCode(error) !== 'nft-failed') throw error;
      // The table is of another version, or another program has changed it.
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
    // The fixed chains have rules too, unless the table was flushed between two transactions.
    const { chains, dispatchers } = this.#rules;
    const planned = [...chains.values()]
      .map((chain) => chain.rules)
      .concat([...dispatchers.values()]);
    const fixed = rules - planned.flat().length;
    // A saved ruleset that was loaded just after the update has added the fixed rules again. The
    // next check must not take them for ours.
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
 * Excludes connections that are only masqueraded: those of local pods to the VIP's new holder.
 * Untranslated entries can always be deleted, because their next packet recreates them.
 */
function mayPass({ client, to, answers, returnsTo, state }: Connection): boolean {
  const isTranslated = !isSame(to, answers);
  return state !== 'closed' && (isTranslated || isSame(client, returnsTo));
}

function isSame(one: Endpoint, other: Endpoint): boolean {
  return one.address === other.address && one.port === other.port;
}

function keyOf(
  { address, protocol, port }: Pick<ForwardPlan, 'address' | 'protocol' | 'port'>,
  backend: { readonly address: string; readonly port: number },
): string {
  return `${address} ${protocol} ${port} ${backend.address} ${backend.port}`;
}

/** A dry run checks that the kernel supports every feature of the rules, and installs nothing. */
function whyNot(): string | null {
  const script = recreation(NO_RULES, forwardTable).join('');
  const { error, status, signal, stderr } = spawnSync('nft', ['-c', script], { encoding: 'utf8' });
  // A missing or crashing nft can be repaired while the agent runs, and nft-monitor.ts tracks it.
  if (error !== undefined || signal !== null) return null;
  const [reason = ''] = stderr.trim().split('\n');
  return status === 0 ? null : `nftables NAT is unavailable: ${reason}`;
}
