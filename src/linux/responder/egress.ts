/**
 * *Egress* gives the outgoing connections of a Service's pods the Service's VIP as their source.
 * This file keeps three things consistent: the nftables table that translates the source,
 * conntrack, and the VIP's *reply ports*. Reply ports are the source ports of those connections.
 * The responder (responder.ts), the eBPF program that filters traffic to Service VIPs, must open
 * them so that replies get in.
 *
 * A VIP's reply ports are open only while the table has the rules that admit nothing but replies on
 * them. After each change of the rules, a *sweep* deletes the conntrack entries (flows) that
 * contradict the new rules, because those flows would otherwise keep their former source.
 */

import { type Millis, sleep, systemClock } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { sameData } from '../../base/same-data.ts';
import type { EgressRule, EgressTable } from '../../vip/responder.ts';
import { Conntrack, endMatchingSync } from '../netlink/conntrack.ts';
import { listChains, nftPatiently, nftSync, querySocket, tableExists } from '../nftables/nft.ts';
import { isNftFault } from '../nftables/nft-errors.ts';
import { deleteTable, deleteTableLater } from '../nftables/removal.ts';
import { TableCheck } from '../nftables/table-check.ts';
import { unwatchTable, watchTable } from '../nftables/watched-tables.ts';
import { rawNow } from '../process/clock.ts';
import { outdatedFlows, uncoveredFlows } from './egress-flows.ts';
import {
  disablingScript,
  EGRESS_TABLE,
  egressScript,
  REFRESH_MS,
  vipOfChain,
} from './egress-rules.ts';
import type { OpenPorts } from './open-ports.ts';

/** How often the table is checked, in case another program has flushed it. */
const CHECK_MS: Millis = 500;
const RETRY_MS: Millis = 5_000;
/**
 * The flows of a VIP are deleted when it leaves this host. A UDP reply that is still on its way
 * then creates a new conntrack entry, through which the pod would keep the VIP as its source. So
 * the flows are deleted a second time after this delay. By then no such entry can arise, because
 * replies go to the next holder, or kube-proxy has removed the endpoint.
 */
const SECOND_SWEEP_MS: Millis = 3_000;

/**
 * A stopping agent cannot wait for {@link SECOND_SWEEP_MS}. Instead it deletes the flows repeatedly
 * at this shorter interval, until it finds none or has tried {@link MAX_LAST_SWEEPS} times.
 */
const LAST_SWEEP_MS: Millis = 300;
const MAX_LAST_SWEEPS = 5;

/**
 * Removes the egress table, whichever agent wrote it. Also deletes the flows whose source is a VIP
 * in that table or in `known`. Returns what was removed.
 */
export function removeEgress(known: Iterable<string> = []): string[] {
  const addresses = new Set([...known, ...vipsInTable()]);
  const removed = deleteTable('inet', EGRESS_TABLE);
  watchTable('inet', EGRESS_TABLE, removeEgress);
  endMatchingSync(querySocket(), addresses, uncoveredFlows(addresses, []));
  return removed;
}

/**
 * Disables the egress rules that a killed agent has left, except those of the VIPs in `kept`. If
 * nft does not work, all egress is removed. Returns descriptions of what was removed.
 */
export function limitEgress(kept: readonly string[]): string[] {
  const others = vipsInTable().filter((address) => !kept.includes(address));
  if (others.length > 0 && !tryNft(disablingScript(others))) return removeEgress();
  const addresses = new Set(others);
  endMatchingSync(querySocket(), addresses, uncoveredFlows(addresses, []));
  return others.map((address) => `egress from ${address}`);
}

/** Runs an nft script. Returns false if nft crashes or is missing. */
function tryNft(script: string): boolean {
  try {
    nftSync(script);
    return true;
  } catch (error) {
    if (!isNftFault(error)) throw error;
    return false;
  }
}

function vipsInTable(): string[] {
  if (!tableExists('inet', EGRESS_TABLE)) return [];
  const chains = [...listChains(querySocket(), 'inet', EGRESS_TABLE)];
  return chains.flatMap((name) => vipOfChain(name) ?? []);
}

export class NftEgress implements EgressTable {
  readonly #ports: Pick<OpenPorts, 'setReplies'>;
  readonly #log: Logger | undefined;
  #wanted: readonly EgressRule[] = [];
  /** The rules that the kernel's table holds, or null if its contents are unknown. */
  #written: readonly EgressRule[] | null = [];
  readonly #check = new TableCheck('inet', EGRESS_TABLE);
  /** The VIPs that conntrack entries may still use as the source of a pod's connection. */
  readonly #translated = new Set<string>();
  /** For each VIP in `#translated` that no longer has a rule, when its second sweep is due. */
  readonly #sweepAt = new Map<string, Millis>();
  /** The VIPs that this host has given up in {@link leave} or {@link close}. */
  #dropped: ReadonlySet<string> = new Set();
  #conntrack: Conntrack | null = null;
  #running: AbortController | null = null;
  #checkAt: Millis = 0;
  #refreshAt: Millis = 0;
  #failure: { readonly reason: string; readonly retryAt: Millis } | null = null;

  constructor(ports: Pick<OpenPorts, 'setReplies'>, log?: Logger) {
    this.#ports = ports;
    this.#log = log;
    this.#check.expect(0);
  }

