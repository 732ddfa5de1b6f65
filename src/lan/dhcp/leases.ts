/** Obtains, renews, expires and releases the cluster's DHCP leases. */
import { Backoff } from '../../base/backoff.ts';
import type { Clock, Millis } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import { poolContains } from '../../cluster/spec/pools.ts';
import { type DhcpLease, type DhcpRequest, leaseKey } from '../../cluster/state/lan.ts';
import type { LanConfig } from '../protocol.ts';
import { DECLINE_WAIT_MS, type DhcpClient, nakText } from './client.ts';
import type { Reply } from './frames.ts';
import { clientText } from './identity.ts';

const MAX_EXCHANGES = 16;
/**
 * The shortest time between two exchanges for one lease. Each result can become a Raft entry, so
 * this also bounds the rate of entries that a DHCP server can cause.
 */
const MIN_INTERVAL_MS: Millis = 2_000;
const MAX_RETRY_MS: Millis = 30_000;
const MAX_RENEWAL_MS: Millis = 24 * 3_600_000;
/**
 * A DHCP lease that is inherited from the previous leader stays valid for at least this long. If
 * the new leader's wall clock is ahead, a valid lease can look expired. This time lets the new
 * leader renew such a lease instead of giving it up.
 */
const TAKEOVER_MS: Millis = 5_000;
/**
 * After this many declined addresses, the next attempts are `CONFLICT_INTERVAL_MS` apart. These are
 * MAX_CONFLICTS and RATE_LIMIT_INTERVAL of RFC 5227.
 */
const MAX_CONFLICTS = 10;
const CONFLICT_INTERVAL_MS: Millis = 60_000;

type Client = Pick<DhcpClient, keyof DhcpClient>;

export interface LeasesDeps {
  readonly clock: Clock;
  readonly config: () => LanConfig;
  readonly connect: (request: DhcpRequest) => Client;
  readonly onChange: () => void;
}

interface Entry {
  lease: DhcpLease;
  expiresAt: Millis;
  dueAt: Millis;
  /** Addresses declined since the last lease. */
  declined: number;
  readonly retry: Backoff;
  /** The pool's interface has changed, and no server has confirmed the lease there yet. */
  hasMoved?: boolean;
}

export class Leases {
  readonly #deps: LeasesDeps;
  readonly #entries = new Map<string, Entry>();
  readonly #busy = new Set<Entry>();
  /**
   * Leases that are no longer wanted, by client ID. Each is released only after its removal from
   * the replicated state is committed, so that no later leader takes a released lease for valid.
   */
  readonly #releasing = new Map<string, DhcpLease>();

  /**
   * Takes over the leases in the replicated state, and makes each due for renewal at once. Their
   * expiry is converted from wall-clock time here; from then on only the monotonic clock counts.
   */
  constructor(deps: LeasesDeps) {
    this.#deps = deps;
    for (const lease of deps.config().committed.leases) this.#add(lease);
  }

