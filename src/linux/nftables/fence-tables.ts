/**
 * Writes the tables of the nftables fence. In each table, *guard* chains drop the VIPs' frames
 * unless a set holds an element that stands for the lease.
 *
 * The *main* table is an ordinary one, which outlives the agent. If the host has no eBPF fence,
 * there is also the *kept* table, which belongs to a helper process and so survives `nft flush
 * ruleset` (table-owner.ts). A frame must then pass both tables.
 *
 * The egress hook needs Linux 5.16. Without it, the rules cover only incoming frames, and cannot
 * stop this host from sending a gratuitous ARP after its lease has ended. Such rules are therefore
 * used only in addition to the eBPF fence.
 */

import { errorCode } from '../../base/errors.ts';
import type { Direction } from '../bpf/fence-program.ts';
import { removeNftFence } from '../fence/fence-removal.ts';
import { NetlinkSocket } from '../netlink/socket.ts';
import { DIRECTIONS } from '../netlink/traffic-control.ts';
import { TableContents } from './fence-contents.ts';
import type { Layout } from './fence-layout.ts';
import {
  fenceRules,
  guardChains,
  isAddressSet,
  isGuardChain,
  KEPT_PRIORITY,
  LEASE_SET,
  LOOPBACK_CHAIN,
  leaseRules,
  membersAre,
  membersSet,
  PRIORITY,
  SET,
} from './fence-rules.ts';
import {
  hasTable,
  listChains,
  listSets,
  NETLINK_NETFILTER,
  nftPatiently,
  nftSync,
  nftUrgently,
  removeTable,
  replaceTable,
  setIsEmpty,
  TABLE,
} from './nft.ts';
import { deleteTableLater, flushSet } from './removal.ts';
import { rulesIn, TableCheck } from './table-check.ts';
import { endTableOwners, endTableOwnersLater, KEPT_TABLE, TableOwner } from './table-owner.ts';

const INGRESS: readonly Direction[] = ['ingress'];
const LEASE_RULES = rulesIn(leaseRules(PRIORITY));

export class FenceTables {
  readonly #netfilter = new NetlinkSocket(NETLINK_NETFILTER);
  readonly #main = new TableContents(TABLE);
  readonly #kept = new TableContents(KEPT_TABLE);
  /**
   * Checks the main table for damage. The kept table needs no check, because the kernel lets only
   * its owner change it.
   */
  readonly #check = new TableCheck('netdev', TABLE, this.#netfilter);
  /** How many rules the latest script leaves in the main table. */
  #ruleCount = 0;
  readonly #beside: boolean;
  readonly #onCreated: () => void;
  #tableOwner: TableOwner | null = null;
  #hooks: readonly Direction[] = DIRECTIONS;
  /** Whether this process has created the main table. A former agent's may have other chains. */
  #isOwn = false;

  /**
   * @param beside whether the eBPF fence also guards the VIPs
   * @param onCreated called when a table has been created in the background. A new table has no
   *   lease element, and so blocks the VIPs until the lease is renewed in it.
   */
  constructor(beside: boolean, onCreated: () => void) {
    this.#beside = beside;
    this.#onCreated = onCreated;
  }

  /** Whether the rules omit egress, because the kernel or nft lacks that hook. */
  get ingressOnly(): boolean {
    return this.#hooks === INGRESS;
  }

  get hasTableOwner(): boolean {
    return this.#tableOwner !== null;
  }

