/**
 * *Egress* gives the outgoing connections of a Service's pods its VIP as their source. This file
 * keeps three things in step: the nftables table that does so, conntrack, and the VIP's *reply
 * ports*. Those are the source ports of such connections, which the responder (responder.ts) must
 * open for the replies.
 *
 * A VIP's reply ports are open only while the table filters them. After each change, a *sweep*
 * deletes the flows that contradict the rules, because conntrack would go on giving them their
 * former source.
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
import { markUnused, markUsed } from '../nftables/unused-tables.ts';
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
 * A UDP reply that is on its way when a VIP leaves creates a new conntrack entry, through which the
 * pod would keep the VIP as its source. So the flows are deleted again after this time. By then the
 * replies go to the next holder, or kube-proxy has removed the endpoint.
 */
const SECOND_SWEEP_MS: Millis = 3_000;

/**
 * A stopping agent cannot wait for the second sweep above. It sweeps a few times at this shorter
 * interval instead, until it finds no flow.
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
  markUnused('inet', EGRESS_TABLE, removeEgress);
  endMatchingSync(querySocket(), addresses, uncoveredFlows(addresses, []));
  return removed;
}

/**
 * Ends the egress that a killed agent has left, except for the VIPs in `kept`. Returns what was
 * removed.
 */
export function limitEgress(kept: readonly string[]): string[] {
  const others = vipsInTable().filter((address) => !kept.includes(address));
  if (others.length > 0 && !tryNft(disablingScript(others))) return removeEgress();
  const addresses = new Set(others);
  endMatchingSync(querySocket(), addresses, uncoveredFlows(addresses, []));
  return others.map((address) => `egress from ${address}`);
}

/** False if nft crashes or is missing. */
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
  /** Null if the table's contents are unknown. */
  #written: readonly EgressRule[] | null = [];
  readonly #check = new TableCheck('inet', EGRESS_TABLE);
  /** The VIPs that conntrack may still have as a source. */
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
    markUsed('inet', EGRESS_TABLE);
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

  /** The VIPs that conntrack may have as a source. */
  sources(): ReadonlySet<string> {
    return this.#translated;
  }

  isBusy(): boolean {
    return this.#running !== null;
  }

  problem(): string | null {
    return this.#failure?.reason ?? null;
  }

  /** Leaves only the rules of these VIPs, for the next agent. */
  leave(addresses: ReadonlySet<string>): void {
    const rules = this.#wanted.filter(({ address }) => addresses.has(address));
    const dropped = this.#translated.difference(addresses);
    this.#running?.abort();
    if (rules.length > 0) markUsed('inet', EGRESS_TABLE);
    if (rules.length > 0 && tryNft(egressScript(rules).text)) {
      this.#ports.setReplies(vipsOf(rules));
      endMatchingSync(querySocket(), this.#translated, uncoveredFlows(this.#translated, rules));
    } else {
      this.close();
    }
    this.#dropped = dropped;
  }

  /**
   * Removes all egress before it returns, because the fence is removed next, and nothing would then
   * stop packets with a VIP as their source.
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
    if (rules.length > 0) markUsed('inet', EGRESS_TABLE);
    for (const address of vips) {
      this.#translated.add(address);
      this.#sweepAt.delete(address);
    }
    const isOutdated = outdatedFlows(this.#written, rules, this.#translated);
    // Stop counting the VIPs that this script removes as written. Otherwise their reply ports could
    // be opened again while the script runs.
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
    if (rules.length === 0) markUnused('inet', EGRESS_TABLE, removeEgress);
    this.#openPorts();
    if (isOutdated === null) return;
    this.#conntrack ??= new Conntrack();
    await this.#conntrack.endMatching(this.#translated, isOutdated);
    for (const address of this.#translated.difference(vips)) this.#noteSweep(address, beganAt);
  }

  /** Schedules the second sweep of a VIP that has left, or forgets the VIP after that. */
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
