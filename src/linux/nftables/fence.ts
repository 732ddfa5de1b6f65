/**
 * The nftables fence: frames to or from a VIP pass only while a set contains an element with a
 * timeout. The agent renews the element by sending a datagram to a loopback address. Renewing by
 * transaction would keep `iptables-save` and `nft list` from finishing on a large ruleset.
 *
 * Without the eBPF fence, the rules are installed twice: in a table that outlives the agent, and
 * in one that survives `nft flush ruleset` (table-owner.ts). A frame must pass both.
 *
 * The egress hook needs Linux 5.16. Without it, this fence covers only ingress and is used only in
 * addition to the eBPF fence, because it cannot stop a late gratuitous ARP.
 *
 * A change of VIPs, interfaces or members is applied in the background and keeps the lease's
 * element. So is a repair, while no VIP is on this host or the eBPF fence has two lines. The first
 * installation blocks. So does a change that an address on this host has to wait for, which is why
 * the holder releases such addresses first.
 *
 * The timeout is relative: a pause between reading the clock and sending extends the lease.
 */

import type { Millis } from '../../base/clock.ts';
import { errorCode, OperatingError } from '../../base/errors.ts';
import { parseIp } from '../../base/ip.ts';
import { sameData } from '../../base/same-data.ts';
import { sameMembers } from '../../base/sets.ts';
import type { VipPlacement } from '../../vip/ports.ts';
import type { Direction } from '../bpf/fence-program.ts';
import { fencedLinks, removeFence, removeNftFence } from '../fence/fence-removal.ts';
import { type Gap, gapOf } from '../fence/guard-gap.ts';
import type { HostFence, Relayed } from '../fence/host-fence.ts';
import { check, Errno, lastErrno, sendTo, setSocketOption, socket, unless } from '../libc.ts';
import { u32 } from '../netlink/message.ts';
import { hasAnyAddress, listAddresses, listLinks, NETLINK_ROUTE } from '../netlink/rtnetlink.ts';
import { NetlinkSocket } from '../netlink/socket.ts';
import { DIRECTIONS } from '../netlink/traffic-control.ts';
import { rawNow } from '../process/clock.ts';
import { WeakHostRule } from './arp-rule.ts';
import { BackgroundUpdates, type Update } from './background-updates.ts';
import {
  fenceRules,
  guardChains,
  KEPT_PRIORITY,
  leaseRules,
  linksOf,
  membersAre,
  membersSet,
  PRIORITY,
  RENEWAL_ADDRESS,
  RENEWAL_PRIORITY,
  SET,
  SHUT_PORT,
  STEPS_MS,
  TARGETS_CHAIN,
} from './fence-rules.ts';
import { listedOf, removeFromSets } from './fence-sets.ts';
import {
  hasTable,
  NETLINK_NETFILTER,
  nft,
  nftSync,
  PATIENT_TIMEOUT_MS,
  removeTable,
  replaceTable,
  setIsEmpty,
  TABLE,
} from './nft.ts';
import { endKeepers, KEPT_TABLE, Keeper } from './table-owner.ts';

const AF_INET = 2;
/** SOCK_DGRAM | SOCK_CLOEXEC */
const SOCKET_TYPE = 2 | 0x80000;
const SOL_SOCKET = 1;
const SO_PRIORITY = 12;

/** Time daemons slew the kernel's clock against the agent's, and its timers count 4 ms ticks. */
const SLEW_SHARE = 0.9;
/** A datagram may wait for its turn on the loopback; then a transaction closes. */
const SHUT_ATTEMPTS = 3;

interface Inputs {
  readonly places: readonly VipPlacement[];
  /** The names and indexes of their interfaces. One that was recreated has lost its rules. */
  readonly chains: string;
  readonly relayed: ReadonlySet<string>;
}