  /**
   * Takes over a previous agent's table. The next {@link set} replaces it, and keeps the flows that
   * agree with the new rules.
   */
  inherit(): void {
    for (const address of vipsInTable()) this.#translated.add(address);
    if (this.#translated.size === 0) return;
    unwatchTable('inet', EGRESS_TABLE);
    this.#written = null;
  }

  set(rules: readonly EgressRule[]): void {
    if (rules.length === 0 && this.#translated.size === 0) return;
    if (rawNow() >= this.#refreshAt || !sameData(rules, this.#wanted)) {
      this.#wanted = [...rules];
      this.#refreshAt = rawNow() + REFRESH_MS;
    }
    if (this.#running === null && rawNow() >= this.#checkAt) {
      this.#checkAt = rawNow() + CHECK_MS;
      if (!this.#check.verify()) this.#written = null;
    }
    this.#openPorts();
    if (this.#running === null && rawNow() >= (this.#failure?.retryAt ?? 0)) void this.#converge();
  }

  /** The VIPs that conntrack entries may still use as the source of a pod's connection. */
  sources(): ReadonlySet<string> {
    return this.#translated;
  }

  isBusy(): boolean {
    return this.#running !== null;
  }

  problem(): string | null {
    return this.#failure?.reason ?? null;
  }

  /**
   * Called when the agent stops. It removes the rules of all VIPs except `addresses`, whose rules
   * stay for the next agent.
   */
  leave(addresses: ReadonlySet<string>): void {
    const rules = this.#wanted.filter(({ address }) => addresses.has(address));
    const dropped = this.#translated.difference(addresses);
    this.#running?.abort();
    if (rules.length > 0) unwatchTable('inet', EGRESS_TABLE);
    if (rules.length > 0 && tryNft(egressScript(rules).text)) {
      this.#ports.setReplies(vipsOf(rules));
      endMatchingSync(querySocket(), this.#translated, uncoveredFlows(this.#translated, rules));
    } else {
      this.close();
    }
    this.#dropped = dropped;
  }

  /**
   * Removes the egress rules and their flows, and blocks until that is done. The caller removes the
   * fence next, after which nothing would stop packets with a VIP as their source from leaving this
   * host.
   */
  close(): void {
    if (this.#translated.size === 0) return;
    this.#running?.abort();
    this.#ports.setReplies(new Set());
    removeEgress(this.#translated);
    this.#dropped = new Set(this.#translated);
    this.#translated.clear();
    this.#sweepAt.clear();
    this.#wanted = [];
    this.#written = this.#wanted;
    this.#check.expect(0);
    this.#failure = null;
  }

  async sweepDropped(): Promise<void> {
    const vips = this.#dropped;
    if (vips.size === 0) return;
    for (let sweep = 0; sweep < MAX_LAST_SWEEPS; sweep++) {
      await sleep(systemClock(), LAST_SWEEP_MS);
      if (endMatchingSync(querySocket(), vips, uncoveredFlows(vips, [])) === 0) return;
    }
  }

  #openPorts(): void {
    this.#ports.setReplies(vipsOf(this.#wanted).intersection(vipsOf(this.#written ?? [])));
  }

  async #converge(): Promise<void> {
    if (this.#written === this.#wanted) return;
    this.#running = new AbortController();
    const { signal } = this.#running;
    try {
      while (this.#written !== this.#wanted) await this.#write(this.#wanted, signal);
      this.#failure = null;
    } catch (error) {
      if (signal.aborted) return;
      const reason = describeError(error);
      if (this.#failure === null) this.#log?.warn('services.egress-failed', { reason });
      this.#failure = { reason, retryAt: rawNow() + RETRY_MS };
      this.#written = null;
    } finally {
      this.#running = null;
    }
  }

  async #write(rules: readonly EgressRule[], signal: AbortSignal): Promise<void> {
    const vips = vipsOf(rules);
    const beganAt = rawNow();
    if (rules.length > 0) unwatchTable('inet', EGRESS_TABLE);
    for (const address of vips) {
      this.#translated.add(address);
      this.#sweepAt.delete(address);
    }
    const isOutdated = outdatedFlows(this.#written, rules, this.#translated);
    // Take the VIPs that this script removes out of `#written` before it runs. Reply ports are
    // opened for the VIPs in `#written`, and must not be opened again while their filter rules are
    // being removed.
    this.#written = this.#written?.filter(({ address }) => vips.has(address)) ?? null;
    const { text, ruleCount } = egressScript(rules);
    const run = (script: string): Promise<void> => nftPatiently(script, signal);
    try {
      await (rules.length === 0 ? deleteTableLater('inet', EGRESS_TABLE, run) : run(text));
    } catch (error) {
      // nft is missing or crashes, so the rules cannot be changed. Delete the table, or they would
      // go on translating to a VIP that has left.
      if (isNftFault(error) && tableExists('inet', EGRESS_TABLE)) await this.#write([], signal);
      throw error;
    }
    signal.throwIfAborted();
    this.#written = rules;
    this.#check.expect(ruleCount);
    if (rules.length === 0) watchTable('inet', EGRESS_TABLE, removeEgress);
    this.#openPorts();
    if (isOutdated === null) return;
    this.#conntrack ??= new Conntrack();
    await this.#conntrack.endMatching(this.#translated, isOutdated);
    for (const address of this.#translated.difference(vips)) this.#noteSweep(address, beganAt);
  }

  /**
   * Called after the flows of a VIP that has left this host have been deleted. The first time, it
   * schedules a second sweep. After the second sweep, it forgets the VIP.
   */
  #noteSweep(address: string, sweptAt: Millis): void {
    const dueAt = this.#sweepAt.get(address) ?? rawNow() + SECOND_SWEEP_MS;
    if (sweptAt >= dueAt) {
      this.#sweepAt.delete(address);
      this.#translated.delete(address);
      return;
    }
    this.#sweepAt.set(address, dueAt);
    this.#refreshAt = Math.min(this.#refreshAt, dueAt);
  }
}

function vipsOf(rules: readonly EgressRule[]): Set<string> {
  return new Set(rules.map(({ address }) => address));
}
