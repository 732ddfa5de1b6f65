/**
 * Forwarding by the kernel's virtual servers (IPVS). Each VIP:port has a server of its own, chosen
 * by a mark that rules of ours give to its packets; see rules.ts for why.
 *
 * A destination that leaves a plan is kept with weight 0 until its last connection has ended: one
 * that is removed loses its connections with their next packet, which is what `sever` and `release`
 * do on purpose. What the kernel has of ours is read each time and nothing is stored: services of
 * marks that this process did not give are a former agent's, and end with their connections.
 */

import { defined } from '../../base/assert.ts';
import { OperatingError } from '../../base/errors.ts';
import { ipFamily } from '../../base/ip.ts';
import { type Logger, silentLogger } from '../../base/log.ts';
import { inSlices, mapping, type Work } from '../../base/slices.ts';
import type {
  ForwardBackend,
  ForwardCount,
  Forwarder,
  ForwardPlan,
  IdleLimit,
  Scheduler,
} from '../../lb/ports.ts';
import { enableForwarding } from '../host/forwarding-sysctls.ts';
import { Errno, interfaceIndex, unless } from '../libc.ts';
import { Conntrack } from '../netlink/conntrack.ts';
import { endIdle } from '../netlink/idle-connections.ts';
import { nft, nftSync, removeTable, tableExists } from '../nftables/nft.ts';
import { turnClock } from '../process/turns.ts';
import type { IpvsDest, IpvsDestKey, IpvsDestRow, IpvsService } from './codec.ts';
import { resetRules } from './reset-rules.ts';
import { IPVS_TABLE, type IpvsElements, ipvsElements } from './rules.ts';
import { settingMissing, turnOnSettings } from './settings.ts';
import { ipvsTransactions } from './transactions.ts';
import { nextMark, VirtualServers } from './virtual-servers.ts';

/** As long as connection tracking remembers them; IPVS alone would forget a watch after 15 min. */
const IDLE_TCP_SECONDS = 432_000;

/** kube-proxy's own device in IPVS mode; it deletes virtual servers that it does not know. */
const KUBE_IPVS_DEVICE = 'kube-ipvs0';

/**
 * The kernel's schedulers, each with what to take where the kernel lacks it. Maglev (mh) moves only
 * the clients of a backend that goes; sh, of kernels before 4.18, moves nearly all of them.
 */
const schedulers: Readonly<Record<Scheduler, readonly string[]>> = {
  'round-robin': ['rr'],
  weighted: ['wrr'],
  'least-connections': ['wlc'],
  'source-hash': ['mh', 'sh'],
};

type Frontend = Pick<ForwardPlan, 'address' | 'port' | 'protocol'>;

const familyOf = (address: string): 4 | 6 => defined(ipFamily(address), 'the family of an address');
const keyOf = ({ address, port, protocol }: Frontend): string => `${address} ${protocol} ${port}`;
const destOf = ({ address, port }: IpvsDestKey): string => `${address} ${port}`;
const sameService = (a: { family: 4 | 6; mark: number }): string => `${a.family} ${a.mark}`;

/** Has one plan of somebody else's stand beside those that are set. */
export interface PlanHost {
  /**
   * It stands until the next one does, or all is cleared, and takes its connections along: a table
   * that came and went with each trial would be a change of rules, after which there is a trial.
   */
  lodge(guest: ForwardPlan): Promise<void>;
}

export function createIpvsForwarder(log: Logger = silentLogger): Forwarder & PlanHost {
  return new IpvsForwarder(log);
}