export class NftFence implements HostFence {
  readonly kind = 'nft';
  /** Called if an update in the background is refused although the table exists. */
  onFailure = (_error: unknown): void => undefined;
  readonly #updates = new BackgroundUpdates();
  readonly #socket = check(socket(AF_INET, SOCKET_TYPE, 0), 'open a datagram socket');
  readonly #route = new NetlinkSocket(NETLINK_ROUTE);
  readonly #netfilter = new NetlinkSocket(NETLINK_NETFILTER);
  readonly #weakHost: WeakHostRule | null;
  readonly #datagram = Uint8Array.of(0);
  readonly #to = renewalAddress();
  /** The inputs of the installed rules; null before the first time. */
  #armed: Inputs | null = null;
  /** At least the addresses that are in the named sets. */
  #listed: ReadonlySet<string> = new Set();
  /** The names and indexes of the interfaces that have chains; null while those are changing. */
  #links: string | null = null;
  /** The most interfaces that have had chains at once. */
  #mostLinks = 0;
  /** By address, each place of the VIP as {@link BackgroundUpdates} knows it. */
  #placeKeys: ReadonlyMap<string, readonly string[]> = new Map();
  /** Whether there is any VIP among what is armed. */
  #guards = false;
  /** Whether a former agent's fences have been looked for. */
  #swept = false;
  readonly #beside: boolean;
  #relayed: Relayed = { vips: new Set(), macs: new Set() };
  /** The MACs that are let through as armed. */
  #members: ReadonlySet<string> = new Set();
  /** Set while the kept table is part of what is armed. */
  #keeper: Keeper | null = null;
  /** The last update in the background failed, so a VIP may be without its rules. */
  #hasFailed = false;
  /** The table is being restored in the background, and may still lack its rules. */
  #isRepairing = false;
  /** Null while shut. */
  #deadline: Millis | null = null;
  #ingressOnly = false;
  /** Working rules were removed by {@link suspend}, and are not back yet. */
  #isSuspended = false;

  /** @param beside another fence of the same agent, which sees to the rest of the host */
  constructor({ beside = false }: { readonly beside?: boolean } = {}) {
    this.#weakHost = beside ? null : new WeakHostRule();
    this.#swept = beside;
    this.#beside = beside;
  }

  /** Counts from the next time that it is armed. */
  admit(relayed: Relayed): void {
    this.#relayed = relayed;
  }

