/**
 * The `relay` data path: members reply directly to the VIP's clients, so connections survive a
 * failover. The holder's eBPF program *offers* each packet to one member after another, in an
 * *order* that the connection's hash selects. A member accepts the packet if its backend serves the
 * connection, and otherwise returns it. The nftables rules deliver accepted packets to the local
 * backend, and balance local clients. The program and the rules keep working without an agent.
 */
import { type Millis, systemClock } from '../../base/clock.ts';
import { OperatingError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { inSlices, mapping, type Work } from '../../base/slices.ts';
import type { ForwardCount, Forwarder, ForwardPlan, RelayMember } from '../../lb/ports.ts';
import type { Fd } from '../../lb/tcp/sockets.ts';
import { linksWithProgram, removeProgram } from '../bpf/attachment.ts';
import { interfaceIndex } from '../libc.ts';
import { type Connection, Conntrack, type Endpoint } from '../netlink/conntrack.ts';
import { listAddresses, listLinks, NETLINK_ROUTE } from '../netlink/rtnetlink.ts';
import { NetlinkSocket } from '../netlink/socket.ts';
import { RELAY_FILTER } from '../netlink/traffic-control.ts';
import { NftForwarder } from '../nftables/forwarder.ts';
import type { SlotsOf } from '../nftables/forwarding-rules.ts';
import { tableExists } from '../nftables/nft.ts';
import { disableBrokenEarlyDemux } from './early-demux.ts';
import type { HandshakeCount, HandshakeDetails } from './handshakes.ts';
import { FrontendFlag, type ProbeCounts, SLOTS } from './layout.ts';
import { Relay, type RelayEnd } from './relay.ts';
import { type HostedPlan, RELAY_TABLE, refusesClients, relayTable } from './rules.ts';

interface OrderedMember {
  readonly key: string;
  readonly weight: number;
  readonly isLast?: boolean;
}

type Orders = readonly (readonly number[])[];

/**
 * Computes an order for each slot, where a slot is a bucket of the connection hash. An order lists
 * positions in `members`, in the sequence in which those members are offered a packet.
 */
export type OrdersOf = (members: readonly OrderedMember[], slots: number) => Orders;

export interface RelayDeps {
  readonly log: Logger;
  /**
   * The eBPF fence's map, which holds the lease's deadline; or the reason why there is no such map.
   */
  readonly cells: Fd | { readonly problem: string };
  readonly slots: SlotsOf;
  /** Maintains the relay's table; by default in this process. */
  readonly rules?: Forwarder;
  readonly orders: OrdersOf;
  /** Whether this host has a VIP's link, and may hold it. */
  readonly carries: (vip: string) => boolean;
}

/**
 * How long a local backend keeps its connections after its address has left this host. A network
 * manager removes the address for a moment when it reconfigures the link.
 */
const KEEP_ADDRESS_MS: Millis = 5_000;

export class RelayForwarder implements Forwarder {
  readonly kind = 'relay';
  readonly #deps: RelayDeps;
  readonly #rules: Forwarder;
  readonly #route = new NetlinkSocket(NETLINK_ROUTE);
  readonly #conntrack = new Conntrack();
  readonly #clock = systemClock();
  #relay: Relay | { readonly problem: string } | null = null;
  /** The latest plan of each frontend, including frontends that moved to another data path. */
  #plans: ReadonlyMap<string, HostedPlan> = new Map();
  /** Frontends that the program has been configured with. */
  #declared: ReadonlySet<string> = new Set();
  /** Frontends whose new connections are relayed. */
  #active: ReadonlySet<string> = new Set();
  /** Frontends whose new connections the installed rules reset. */
  #refusing: ReadonlySet<string> = new Set();
  /** Frontends that may have connections on another data path. */
  readonly #mixed = new Set<string>();
  /** Since when the address of a local backend has been missing from this host. */
  #missingSince: ReadonlyMap<string, Millis> = new Map();
  #isFirst = true;
  /**
   * The computed orders, by member list. They are cached because computing those of one list takes
   * about as long as the interval between two Raft heartbeats.
   */
  #orders: ReadonlyMap<string, Orders> = new Map();

  constructor(deps: RelayDeps) {
    this.#deps = deps;
    this.#rules = deps.rules ?? new NftForwarder(deps.slots, deps.log, relayTable);
  }

  unavailable(): string | null {
    const relay = this.#load();
    return 'problem' in relay ? relay.problem : this.#rules.unavailable();
  }

  /**
   * Installs these plans. A frontend that is missing from `plans` keeps its established
   * connections, unless this host can no longer hold its VIP.
   */
  async set(plans: readonly ForwardPlan[]): Promise<void> {
    if (plans.length === 0 && this.#relay === null) return this.#removeLeftovers();
    const relay = this.#load();
    if ('problem' in relay) return;
    const here = new Set(listAddresses(this.#route).map(({ address }) => address));
    const missing = this.#justMissing(here);
    const wanted = new Map(plans.flatMap((plan) => hostedOn(here, missing, plan)));
    for (const [key, plan] of this.#plans) {
      const isOurs = this.#deps.carries(plan.address);
      if (isOurs && !wanted.has(key)) wanted.set(key, abandoned(plan));
    }
    if (wanted.size > 0) disableBrokenEarlyDemux(this.#deps.log);
    const takesOver = this.#isFirst && tableExists('inet', RELAY_TABLE);
    const hasRules = takesOver || [...wanted.keys()].every((key) => this.#declared.has(key));
    this.#plans = wanted;
    // The program may be configured only once there are rules that deliver its packets. A previous
    // agent's rules will do. In that case the program is configured first, because the previous
    // agent's program cannot see this agent's lease and must be replaced early.
    if (takesOver) await this.#adoptRemapped(relay);
    if (hasRules) await this.#declare(relay);
    // The previous program may have accepted more connections during the first listing.
    if (takesOver) await this.#adoptRemapped(relay);
    this.#isFirst = false;
    await this.#setRules();
    if (!hasRules) {
      await this.#declare(relay);
      await this.#setRules();
    }
    const active = new Set([...wanted].filter(([, { relay }]) => relay.leads).map(([key]) => key));
    const newly = new Set([...active].filter((key) => !this.#active.has(key)));
    await this.#findOthers(relay, newly);
    this.#active = active;
    await this.#declare(relay);
  }

  /**
   * Called when the agent of the member at `address` is lost. For frontends that have moved to
   * another data path, this stops offering packets to that member, because its next agent will not
   * relay them. The member would drop the packets that it should return, as a dead host does, and
   * their clients would never be reset. Returns whether any plan changed.
   */
  agentLost(address: string): boolean {
    const isLost = (member: RelayMember): boolean => member.alive && member.address === address;
    const plans = new Map(this.#plans);
    let isChanged = false;
    for (const [key, plan] of this.#plans) {
      const { isRetired, relay } = plan;
      if (isRetired !== true || relay.own?.address === address) continue;
      if (!relay.members.some(isLost)) continue;
      const members = relay.members.map((each) =>
        isLost(each) ? { ...each, fresh: false, alive: false } : each,
      );
      plans.set(key, { ...plan, relay: { ...relay, members } });
      isChanged = true;
    }
    this.#plans = plans;
    return isChanged;
  }

  /** The local backends' addresses that have left this host, but may be about to return. */
  #justMissing(here: ReadonlySet<string>): ReadonlySet<string> {
    const now = this.#clock.now();
    const since = [...this.#plans.values()]
      .flatMap(({ relay }) => relay.own?.address ?? [])
      .filter((address) => !here.has(address))
      .map((address) => [address, this.#missingSince.get(address) ?? now] as const);
    this.#missingSince = new Map(since.filter(([, at]) => now - at < KEEP_ADDRESS_MS));
    return new Set(this.#missingSince.keys());
  }

  /** Removes a previous agent's program and rules without allocating maps. */
  async #removeLeftovers(): Promise<void> {
    if (typeof this.#deps.cells !== 'number') return;
    for (const index of linksWithProgram(this.#route, RELAY_FILTER)) {
      removeProgram(this.#route, index, RELAY_FILTER);
    }
    this.#isFirst = false;
    await this.#rules.set([]);
  }

  async #setRules(): Promise<void> {
    const links = new Map(listLinks(this.#route).map((link) => [link.name, link]));
    const plans = [...this.#plans].map(([key, plan]): HostedPlan => {
      const { bridge = null, mac = null } = links.get(plan.relay.link) ?? {};
      const kind = bridge === null ? 'other' : 'bridge';
      return { ...plan, attachedTo: this.#declared.has(key) ? kind : null, ownMac: mac };
    });
    await this.#rules.set(plans);
    this.#refusing = new Set(plans.filter(refusesClients).map(keyOf));
  }

  /**
   * Rebuilds the map `remapped` from conntrack, because the previous program's map is lost. It
   * lists the local backend's connections whose source port conntrack has changed.
   */
  async #adoptRemapped(relay: Relay): Promise<void> {
    await this.#visitConnections(this.#plans, ({ client, to, answers, returnsTo, state }) => {
      if (state !== 'open' || returnsTo.port === client.port) return;
      const { own, former } = this.#plans.get(keyOf(to))?.relay ?? {};
      if (answers.address === own?.address || answers.address === former) relay.adopt(to, client);
    });
  }

  /**
   * For frontends that have just switched to the relay, finds the connections that another data
   * path has opened, and tells the program to leave them to that path. The program itself records
   * those that open during this search.
   */
  async #findOthers(relay: Relay, newly: ReadonlySet<string>): Promise<void> {
    const plans = new Map([...this.#plans].filter(([key]) => newly.has(key)));
    await this.#visitConnections(plans, ({ client, to, answers, returnsTo, state }) => {
      const plan = plans.get(keyOf(to));
      if (state !== 'open' || plan === undefined) return;
      const { own } = plan.relay;
      if (answers.address !== own?.address || answers.port !== own.port) {
        relay.leave(plan, client);
        this.#mixed.add(keyOf(plan));
      } else if (returnsTo.port !== client.port) {
        // This connection is to the local backend, but with a changed source port, so the program
        // must be told of it. It finds the local backend's other connections by their sockets.
        relay.adopt(plan, client);
      }
    });
  }

  /**
   * Visits the TCP connections to the plans' VIPs. They are requested together so that they share
   * one conntrack dump, because each dump makes the kernel walk its whole table.
   */
  async #visitConnections(
    plans: ReadonlyMap<string, HostedPlan>,
    visit: (connection: Connection) => void,
  ): Promise<void> {
    const vips = new Set([...plans.values()].map(({ address }) => address));
    await Promise.all([...vips].map((vip) => this.#conntrack.to(vip, 'tcp', visit)));
  }

  #declare(relay: Relay): Promise<void> {
    return inSlices(this.#clock, this.#declaring(relay));
  }

  *#declaring(relay: Relay): Work {
    const plans = [...this.#plans.values()];
    const macs = plans.flatMap((plan) => plan.relay.macs);
    const formerMacs = plans.flatMap((plan) => plan.relay.formerMacs ?? []);
    const names = new Set(plans.map((plan) => plan.relay.link));
    const links = [...names].map((name) => interfaceIndex(name)).filter((index) => index > 0);
    const orders = new Map<string, Orders>();
    const ends = yield* mapping(this.#plans, ([key, plan]) => {
      const members = orderedMembers(plan);
      const text = JSON.stringify(members);
      const known = orders.get(text) ?? this.#orders.get(text);
      orders.set(text, known ?? this.#deps.orders(members, SLOTS));
      return this.#endOf(plan, this.#active.has(key), orders.get(text) ?? []);
    });
    this.#orders = orders;
    yield* relay.setting(ends, new Set(macs), new Set(links), formerMacs);
    this.#declared = new Set(this.#plans.keys());
  }

  get #loaded(): Relay | null {
    return this.#relay instanceof Relay ? this.#relay : null;
  }

  #load(): Relay | { readonly problem: string } {
    if (this.#relay !== null) return this.#relay;
    const { cells } = this.#deps;
    if (typeof cells !== 'number') return cells;
    try {
      this.#relay = new Relay(cells);
    } catch (error) {
      if (!(error instanceof OperatingError)) throw error;
      this.#relay = { problem: `cannot load the relay program: ${error.message}` };
    }
    return this.#relay;
  }

  #endOf(plan: HostedPlan, isActive: boolean, orders: Orders): RelayEnd {
    const { address, port, scheduler, relay } = plan;
    const { own, former, ownFirst } = relay;
    const key = keyOf(plan);
    // When the local backend has just recovered, the installed nftables rules may still reset new
    // connections. Until they are updated, new clients go to the next member.
    const members = this.#refusing.has(key)
      ? relay.members.map((each) => (each === own ? { ...each, fresh: false } : each))
      : relay.members;
    if (!isActive) this.#mixed.add(key);
    const flags =
      (scheduler === 'source-hash' ? FrontendFlag.sourceHash : 0) |
      (ownFirst ? FrontendFlag.preferLocal : 0) |
      (isActive ? FrontendFlag.active : 0) |
      (this.#mixed.has(key) ? FrontendFlag.mixed : 0);
    const server = own && { place: relay.members.indexOf(own), port: own.port, former };
    // Once a frontend has left the relay, this plan's `allowedSources` are no longer updated, so
    // they are not enforced here.
    const allowedSources = plan.isRetired === true ? undefined : plan.allowedSources;
    return { address, port, members, orders, own: server, flags, allowedSources };
  }

  resetBackend(
    frontend: Pick<ForwardPlan, 'address' | 'port' | 'protocol'>,
    backend: Pick<RelayMember, 'address' | 'port'>,
  ): Promise<number> {
    return this.#rules.resetBackend(frontend, backend);
  }

  endIdle(...idle: Parameters<Forwarder['endIdle']>): Promise<number> {
    return this.#rules.endIdle(...idle);
  }

  /** Relayed connections survive the release of a VIP; those on other data paths do not. */
  async release(address: string): Promise<number> {
    for (const [key, plan] of this.#plans) {
      if (plan.address !== address) continue;
      this.#mixed.delete(key);
      this.#loaded?.forgetLeft(plan);
    }
    return 0;
  }

  receive(address: string): Promise<number> {
    return this.#rules.receive(address);
  }

  counts(mayLagMs?: Millis): Promise<readonly ForwardCount[]> {
    return this.#rules.counts(mayLagMs);
  }

  async retried(): Promise<Readonly<Record<string, number>>> {
    return (await this.#rules.retried?.()) ?? {};
  }

  armProbe(member: string, sequence: number, acknowledges: number): void {
    this.#loaded?.armProbe(member, sequence, acknowledges);
  }

  probeCounts(): ProbeCounts {
    return this.#loaded?.probeCounts() ?? { forwarded: 0, declined: 0 };
  }

  handshakeCounts(frontend: Endpoint): readonly HandshakeCount[] {
    return this.#loaded?.handshakes.counts(frontend) ?? [];
  }

  handshakeDetails(frontend: Endpoint): HandshakeDetails {
    return this.#loaded?.handshakes.details(frontend) ?? { unanswered: [], answered: [] };
  }

  /** Leaves the program and rules installed for the local backend's connections. */
  retire(): Promise<void> {
    return this.set([]);
  }

  async clear(): Promise<void> {
    this.#loaded?.set([], new Set(), new Set());
    this.#plans = new Map();
    this.#declared = new Set();
    this.#refusing = new Set();
    this.#mixed.clear();
    this.#active = new Set();
    await this.#rules.clear();
  }
}

function orderedMembers({ scheduler, relay }: HostedPlan): readonly OrderedMember[] {
  const isWeighted = scheduler !== 'round-robin';
  return relay.members.map(({ name, weight, isLast = false }) => ({
    // Members are identified by name, so that a host whose address changes keeps its position in
    // every order.
    key: name,
    weight: isWeighted || weight === 0 ? weight : 1,
    isLast,
  }));
}

function keyOf({ address, port }: Pick<ForwardPlan, 'address' | 'port'>): string {
  return `${address} ${port}`;
}

/**
 * Adds this host's own backend, if it has one, to a plan.
 *
 * @param here this host's addresses
 * @param missing addresses that have just left this host and may return. A backend with one of them
 *   keeps its connections, but gets no new ones.
 */
function hostedOn(
  here: ReadonlySet<string>,
  missing: ReadonlySet<string>,
  plan: ForwardPlan,
): readonly (readonly [string, HostedPlan])[] {
  const { relay } = plan;
  if (relay === undefined) return [];
  const hosted = relay.members.filter(({ address }) => here.has(address));
  const isCurrent = ({ hasLeft }: RelayMember): boolean => hasLeft !== true;
  const present = hosted.find(isCurrent);
  const absent = relay.members.filter(isCurrent).find(({ address }) => missing.has(address));
  const own = present ?? (absent && { ...absent, fresh: false, alive: true }) ?? null;
  const members = relay.members.map((each) => (!present && own && each === absent ? own : each));
  const former = hosted.find(({ hasLeft }) => hasLeft === true)?.address ?? null;
  return [[keyOf(plan), { ...plan, relay: { ...relay, members, own, former } }]];
}

/**
 * The plan for a frontend that has left the relay, or whose agent is stopping. It keeps relaying
 * existing connections, and accepting packets from other members. Refused connections are no longer
 * retried on another backend, because no agent may be left to notice that all backends refuse.
 */
function abandoned(plan: HostedPlan): HostedPlan {
  return { ...plan, isRetired: true, retries: false, relay: { ...plan.relay, leads: false } };
}
