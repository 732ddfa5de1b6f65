/** Chooses a Service's addresses: requested, former, current, shared or free ones. Pure. */

import { type IpFamily, ipFamily } from '../../base/ip.ts';
import {
  hasOnlySkippedAddresses,
  ONLY_SKIPPED,
  poolAddresses,
  poolContains,
} from '../../cluster/spec/pools.ts';
import type { PoolSpec } from '../../cluster/spec/spec.ts';
import type { AddressLedger, AllocatorInput } from './address-ledger.ts';
import { AddressMemory } from './address-memory.ts';
import type { Claim, Problem } from './outcome.ts';
import {
  byPrecedence,
  candidatePools,
  fitsRequest,
  isRequestedKind,
  needsDhcp,
} from './pool-choice.ts';
import type { Service } from './service.ts';

/** How far the search for a free address has come in one pool and family. */
interface Cursor {
  readonly rest: Iterator<string>;
  address: string | undefined;
  /** The free addresses that it has passed because they are reserved for some namespace. */
  readonly reserved: string[];
}

export class AddressChoice {
  readonly #input: AllocatorInput;
  readonly #ledger: AddressLedger;
  readonly #memory: AddressMemory;
  readonly #cursors = new Map<string, Cursor>();

  constructor(input: AllocatorInput, ledger: AddressLedger) {
    this.#input = input;
    this.#ledger = ledger;
    this.#memory = input.memory ?? new AddressMemory();
  }

  /** One result for each of the Service's families. */
  choose(claim: Claim): (string | Problem)[] {
    const { service, held } = claim;
    const choices = service.families.map((family) => this.#chooseKnown(claim, family));
    return service.families.map((family, at) => {
      const known = choices[at];
      if (known !== undefined) return known;
      const next = this.#chooseNew(claim, family, this.#poolsFor(claim, family, choices[1 - at]));
      const current = held.get(family);
      choices[at] =
        typeof next !== 'string' && current && this.#isUseless(current) ? current : next;
      return choices[at];
    });
  }

  /** The requested, former or current address; undefined if the Service needs a new one. */
  #chooseKnown(claim: Claim, family: IpFamily): string | Problem | undefined {
    const { service, held } = claim;
    const current = held.get(family);
    const requested = service.requested.find((address) => ipFamily(address) === family);
    if (requested !== undefined) {
      if (requested === current) return requested;
      return (
        this.#ledger.refusal(service, requested) ??
        this.#ledger.undecided(service, this.#ledger.poolOf(requested)) ??
        requested
      );
    }
    const isWanted = current !== undefined && !this.#isUseless(current);
    const pools = isWanted ? [this.#ledger.poolOf(current), this.#ledger.livePoolOf(current)] : [];
    const stays = pools.some((pool) => pool && isRequestedKind(service, pool, family));
    return this.recall(claim, family, stays) ?? (stays ? current : undefined);
  }

  /**
   * Whether the address is retained although no client can reach it, as when the operator has just
   * corrected a range or moved a pool. Its Service moves if there is another address.
   */
  #isUseless(address: string): boolean {
    const isUnusable = this.#input.unusable?.has(address) === true;
    return isUnusable && this.#ledger.livePoolOf(address) !== this.#ledger.poolOf(address);
  }