  /**
   * Returns whether it had to replace its table, which closes the fence.
   *
   * @param mayWait whether the VIPs are safe without this fence for a moment
   */
  arm(
    vips: readonly VipPlacement[],
    elsewhere: readonly VipPlacement[] = [],
    mayWait = (): boolean => !hasAnyAddress(this.#route, vips),
  ): boolean {
    const indexOf = this.#linkIndexes();
    const places = [...vips, ...elsewhere];
    const names = linksOf(places);
    for (const name of names.filter((each) => !indexOf.has(each))) {
      throw new OperatingError({
        code: 'interface-missing',
        message: `interface ${name} does not exist`,
        facts: { interface: name },
      });
    }
    const { vips: relayed, macs } = this.#relayed;
    const guards = places.length > 0;
    const chains = JSON.stringify(names.map((name) => [name, indexOf.get(name)]));
    const armed = { places, chains, relayed };
    const resumes = this.#isSuspended;
    const isIntact = !guards || (!resumes && this.intact());
    const isNew = this.#armed === null || !sameInputs(this.#armed, armed);
    const isUrgent = isNew && !this.#beside && this.#isExposed(vips, elsewhere);
    const mayRepair = (): boolean => !this.#hasFailed && this.#isKept() && (resumes || mayWait());
    const isSafe = isIntact ? !isUrgent : mayRepair();
    const mayUpdate = (this.#guards || resumes) && guards && isSafe;
    const repairs = mayUpdate && !isIntact && !hasTable(this.#netfilter, 'netdev');
    if (isNew) this.#placeKeys = placeKeys(places, indexOf);
    this.#mostLinks = Math.max(this.#mostLinks, names.length);
    if (!mayUpdate || repairs || this.#links !== chains) this.#links = null;
    const changes = !mayUpdate && (isNew || !isIntact);
    if (mayUpdate) {
      if (repairs) this.#updates.reset(null);
      this.#isRepairing ||= repairs;
      if (repairs || isNew || !sameMembers(this.#members, macs)) {
        this.#updates.request(this.#updateTo(places, chains));
      }
      this.#armed = armed;
      this.#guards = true;
    } else if (changes) {
      if (guards) this.#install(places);
      else removeNftFence();
      this.#forgetKeeper();
      if (guards && !this.#beside) {
        this.#keeper = Keeper.start(fenceRules(places, new Set(), DIRECTIONS, KEPT_PRIORITY));
      }
      this.#updates.reset(guards ? this.#updateTo(places, chains) : null);
      if (this.#updates.isIdle) this.#links = chains;
      this.#armed = armed;
      this.#guards = guards;
      this.#hasFailed = false;
      this.#isRepairing = false;
      this.#isSuspended = false;
    }
    this.#members = macs;
    this.#weakHost?.set(vips, mayWait);
    if (!this.#swept) this.#takeOver();
    return changes || repairs;
  }

  /** Whether an address that is on this host has no rules at all, or none on another link. */
  #isExposed(vips: readonly VipPlacement[], elsewhere: readonly VipPlacement[]): boolean {
    const here = new Set(listAddresses(this.#route).map(({ address }) => address));
    if (vips.some(({ address }) => here.has(address) && !this.#placeKeys.has(address))) return true;
    return this.uncovered(elsewhere.filter(({ address }) => here.has(address))).length > 0;
  }

  uncovered(elsewhere: readonly VipPlacement[]): readonly VipPlacement[] {
    if (elsewhere.length === 0) return [];
    const indexOf = this.#linkIndexes();
    return elsewhere.filter((place) => !this.#updates.covers(keyOf(place, indexOf)));
  }

  #linkIndexes(): ReadonlyMap<string, number> {
    return new Map(listLinks(this.#route).map(({ name, index }) => [name, index]));
  }

  /** Only a new keeper can replace a lost kept table. */
  #isKept(): boolean {
    return this.#keeper === null || hasTable(this.#netfilter, 'netdev', KEPT_TABLE);
  }

  lags(address: string): boolean {
    const keys = this.#placeKeys.get(address) ?? [address];
    if (keys.some((key) => this.#updates.lags(key))) return true;
    return this.#weakHost?.lags(address) === true;
  }

  lacks(address: string): boolean {
    return !(this.#placeKeys.get(address) ?? [address]).every((key) => this.#updates.covers(key));
  }

  #updateTo(places: readonly VipPlacement[], links: string): Update {
    const { vips, macs } = this.#relayed;
    const keeper = this.#keeper;
    const hooks: readonly Direction[] = this.#ingressOnly ? ['ingress'] : DIRECTIONS;
    // A chain cannot change its device. To delete one drops packets in NFQUEUE, so that is avoided.
    const [count, verbs] =
      this.#links === links
        ? [linksOf(places).length, ['flush']]
        : [this.#mostLinks, ['add', 'flush', 'delete']];
    const chains = Array.from({ length: count }, (_, place) => hooks.map((hook) => hook + place));
    const listed = new Set(listedOf(places));
    this.#listed = this.#listed.union(listed);
    const stale = [...this.#listed.difference(listed)];
    const commands = chains.flat().flatMap((chain) => verbs.map((verb) => [verb, chain]));
    if (this.#listed.size > 0) commands.push(['add', TARGETS_CHAIN], ['flush', TARGETS_CHAIN]);
    const flushes = (table: string): string =>
      commands.map(([verb, chain]) => `${verb} chain netdev ${table} ${chain}\n`).join('') +
      removeFromSets(table, stale);
    return {
      run: async () => {
        if (this.#isRepairing && !hasTable(this.#netfilter, 'netdev')) await this.#restoreLease();
        await nft(() => {
          const body = membersSet(vips) + guardChains(places, vips, hooks, PRIORITY);
          return `${flushes(TABLE)}table netdev ${TABLE} {\n${body}}\n${membersAre(vips, macs)}`;
        }, PATIENT_TIMEOUT_MS);
        await keeper?.update(
          flushes(KEPT_TABLE),
          guardChains(places, new Set(), hooks, KEPT_PRIORITY),
        );
      },
      addresses: new Set([...this.#placeKeys.values()].flat()),
      onSuccess: () => {
        this.#links = links;
        this.#listed = listed;
        this.#isSuspended = false;
        this.#isRepairing = false;
      },
      onFailure: (error) => {
        // A missing table is repaired like any other.
        const isRefused = this.intact();
        this.#hasFailed = isRefused || this.#isRepairing;
        if (isRefused) this.onFailure(error);
      },
    };
  }

  /** Opens the new table before it gets any guards, so that they never drop a leased frame. */
  async #restoreLease(): Promise<void> {
    await nft(`create table netdev ${TABLE}\ntable netdev ${TABLE} {\n${leaseRules(PRIORITY)}}\n`);
    if (!this.#guards) await nft(removeTable('netdev'));
    else if (this.#deadline !== null) this.open(this.#deadline);
  }

  get isRepairing(): boolean {
    return this.#isRepairing;
  }

  /** Whether the installed rules omit egress, because the kernel or nft lacks that hook. */
  get ingressOnly(): boolean {
    return this.#ingressOnly;
  }

  #install(places: readonly VipPlacement[]): void {
    const priority = u32(RENEWAL_PRIORITY.value);
    const result = setSocketOption(
      this.#socket,
      SOL_SOCKET,
      SO_PRIORITY,
      priority,
      priority.length,
    );
    check(result, 'set the socket priority for fence renewals');
    const { vips, macs } = this.#relayed;
    const install = (hooks: readonly Direction[]): void =>
      nftSync(replaceTable('netdev', fenceRules(places, vips, hooks)) + membersAre(vips, macs));
    if (!this.#ingressOnly) {
      try {
        install(DIRECTIONS);
        return;
      } catch (error) {
        if (!this.#beside || errorCode(error) !== 'nft-failed') throw error;
      }
    }
    install(['ingress']);
    this.#ingressOnly = true;
  }

  trouble(): null {
    return null;
  }

  gaps(): readonly Gap[] {
    const gaps = [...(this.#weakHost?.gaps() ?? [])];
    if (this.#armed === null || !this.#guards) return gaps;
    if (!this.#beside && this.#keeper === null) {
      const follows = '`nft flush ruleset` would leave the VIPs without a fence';
      const why = 'process-owned nftables tables are unavailable';
      gaps.unshift(gapOf('fence-nft', follows, why, 'use Linux 5.12 and nftables 0.9.9 or newer'));
    }
    if (!this.intact()) {
      const why = 'another process removed its table';
      const cure =
        'it is restored automatically; if this persists, check what runs `nft flush ruleset`';
      gaps.unshift(gapOf('fence-nft', 'the nftables fence is not installed', why, cure));
    }
    return gaps;
  }

  /** Whether what it sends to itself leaves: a host firewall may forbid it. */
  maySend(): boolean {
    try {
      this.#send(SHUT_PORT);
      return true;
    } catch (error) {
      if (error instanceof OperatingError) return false;
      throw error;
    }
  }

  /** Whether a renewal has arrived and has not run out. */
  isOpen(): boolean {
    return !setIsEmpty('netdev', SET);
  }

  standing(): readonly string[] {
    return this.#armed !== null && this.intact() ? [this.kind] : [];
  }

  /** Its rules count nothing. */
  drops(): null {
    return null;
  }

  /** Returns whether enough time was left to open it. */
  open(deadline: Millis): boolean {
    this.#deadline = deadline;
    const leftMs = (deadline - rawNow()) * SLEW_SHARE;
    const step = STEPS_MS.findLastIndex((stepMs) => stepMs <= leftMs);
    this.#send(SHUT_PORT + step + 1);
    return step >= 0;
  }

  shut(): void {
    this.#deadline = null;
    if (this.#beside) {
      // The other fence is shut already: nothing depends on when this datagram is read.
      this.#send(SHUT_PORT);
      return;
    }
    const stands = hasTable(this.#netfilter, 'netdev');
    if (!stands && this.#keeper === null) return;
    for (let attempt = 0; attempt < SHUT_ATTEMPTS; attempt++) {
      this.#send(SHUT_PORT);
      if (!this.#anyOpen()) return;
    }
    if (stands) nftSync(`flush set netdev ${TABLE} ${SET}\n`);
    if (this.#keeper !== null) endKeepers();
  }

  intact(): boolean {
    if (this.#armed === null) return true;
    if (this.#hasFailed || this.#isRepairing) return false;
    return this.#isKept() && hasTable(this.#netfilter, 'netdev');
  }

  /** Leaves the VIPs to the other fence. Rules that had worked come back in the background. */
  suspend(): void {
    const hasWorked = this.#guards && !this.#hasFailed;
    this.disarm();
    this.#isSuspended = hasWorked;
  }

  disarm(): void {
    this.#isSuspended = false;
    removeNftFence();
    this.#updates.reset(null);
    this.#forgetKeeper();
    this.#armed = null;
    this.#placeKeys = new Map();
    this.#guards = false;
    this.#isRepairing = false;
    this.#deadline = null;
    this.#weakHost?.set([]);
  }

  /** A former agent's eBPF fences would keep the VIPs mute for ever. */
  #takeOver(): void {
    // Without the right to look there is none that an agent with the same rights has left.
    unless([Errno.EPERM], () => {
      for (const index of fencedLinks(this.#route)) removeFence(this.#route, index);
    });
    this.#swept = true;
  }

  #forgetKeeper(): void {
    this.#keeper?.close();
    this.#keeper = null;
  }

  #anyOpen(): boolean {
    if (!setIsEmpty('netdev', SET)) return true;
    return this.#keeper !== null && !setIsEmpty('netdev', SET, KEPT_TABLE);
  }

  #send(port: number): void {
    this.#to.writeUInt16BE(port, 2);
    const sent = sendTo(this.#socket, this.#datagram, 1, 0, this.#to, this.#to.length);
    if (sent < 0 && lastErrno() === Errno.EPERM) throw unreachable('are blocked');
    check(sent, 'send the renewal of the fence to itself');
  }
}

/** A host firewall is in the way. */
export function unreachable(what: string): OperatingError {
  return new OperatingError({
    code: 'fence-unreachable',
    message: `its renewals ${what} on the loopback interface`,
    hint: 'allow all output to lo in the firewall',
  });
}

/** struct sockaddr_in; the port is written before each use. */
function renewalAddress(): Buffer {
  const address = Buffer.alloc(16);
  address.writeUInt16LE(AF_INET, 0);
  address.set(parseIp(RENEWAL_ADDRESS) ?? [], 4);
  return address;
}

function sameInputs(left: Inputs, right: Inputs): boolean {
  if (left.chains !== right.chains || !sameData(left.places, right.places)) return false;
  return left.relayed === right.relayed || sameMembers(left.relayed, right.relayed);
}

function placeKeys(
  places: readonly VipPlacement[],
  indexOf: ReadonlyMap<string, number>,
): ReadonlyMap<string, readonly string[]> {
  const keys = new Map<string, string[]>();
  for (const place of places) {
    keys.set(place.address, [...(keys.get(place.address) ?? []), keyOf(place, indexOf)]);
  }
  return keys;
}

function keyOf(place: VipPlacement, indexOf: ReadonlyMap<string, number>): string {
  return `${place.address} ${place.interface} ${indexOf.get(place.interface)}`;
}