  /**
   * Whether the tables exist, and the last call of {@link verify} found no damage. This is cheap,
   * because it does not list the rules again.
   */
  areIntact(): boolean {
    return (this.#tableOwner === null || this.#has(KEPT_TABLE)) && this.#hasMain();
  }

  /**
   * Counts the main table's rules, to find out whether it is damaged. Call it only while this class
   * is not writing the table.
   *
   * @param isOutdated returns whether missing rules have a harmless cause, such as a deleted
   *   interface, which the next update deals with. The table then does not count as damaged.
   */
  verify(isOutdated: () => boolean): void {
    this.#check.verify();
    if (this.#check.isDamaged && isOutdated()) this.#check.forget();
  }

  /**
   * Whether a firewall reload has replaced the main table by a saved copy, or has added a copy's
   * rules to it. Lists only one rule, so it may be called after every change of the ruleset.
   */
  isSavedCopy(): boolean {
    if (!this.#isOwn) return false;
    return this.#check.isReplaced() || this.#check.rulesOfChain(LOOPBACK_CHAIN) > 1;
  }

  anyExists(): boolean {
    return this.#tableOwner !== null || this.#has(TABLE);
  }

  anyOpen(): boolean {
    if (!setIsEmpty('netdev', SET)) return true;
    return this.#tableOwner !== null && !setIsEmpty('netdev', SET, KEPT_TABLE);
  }

  /**
   * Closes the fence with an nftables transaction instead of the usual datagram, and blocks the
   * thread until that is done.
   */
  closeSync(): void {
    if (this.#has(TABLE)) flushSet('netdev', SET);
    if (this.#tableOwner !== null) endTableOwners();
  }

  /** Replaces both tables, and blocks the thread until that is done. */
  installSync(layout: Layout): void {
    try {
      nftSync(this.#replacement(layout, this.#hooks));
    } catch (error) {
      if (!this.#mayOmitEgress(error)) throw error;
      nftSync(this.#replacement(layout, INGRESS));
      this.#hooks = INGRESS;
    }
    this.#isOwn = true;
    this.#check.noteHandle();
    this.#confirmMain(layout);
    if (this.#beside) return;
    this.#forgetTableOwner();
    this.#tableOwner = TableOwner.start(
      fenceRules(layout.places, new Set(), DIRECTIONS, KEPT_PRIORITY),
    );
    this.#kept.confirm(layout);
  }

  removeSync(): void {
    this.#isOwn = false;
    removeNftFence();
    this.#forgetTableOwner();
  }

  /**
   * Changes the guard chains to match `layout`. The lease's element stays, so an open fence stays
   * open. Fails if a table is missing.
   */
  async update(layout: Layout, signal: AbortSignal): Promise<void> {
    await this.#changeMain(layout, signal);
    await this.#changeKept(layout, signal);
  }

  /**
   * Like {@link update}, but also works if a table is missing or damaged. Such a table is first
   * created without guard chains and given the current lease. The guards are added only then, so
   * that they never drop a frame while the lease is valid.
   */
  async build(layout: Layout, signal: AbortSignal): Promise<void> {
    try {
      if (!this.#hasMain()) await this.#createMain(signal);
      if (this.#isOwn) await this.#changeMain(layout, signal);
    } catch {
      signal.throwIfAborted();
      this.#isOwn = false;
    }
    if (!this.#isOwn) await this.#replaceMain(layout, signal);
    if (this.#beside) return;
    if (this.#tableOwner?.isOpen !== true || !this.#has(KEPT_TABLE)) {
      this.#kept.replace(null);
      this.#tableOwner?.close();
      this.#tableOwner = await TableOwner.startLater(leaseRules(KEPT_PRIORITY), signal);
      this.#onCreated();
    }
    await this.#changeKept(layout, signal);
  }

  /**
   * Writes the rules for `layout` to the main table in a single transaction. nft starts at once, so
   * it finishes even if this thread's event loop does not run again.
   */
  async writeUrgently(layout: Layout, signal: AbortSignal): Promise<void> {
    if (this.#isOwn && this.#hasMain()) return nftUrgently(this.#change(layout), signal);
    await nftUrgently(this.#replacement(layout, this.#hooks), signal);
    this.#created(signal);
  }

  async remove(signal: AbortSignal): Promise<void> {
    this.#isOwn = false;
    this.#forgetTableOwner();
    await endTableOwnersLater();
    if (hasTable(this.#netfilter, 'netdev'))
      await deleteTableLater('netdev', TABLE, (script) => nftPatiently(script, signal));
  }

  async removeUrgently(signal: AbortSignal): Promise<void> {
    this.#isOwn = false;
    if (this.#has(TABLE))
      await deleteTableLater('netdev', TABLE, (script) => nftUrgently(script, signal));
  }

  async #createMain(signal: AbortSignal): Promise<void> {
    this.#main.replace(null);
    const table = `table netdev ${TABLE}`;
    const start = this.#has(TABLE) ? removeTable('netdev') : `create ${table}\n`;
    await nftPatiently(`${start}${table} {\n${leaseRules(PRIORITY)}}\n`, signal);
    this.#created(signal);
  }

  async #replaceMain(layout: Layout, signal: AbortSignal): Promise<void> {
    try {
      await nftPatiently(() => this.#replacement(layout, this.#hooks), signal);
    } catch (error) {
      if (!this.#mayOmitEgress(error)) throw error;
      await nftPatiently(() => this.#replacement(layout, INGRESS), signal);
      this.#hooks = INGRESS;
    }
    this.#created(signal);
    this.#confirmMain(layout);
  }

  /**
   * Repairs the main table after a firewall reload has replaced it with a copy that was saved
   * earlier. One transaction replaces everything in that copy except the lease's element. The fence
   * therefore neither opens nor closes, and the holder keeps its VIPs.
   */
  async #overwriteCopy(layout: Layout, signal: AbortSignal): Promise<void> {
    try {
      await nftPatiently(() => this.#overwriting(layout), signal);
    } catch {
      signal.throwIfAborted();
      // The copy may come from a Holdfast version that declares its sets or chains differently, so
      // replace the whole table.
      return this.#replaceMain(layout, signal);
    }
    signal.throwIfAborted();
    this.#check.noteHandle();
    this.#confirmMain(layout);
  }

  #overwriting(layout: Layout): string {
    const table = `netdev ${TABLE}`;
    const chains = [...listChains(this.#netfilter, 'netdev', TABLE)];
    const sets = [...listSets(this.#netfilter, 'netdev', TABLE)];
    const commands = [
      `flush table ${table}\n`,
      // Delete the guard chains instead of flushing them. A chain is bound to its interface, and
      // the interfaces may have changed since the copy was saved.
      ...chains.filter(isGuardChain).map((chain) => `delete chain ${table} ${chain}\n`),
      ...sets.filter(isAddressSet).map((set) => `flush set ${table} ${set}\n`),
    ];
    const { vips, macs } = layout.relayed;
    const body = this.#body(layout, this.#hooks);
    return `${commands.join('')}table ${table} {\n${body}}\n${membersAre(vips, macs)}`;
  }

  async #changeMain(layout: Layout, signal: AbortSignal): Promise<void> {
    if (this.isSavedCopy()) return this.#overwriteCopy(layout, signal);
    await nftPatiently(() => this.#change(layout), signal);
    signal.throwIfAborted();
    this.#confirmMain(layout);
  }

  async #changeKept(layout: Layout, signal: AbortSignal): Promise<void> {
    if (this.#tableOwner === null) return;
    const guards = guardChains(layout.places, new Set(), DIRECTIONS, KEPT_PRIORITY);
    await this.#tableOwner.update(this.#kept.change(layout, DIRECTIONS), guards);
    signal.throwIfAborted();
    this.#kept.confirm(layout);
  }

  #change(layout: Layout): string {
    const { vips, macs } = layout.relayed;
    // nft 0.9.8 finds only the sets that the same script declares, so the existing sets are
    // declared again. Declaring a set again does not remove its elements.
    const sets = LEASE_SET + membersSet(vips);
    const body = sets + guardChains(layout.places, vips, this.#hooks, PRIORITY);
    const commands = this.#main.change(layout, this.#hooks);
    this.#ruleCount = LEASE_RULES + rulesIn(body);
    return `${commands}table netdev ${TABLE} {\n${body}}\n${membersAre(vips, macs)}`;
  }

  #replacement(layout: Layout, hooks: readonly Direction[]): string {
    const { vips, macs } = layout.relayed;
    return replaceTable('netdev', this.#body(layout, hooks)) + membersAre(vips, macs);
  }

  /** The whole main table, for a script that replaces its contents. */
  #body(layout: Layout, hooks: readonly Direction[]): string {
    this.#main.replace(layout);
    const body = fenceRules(layout.places, layout.relayed.vips, hooks);
    this.#ruleCount = rulesIn(body);
    return body;
  }

  #confirmMain(layout: Layout): void {
    this.#main.confirm(layout);
    // Only missing rules count as damage. Damage starts a repair, during which this host can lose
    // its VIPs. Extra rules, such as an operator's trace rule or those of a ruleset that was loaded
    // twice, are not worth that risk.
    this.#check.expectAtLeast(this.#ruleCount);
  }

  #created(signal: AbortSignal): void {
    signal.throwIfAborted();
    this.#check.forget();
    this.#check.noteHandle();
    this.#isOwn = true;
    this.#onCreated();
  }

  #mayOmitEgress(error: unknown): boolean {
    return this.#beside && !this.ingressOnly && errorCode(error) === 'nft-failed';
  }

  /** Whether the main table exists and has not been found damaged. */
  #hasMain(): boolean {
    return !this.#check.isDamaged && this.#has(TABLE);
  }

  #has(table: string): boolean {
    return hasTable(this.#netfilter, 'netdev', table);
  }

  #forgetTableOwner(): void {
    this.#tableOwner?.close();
    this.#tableOwner = null;
  }
}