  /** An address that the Service had before and can have again, if there is one. */
  recall({ service }: Claim, family: IpFamily, hasAddress: boolean): string | undefined {
    return this.#memory.of(service, family).find((record) => {
      const { address, uid } = record;
      const isShared = this.#ledger.users.has(address);
      if (hasAddress && !this.#memory.isWorthMoving(record, isShared)) return false;
      const pool = this.#ledger.poolOf(address);
      if (pool === undefined || pool.shared || !fitsRequest(service, pool, family)) return false;
      if (!pool.autoAssign && service.pool === '' && uid !== service.uid) return false;
      if (!isShared) {
        // A former address from DHCP cannot be asked for again. The DHCP client has a separate
        // identity for each Service, and the server leased the address to that identity.
        if (pool.dhcp) return false;
        if (this.#ledger.published.has(address) && !service.ingress.includes(address)) return false;
        const hasPartner = (it: PoolSpec): boolean =>
          this.#shareable(service, it, family) !== undefined;
        if (!hasAddress && this.#candidates(service, family).some(hasPartner)) return false;
      }
      return (
        (this.#ledger.refusal(service, address) ?? this.#ledger.undecided(service, pool)) === null
      );
    })?.address;
  }

  /** The pools that may give the Service a new address, in order. */
  #candidates(service: Service, family: IpFamily): PoolSpec[] {
    const allowed = this.#input.pools.filter((pool) => this.#ledger.mayUse(service, pool));
    return candidatePools(service, family, allowed);
  }

  /**
   * Returns the pools to try for one address family. If some pools can serve both families of a
   * dual-stack Service, only those are returned.
   *
   * @param other what has been chosen for the Service's other family
   */
  #poolsFor(claim: Claim, family: IpFamily, other: string | Problem | undefined): PoolSpec[] {
    const pools = this.#candidates(claim.service, family);
    const otherFamily = claim.service.families.find((it) => it !== family);
    if (otherFamily === undefined || typeof other === 'object' || pools.length < 2) return pools;
    const ofOther = other
      ? [this.#ledger.poolOf(other)]
      : this.#poolsWithAddress(claim, otherFamily);
    const common = this.#poolsWithAddress(claim, family).filter((it) => ofOther.includes(it));
    return common.length > 0 ? common : pools;
  }

  /**
   * The candidate pools with an address that the Service can share. If there are none, those with a
   * free address.
   */
  #poolsWithAddress(claim: Claim, family: IpFamily): PoolSpec[] {
    const pools = this.#candidates(claim.service, family);
    const shared = pools.filter((pool) => this.#shareable(claim.service, pool, family));
    return shared.length > 0 ? shared : pools.filter((it) => this.#firstFree(claim, it, family));
  }

  #chooseNew(claim: Claim, family: IpFamily, pools: readonly PoolSpec[]): string | Problem {
    const { service } = claim;
    let remembered: string | undefined;
    for (const [at, pool] of pools.entries()) {
      // `remembered` is a free address from an earlier pool that some Service had before. The
      // search goes on for an address that no Service has had. But it stops at a DHCP pool, or at a
      // pool of lower precedence, because `remembered` is better than an address from those.
      if (remembered && (pool.dhcp || byPrecedence(pools[at - 1] ?? pool, pool) < 0)) break;
      // If it is not yet known whether the Service may use this pool, wait instead of trying the
      // next pool. The Service would keep an address from that next pool for good, even if this
      // pool turns out to be allowed.
      const undecided = this.#ledger.undecided(service, pool);
      if (undecided !== null) return undecided;
      const shared = this.#shareable(service, pool, family);
      if (shared !== undefined) return this.#ledger.reservation(service, shared) ?? shared;
      const free = this.#firstFree(claim, pool, family);
      if (free !== undefined && !this.#memory.has(free)) return free;
      remembered ??= free;
      if (!pool.dhcp) continue;
      const leased = this.#ledger.dhcp.addressFor(service, pool);
      return typeof leased === 'string'
        ? (this.#ledger.refusal(service, leased) ?? leased)
        : leased;
    }
    if (remembered !== undefined) return remembered;
    const [reserved] = pools.flatMap(
      (it) => this.#cursorOf(it, family).reserved.find(this.#isFree) ?? [],
    );
    if (reserved !== undefined) return this.#ledger.reservation(service, reserved) ?? reserved;
    if (pools.length > 0) {
      const names = pools.map(({ name }) => name).join(', ');
      const why =
        this.#ledger.keptIn(service, pools, family) ?? claim.skipped ?? this.#reservedIn(pools);
      const note = why === undefined ? '' : ` (${why})`;
      const message = `no free IPv${family} address in ${names}${note}; run \`holdfast pool add\``;
      return { reason: 'PoolExhausted', message };
    }
    const which = service.pool === '' ? 'no pool' : `no pool named "${service.pool}"`;
    const kind = needsDhcp(service, family) ? 'DHCP' : `IPv${family}`;
    const message = `${which} has ${kind} addresses for ${this.#ledger.subject(service)}`;
    const empty = this.#input.pools.find(
      (pool) => fitsRequest(service, pool, family) && hasOnlySkippedAddresses(pool),
    );
    const note = empty === undefined ? '' : ` (pool ${empty.name} ${ONLY_SKIPPED})`;
    return { reason: 'NoPool', message: `${message}${note}; see \`holdfast pool list\`` };
  }

  #reservedIn(pools: readonly PoolSpec[]): string | undefined {
    const address = [...this.#input.reserved].find((it) => pools.some((p) => poolContains(p, it)));
    return address && `${address} belongs to a host or is a control-plane VIP`;
  }

  #shareable(service: Service, pool: PoolSpec, family: IpFamily): string | undefined {
    if (service.sharingKey === '') return undefined;
    for (const [address, [user]] of this.#ledger.users) {
      if (user?.sharingKey !== service.sharingKey || ipFamily(address) !== family) continue;
      if (
        this.#ledger.contains(pool, address) &&
        this.#ledger.sharingProblem(service, address) === null
      )
        return address;
    }
    return undefined;
  }

  /**
   * Returns the pool's next free address. It resumes where the last search ended, so that one run
   * of the allocator scans each pool only once. Reserved addresses come last.
   */
  #firstFree(claim: Claim, pool: PoolSpec, family: IpFamily): string | undefined {
    const cursor = this.#cursorOf(pool, family);
    for (; cursor.address !== undefined; cursor.address = cursor.rest.next().value) {
      const { address } = cursor;
      if (!this.#isFree(address)) continue;
      const inUse = this.#ledger.inUse(address);
      if (inUse !== null) claim.skipped ??= inUse;
      else if (this.#memory.reservationsOf(address).length > 0) cursor.reserved.push(address);
      else return address;
    }
    return cursor.reserved.find(
      (address) =>
        this.#isFree(address) && this.#ledger.reservation(claim.service, address) === null,
    );
  }

  #cursorOf(pool: PoolSpec, family: IpFamily): Cursor {
    const key = `${family}/${pool.name}`;
    let cursor = this.#cursors.get(key);
    if (cursor === undefined) {
      const rest = this.#memory.inOrder(poolAddresses(pool, family));
      cursor = { rest, address: rest.next().value, reserved: [] };
      this.#cursors.set(key, cursor);
    }
    return cursor;
  }

  readonly #isFree = (address: string): boolean =>
    !this.#ledger.users.has(address) &&
    !this.#ledger.published.has(address) &&
    !this.#input.reserved.has(address);
}