class IpvsForwarder implements Forwarder, PlanHost {
  readonly kind = 'ipvs';
  readonly #log: Logger;
  readonly #clock = turnClock();
  #servers: VirtualServers | null = null;
  /** All that stand, the guest among them. */
  #plans: readonly ForwardPlan[] = [];
  #guest: ForwardPlan | null = null;
  /** The mark of each plan's server. */
  readonly #marks = new Map<string, number>();
  #lastMark: number | null = null;
  /** The backends that each plan has or had, as long as it is there. */
  #targets = new Map<string, Map<string, ForwardBackend>>();
  /** The table's elements as this process set them; they stand while the table exists. */
  #rules: IpvsElements | null = null;
  /** The VIPs whose release has not begun. */
  #leaving: {
    readonly addresses: Set<string>;
    readonly ended: Promise<ReadonlyMap<string, number>>;
  } | null = null;
  /** One change after the other, in the order of the calls. */
  #queue: Promise<unknown> = Promise.resolve();

  constructor(log: Logger) {
    this.#log = log;
  }

  unavailable(): string | null {
    if (interfaceIndex(KUBE_IPVS_DEVICE) !== 0) {
      return 'kube-proxy runs in IPVS mode and deletes other IPVS services';
    }
    const servers = VirtualServers.open();
    if (servers === null) {
      return (
        'the kernel module ip_vs is not loaded: run modprobe ip_vs, and add it to ' +
        '/etc/modules-load.d'
      );
    }
    servers.close();
    return settingMissing();
  }

  set(plans: readonly ForwardPlan[]): Promise<void> {
    return this.#inTurn(() => this.#apply(plans));
  }

  lodge(guest: ForwardPlan): Promise<void> {
    return this.#inTurn(() => {
      const [plans, former] = [this.#ownPlans(), this.#guest];
      this.#guest = guest;
      const mark = former === null ? undefined : this.#marks.get(keyOf(former));
      if (former !== null && mark !== undefined) {
        this.#marks.delete(keyOf(former));
        this.#open().removeService({ family: familyOf(former.address), mark });
      }
      return this.#apply(plans);
    });
  }

  sever(frontend: Frontend, backend: IpvsDestKey): Promise<number> {
    return this.#inTurn(async () => {
      const servers = this.#open();
      const mark = this.#marks.get(keyOf(frontend));
      if (mark === undefined) return 0;
      const service = { family: familyOf(frontend.address), mark };
      const rows = servers.destinations(service);
      const row = rows.find((candidate) => destOf(candidate) === destOf(backend));
      if (row === undefined) return 0;
      servers.removeDestination(service, row);
      return openOf(row, frontend);
    });
  }

  /**
   * Connections with no end on this host are only reset when a backend is being emptied: IPVS
   * counts them as open until its destination is removed, which follows the last batch.
   */
  async endIdle(frontend: Frontend, backend: IpvsDestKey, limit: IdleLimit): Promise<number> {
    const isUsed = (): boolean =>
      this.#plans.some(
        (each) =>
          keyOf(each) === keyOf(frontend) && each.backends.map(destOf).includes(destOf(backend)),
      );
    const empties = this.#marks.has(keyOf(frontend)) && limit.silentMs === 0 && !isUsed();
    const conntrack = new Conntrack();
    try {
      const ended = await endIdle(conntrack, {
        frontend,
        backend,
        limit,
        mayNudge: empties,
        intercept: async (connections) => {
          await this.#inTurn(() => nft(resetRules(familyOf(frontend.address), connections)));
        },
      });
      if (empties && ended < limit.connections && !isUsed()) await this.sever(frontend, backend);
      return ended;
    } finally {
      conntrack.close();
    }
  }

  /** VIPs that leave together share one update. */
  async release(address: string): Promise<number> {
    if (this.#leaving === null) {
      const addresses = new Set<string>();
      const ended = this.#inTurn(async () => {
        this.#leaving = null;
        const counts = await inSlices(this.#clock, this.#removeServersOf(addresses));
        if (counts.size > 0) await this.#apply(this.#ownPlans());
        return counts;
      });
      this.#leaving = { addresses, ended };
    }
    this.#leaving.addresses.add(address);
    return (await this.#leaving.ended).get(address) ?? 0;
  }

  /** Returns the connections that this ended, for each VIP that has a plan. */
  *#removeServersOf(addresses: ReadonlySet<string>): Work<ReadonlyMap<string, number>> {
    const counts = new Map<string, number>();
    for (const plan of this.#plans.filter(({ address }) => addresses.has(address))) {
      let ended = counts.get(plan.address) ?? 0;
      const mark = this.#marks.get(keyOf(plan));
      if (mark !== undefined) {
        const [servers, service] = [this.#open(), { family: familyOf(plan.address), mark }];
        for (const row of servers.destinations(service)) ended += openOf(row, plan);
        servers.removeService(service);
        this.#marks.delete(keyOf(plan));
      }
      counts.set(plan.address, ended);
      yield;
    }
    return counts;
  }

  /** Virtual servers choose by packet, and remember their own connections alone. */
  async receive(): Promise<number> {
    return 0;
  }

  counts(): Promise<readonly ForwardCount[]> {
    return this.#inTurn(async () => {
      const servers = this.#open();
      const counting = mapping(this.#ownPlans(), (plan) => {
        const mark = this.#marks.get(keyOf(plan));
        if (mark === undefined) return [];
        const rows = servers.destinations({ family: familyOf(plan.address), mark });
        return (plan.servers ?? plan.backends).map((backend) => {
          const row = rows.find((candidate) => destOf(candidate) === destOf(backend));
          const connections = row === undefined ? 0 : openOf(row, plan);
          const total = row?.total ?? 0;
          return { frontend: plan.name, backend: backend.name, connections, total };
        });
      });
      const counts = await inSlices(this.#clock, counting);
      await inSlices(this.#clock, this.#retire(servers));
      return counts.flat();
    });
  }

  clear(): Promise<void> {
    return this.#inTurn(async () => {
      this.#plans = [];
      this.#guest = null;
      this.#marks.clear();
      this.#targets.clear();
      this.#rules = null;
      if (tableExists('inet', IPVS_TABLE)) await nft(removeTable('inet', IPVS_TABLE));
      if (!this.#isThere()) return;
      const servers = this.#open();
      await inSlices(
        this.#clock,
        mapping(servers.services(), (it) => servers.removeService(it)),
      );
    });
  }

  #ownPlans(): readonly ForwardPlan[] {
    return this.#plans.filter((plan) => plan !== this.#guest);
  }

  #inTurn<T>(action: () => Promise<T>): Promise<T> {
    const turn = this.#queue.then(action);
    this.#queue = turn.catch(() => undefined);
    return turn;
  }

  #isThere(): boolean {
    this.#servers ??= VirtualServers.open();
    return this.#servers !== null;
  }

  #open(): VirtualServers {
    if (this.#isThere() && this.#servers !== null) return this.#servers;
    throw new OperatingError({
      code: 'ipvs-missing',
      message: 'the kernel has no IPVS',
      hint: 'run modprobe ip_vs, and add it to /etc/modules-load.d',
    });
  }

  /** Adds before it leads there, and leads elsewhere before it takes away. */
  async #apply(own: readonly ForwardPlan[]): Promise<void> {
    const plans = this.#guest === null ? own : [...own, this.#guest];
    // A host without IPVS has nothing of ours, and is well as long as nothing is asked of it.
    if (plans.length === 0 && !this.#isThere()) {
      this.#plans = plans;
      return;
    }
    const servers = this.#open();
    refuseUnroutable(plans);
    if (plans.length > 0) {
      for (const family of new Set(plans.map(({ address }) => familyOf(address)))) {
        enableForwarding(family, this.#log);
      }
      turnOnSettings();
      servers.keepIdleTcp(IDLE_TCP_SECONDS);
    }
    this.#plans = plans;
    await inSlices(this.#clock, this.#offer(servers));
    await this.#lead(servers);
    await inSlices(this.#clock, this.#retire(servers));
  }

  *#offer(servers: VirtualServers): Work {
    const standing = new Map(servers.services().map((item) => [sameService(item), item]));
    yield;
    const taken = new Set([...standing.values(), ...this.#entries()].map(({ mark }) => mark));
    for (const plan of this.#plans) {
      if (plan.backends.length === 0) continue;
      let mark = this.#marks.get(keyOf(plan));
      if (mark === undefined) {
        mark = nextMark(this.#lastMark, taken);
        taken.add(mark);
        this.#lastMark = mark;
        this.#marks.set(keyOf(plan), mark);
      }
      const key = { family: familyOf(plan.address), mark };
      offer(servers, plan, key, standing.get(sameService(key)));
      yield;
    }
  }

  *#elements(): Work<IpvsElements> {
    const before = this.#targets;
    const known = new Map<string, Map<string, ForwardBackend>>();
    const marked = yield* mapping(this.#plans, (plan) => {
      const present = plan.backends.map((each) => [destOf(each), each] as const);
      const targets = new Map([...(before.get(keyOf(plan)) ?? []), ...present]);
      known.set(keyOf(plan), targets);
      const mark = plan.backends.length === 0 ? null : (this.#marks.get(keyOf(plan)) ?? null);
      return { plan, mark, targets: [...targets.values()] };
    });
    this.#targets = known;
    return yield* ipvsElements(marked);
  }

  async #lead(servers: VirtualServers): Promise<void> {
    const wanted = await inSlices(this.#clock, this.#elements());
    // Without any chain of NAT the kernel translates no packet, of established connections either.
    const isNeeded = this.#plans.length > 0 || servers.services().length > 0;
    const before = tableExists('inet', IPVS_TABLE) ? (this.#rules ?? 'unknown') : 'missing';
    this.#rules = null;
    if (isNeeded) {
      const scripts = await inSlices(this.#clock, ipvsTransactions(before, wanted));
      for (const script of scripts) await nft(script);
      this.#rules = wanted;
    } else if (before !== 'missing') await nft(removeTable('inet', IPVS_TABLE));
  }

  /** What no plan wants takes no new connection, and goes when its last one has ended. */
  *#retire(servers: VirtualServers): Work {
    const wanted = new Map(this.#entries().map((entry) => [sameService(entry), entry.plan]));
    for (const service of servers.services()) {
      yield;
      const plan = wanted.get(sameService(service));
      const backends = new Set(plan?.backends.map(destOf));
      let left = 0;
      for (const row of servers.destinations(service)) {
        if (backends.has(destOf(row)) || !retire(servers, service, row)) left++;
      }
      // A mark that leads nowhere would lead to this host's own server.
      if (left > 0 || backends.size > 0) continue;
      if (plan !== undefined) this.#marks.delete(keyOf(plan));
      servers.removeService(service);
    }
  }

  #entries(): { family: 4 | 6; mark: number; plan: ForwardPlan }[] {
    return this.#plans.flatMap((plan) => {
      const mark = this.#marks.get(keyOf(plan));
      return mark === undefined ? [] : [{ family: familyOf(plan.address), mark, plan }];
    });
  }
}

/** Makes the service choose among the plan's backends; those that it has beside them stay. */
function offer(
  servers: VirtualServers,
  plan: ForwardPlan,
  key: { family: 4 | 6; mark: number },
  standing: IpvsService | undefined,
): void {
  putService(servers, key, standing, schedulers[plan.scheduler]);
  const present = new Map(servers.destinations(key).map((row) => [destOf(row), row]));
  for (const backend of plan.backends) {
    const dest = destinationFor(backend);
    const row = present.get(destOf(dest));
    if (row === undefined) servers.addDestination(key, dest);
    else if (row.weight !== dest.weight || row.method !== dest.method) {
      servers.changeDestination(key, dest);
    }
  }
}

function putService(
  servers: VirtualServers,
  key: { family: 4 | 6; mark: number },
  standing: IpvsService | undefined,
  names: readonly string[],
): void {
  if (standing !== undefined && names.includes(standing.scheduler)) return;
  for (const [index, scheduler] of names.entries()) {
    // ENOENT: this kernel has no such scheduler, and no module of it either.
    const bearable = index < names.length - 1 ? [Errno.ENOENT] : [];
    const isPut = unless(bearable, () => {
      if (standing === undefined) servers.addService({ ...key, scheduler });
      else servers.changeService({ ...key, scheduler });
    });
    if (isPut) return;
  }
}

const destinationFor = ({ address, port, weight, mode }: ForwardBackend): IpvsDest => ({
  address,
  port,
  weight,
  method: mode,
});

/** True where it is gone now. */
function retire(servers: VirtualServers, service: IpvsService, row: IpvsDestRow): boolean {
  if (row.active + row.inactive === 0) {
    servers.removeDestination(service, row);
    return true;
  }
  if (row.weight !== 0) servers.changeDestination(service, { ...row, weight: 0 });
  return false;
}

/** UDP has no established state: all of its connections count as inactive. */
function openOf({ active, inactive }: IpvsDestRow, { protocol }: Frontend): number {
  return protocol === 'udp' ? active + inactive : active;
}

/** A packet that is passed on unchanged arrives at the port that it was sent to. */
function refuseUnroutable(plans: readonly ForwardPlan[]): void {
  for (const { name, port, backends } of plans) {
    const wrong = backends.find((item) => item.mode !== 'masquerade' && item.port !== port);
    if (wrong === undefined) continue;
    throw new OperatingError({
      code: 'backend-unroutable',
      message: `${name}: ${wrong.name} is reached without NAT, so its port must be ${port}`,
      hint: `make it listen on port ${port}, or use mode masquerade`,
    });
  }
}

/** Removes all that is ours, whoever made it; what was removed, in words. */
export function removeVirtualServers(): string[] {
  const removed: string[] = [];
  if (tableExists('inet', IPVS_TABLE)) {
    nftSync(removeTable('inet', IPVS_TABLE));
    removed.push(`nft table inet ${IPVS_TABLE}`);
  }
  const servers = VirtualServers.open();
  if (servers === null) return removed;
  try {
    for (const service of servers.services()) {
      servers.removeService(service);
      removed.push(`IPv${service.family} IPVS service with mark 0x${service.mark.toString(16)}`);
    }
  } finally {
    servers.close();
  }
  return removed;
}