  /** The current leases, which the agent copies into the replicated state. */
  records(): DhcpLease[] {
    return [...this.#entries.values()].map(({ lease }) => lease);
  }

  get isIdle(): boolean {
    return this.#entries.size + this.#releasing.size === 0;
  }

  /** Starts the releases, requests and renewals that are due. */
  step(): void {
    this.#release();
    this.#followRequests();
    const now = this.#deps.clock.now();
    const entries = [...this.#entries.values()];
    for (const entry of entries) {
      if (entry.lease.isBound && now >= entry.expiresAt)
        entry.lease = { ...entry.lease, isBound: false, problem: 'the lease expired' };
    }
    const rank = ({ lease }: Entry): number => (lease.pool === '' ? 0 : lease.isBound ? 1 : 2);
    const due = entries
      .filter((entry) => now >= entry.dueAt && !this.#busy.has(entry))
      .sort((a, b) => rank(a) - rank(b) || a.dueAt - b.dueAt);
    for (const entry of due.slice(0, MAX_EXCHANGES - this.#busy.size)) void this.#attempt(entry);
  }

  #add(lease: DhcpLease): void {
    const { clock } = this.#deps;
    const leftMs = Math.min(lease.durationMs, lease.expiresWallMs - clock.wallNow());
    const expiresAt = clock.now() + Math.max(TAKEOVER_MS, leftMs);
    const retry = new Backoff({ firstMs: MIN_INTERVAL_MS, maxMs: MAX_RETRY_MS });
    this.#entries.set(lease.clientId, { lease, expiresAt, dueAt: clock.now(), declined: 0, retry });
  }

  #followRequests(): void {
    const { wanted, inUse, reserved } = this.#deps.config();
    const requests = new Map(wanted.leases.map((request) => [request.clientId, request]));
    for (const [clientId, entry] of this.#entries) {
      const { lease } = entry;
      const request = requests.get(clientId);
      // A pool's lease must be given up if its address has since become reserved, for example as a
      // VIP of the spec, because no Service can use that address any more.
      const isDisplaced = lease.pool !== '' && lease.isBound && reserved.includes(lease.address);
      const fits = request?.isFixed === false || request?.address === lease.address;
      if (request?.pool === lease.pool && fits && !isDisplaced) {
        const { hostname: former, ...rest } = lease;
        const { hostname } = request;
        entry.lease = { ...rest, interface: request.interface, ...(hostname && { hostname }) };
        const hasMoved = lease.pool !== '' && request.interface !== lease.interface;
        entry.hasMoved ||= hasMoved;
        // Only a renewal tells the server a new host name, or shows that the network has changed.
        if ((hostname !== former || hasMoved) && lease.isBound)
          entry.dueAt = Math.min(entry.dueAt, this.#deps.clock.now() + MIN_INTERVAL_MS);
      } else if (!this.#busy.has(entry) && !(lease.isBound && inUse.includes(lease.address))) {
        this.#entries.delete(clientId);
        if (lease.isBound) this.#releasing.set(clientId, lease);
      }
    }
    const unbound = { isBound: false, server: '', durationMs: 0, expiresWallMs: 0, problem: '' };
    for (const [clientId, request] of requests) {
      if (!this.#entries.has(clientId) && !this.#releasing.has(clientId))
        this.#add({ ...request, ...unbound });
    }
  }

  #release(): void {
    const committed = new Set(this.#deps.config().committed.leases.map(leaseKey));
    const removed = [...this.#releasing.values()].filter((it) => !committed.has(it.clientId));
    for (const lease of removed.slice(0, MAX_EXCHANGES)) {
      this.#releasing.delete(lease.clientId);
      try {
        this.#deps.connect(lease).release(lease);
      } catch {
        // The error is ignored. A release that was not sent only leaves the lease to expire.
      }
    }
  }

  async #attempt(entry: Entry): Promise<void> {
    const { clock, onChange } = this.#deps;
    this.#busy.add(entry);
    try {
      await this.#request(entry);
      entry.retry.reset();
    } catch (error) {
      entry.lease = { ...entry.lease, problem: describeError(error) };
      entry.dueAt = Math.max(entry.dueAt, clock.now() + entry.retry.next());
    }
    this.#busy.delete(entry);
    onChange();
  }

  async #request(entry: Entry): Promise<void> {
    const { clock, connect } = this.#deps;
    const { lease } = entry;
    const client = connect(lease);
    const refusal = (address: string): string | null => this.#refusal(lease, address);
    const offer = lease.isBound ? null : await client.discover(lease.address, refusal);
    const sentAt = clock.now();
    const reply = await (offer === null ? this.#renew(entry, client) : client.accept(offer));
    if (reply.type === 'nak') {
      entry.lease = { ...entry.lease, isBound: false };
      throw new Error(nakText(reply));
    }
    if (offer !== null) await this.#checkUnused(entry, client, reply);
    // Another exchange may have been given the same address in the meantime.
    const problem = entry.lease.isBound ? null : refusal(reply.address);
    if (problem !== null) throw new Error(`the assigned address ${reply.address} ${problem}`);
    this.#bind(entry, reply, sentAt);
  }

  /** A lease ends if a server on the pool's new link does not renew it, and offers another. */
  #renew(entry: Entry, client: Client): Promise<Reply> {
    return client.renew(entry.lease).catch(async (error: unknown) => {
      const { address } = entry.lease;
      if (entry.hasMoved && (await client.discover(address, () => null)).address !== address)
        entry.lease = { ...entry.lease, isBound: false };
      throw error;
    });
  }

  async #checkUnused(entry: Entry, client: Client, ack: Reply): Promise<void> {
    const { clock, config } = this.#deps;
    const isSame = ack.address === entry.lease.address;
    // No check is needed for the first lease of an address that was asked for explicitly: the
    // cluster or another tool may rightly be using that address already.
    if (isSame && entry.lease.server === '') return;
    // If the previous lease has just ended and the same address comes back, a member may still hold
    // it. That is no conflict, so the members' MACs are ignored.
    const user = await client.userOf(ack.address, isSame ? config().memberMacs : []);
    if (user === null) return;
    const conflict = `${ack.address} is in use by ${user}`;
    // A fixed address is never declined. The server would then block the only address that this
    // lease can use, as Kea does for a day.
    if (entry.lease.isFixed) throw new Error(`${conflict}; remove the address from that host`);
    client.decline(ack);
    entry.lease = { ...entry.lease, address: '' };
    entry.declined++;
    entry.dueAt =
      clock.now() + (entry.declined < MAX_CONFLICTS ? DECLINE_WAIT_MS : CONFLICT_INTERVAL_MS);
    throw new Error(`${conflict}, so it was declined; exclude it from the DHCP range`);
  }

  #bind(entry: Entry, ack: Reply, sentAt: Millis): void {
    const { clock } = this.#deps;
    const durationMs = ack.leaseSeconds * 1_000;
    const renewalMs = Math.min(ack.renewalSeconds * 1_000 || durationMs, durationMs / 2);
    entry.declined = 0;
    entry.hasMoved = false;
    entry.expiresAt = sentAt + durationMs;
    entry.dueAt = sentAt + Math.min(MAX_RENEWAL_MS, Math.max(MIN_INTERVAL_MS, renewalMs));
    entry.lease = {
      ...entry.lease,
      address: ack.address,
      server: ack.server,
      isBound: true,
      durationMs,
      expiresWallMs: Math.floor(clock.wallNow() + entry.expiresAt - clock.now()),
      problem: '',
    };
  }

  #refusal(lease: DhcpLease, address: string): string | null {
    const { reserved, pools } = this.#deps.config();
    if (lease.isFixed && address !== lease.address)
      return `is not ${lease.address}; reserve that for ${clientText(lease.clientId)}`;
    if (lease.pool === '') return null;
    const isTaken =
      reserved.includes(address) ||
      pools.some((pool) => poolContains(pool, address)) ||
      this.records().some((other) => other.isBound && other.address === address);
    return isTaken ? 'this cluster already uses; exclude it from the DHCP range' : null;
  }
}
