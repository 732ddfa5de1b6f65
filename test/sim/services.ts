/**
 * Service VIPs in a simulated run: addresses are allocated, freed and pinned at random, and no two
 * hosts may ever answer for one. The holder here uses its grant to the last instant, with none of
 * the real one's margins, so that the rules alone must be enough. Every fourth seed runs the real
 * holder instead.
 */

import type { Millis } from '../../src/base/clock.ts';
import { silentLogger } from '../../src/base/log.ts';
import { type Prng, pick } from '../../src/base/prng.ts';
import type { GrantHolder } from '../../src/cluster/grants/grants.ts';
import type { PoolSpec } from '../../src/cluster/spec/spec.ts';
import type { Allocation, SetAllocations } from '../../src/cluster/state/services.ts';
import type { ClusterState } from '../../src/cluster/state/state.ts';
import { CheckedHolder } from '../conformance/checked-holder.ts';
import { FakeResponder } from '../conformance/fake-responder.ts';
import type { SimHost } from './host.ts';
import { SimKeptVips } from './kept-vips.ts';
import { INTERFACE, type KernelState } from './kernel.ts';
import type { SimNet } from './net.ts';
import type { SimProcess } from './process.ts';
import type { World } from './world.ts';

export const pool: PoolSpec = {
  name: 'pool',
  addresses: ['10.0.0.200-10.0.0.207'],
  namespaces: [],
  interface: INTERFACE,
  autoAssign: true,
};
export const keptPool: PoolSpec = {
  ...pool,
  name: 'kept',
  addresses: ['10.0.0.208-10.0.0.211'],
  onQuorumLoss: 'keep',
};
const exclusive = Array.from({ length: 8 }, (_, at) => `10.0.0.${200 + at}`);
const kept = Array.from({ length: 4 }, (_, at) => `10.0.0.${208 + at}`);

interface Held {
  addresses: ReadonlySet<string>;
  deadline: Millis;
}

/** The other seeds have a stand-in, which holds a VIP exactly as long as its grant. */
export function hasRealHolder(seed: number): boolean {
  return seed % 4 === 3;
}

export class SimServices {
  readonly #world: World;
  readonly #hosts: readonly SimHost[];
  readonly #random: Prng;
  /** Outlives the process, but not a power cut. */
  readonly #held = new WeakMap<KernelState, Held>();
  readonly #addresses: readonly string[];
  readonly #kept: SimKeptVips | null;
  #isOver = false;

  /** @param link in seeds with kept VIPs, the network whose partitions their link has */
  constructor(world: World, hosts: readonly SimHost[], link: SimNet | null = null) {
    this.#addresses = link === null ? exclusive : [...exclusive.slice(0, 4), ...kept];
    this.#kept = link && new SimKeptVips(world, hosts, link, this.#addresses);
    this.#world = world;
    this.#hosts = hosts;
    this.#random = world.random('services');
  }

  holderFor(host: SimHost, process: SimProcess): GrantHolder {
    if (this.#kept !== null) return this.#kept.holderFor(host, process);
    const held: Held = { addresses: new Set(), deadline: 0 };
    const change = (update: Partial<Held>): void =>
      process.effect(() => {
        this.#held.set(host.kernel.state, Object.assign(held, update));
        this.#check(held.addresses);
      });
    change({});
    if (hasRealHolder(this.#world.seed)) return realHolder(this.#world, host, process, change);
    return {
      assign: (vips) => change({ addresses: new Set(vips.map(({ address }) => address)) }),
      extend: (deadline) => change({ deadline }),
      refusals: () => (host.kernel.linkUp ? [] : [pool.name]),
    };
  }

  /** Acts as the controller until {@link end}. */
  begin(propose: (command: SetAllocations) => void): void {
    this.#world.after(this.#random() * 600, () => {
      if (this.#isOver) return;
      const some = (share: number): string[] =>
        this.#addresses.filter(() => this.#random() < share);
      const put = some(0.3).map((address) => this.#allocation(address));
      propose({ type: 'set-allocations', put, remove: some(0.1), excludedIds: null });
      this.begin(propose);
    });
  }

  end(): void {
    this.#isOver = true;
  }

  /** How a healed cluster differs from `state`, or null. */
  whatLacks({ services, members }: ClusterState): string | null {
    const able = members.filter(({ joinsAs, draining }) => joinsAs !== 'witness' && !draining);
    for (const address of this.#addresses) {
      const allocation = services?.allocations.get(address);
      const allowed = able.filter(
        ({ id }) => allocation?.localMembers?.includes(id) ?? allocation !== undefined,
      );
      // A host that never learned of its removal may adopt an address that no member holds.
      const counts = (id: string): boolean =>
        allowed.length > 0 || !kept.includes(address) || members.some((it) => it.id === id);
      const [holder, second] = this.holders(address).filter(counts);
      if (second !== undefined) return `${address} is held by ${holder} and ${second}`;
      // A drained member keeps a VIP that has nowhere else to go.
      const isKept = members.some(({ id, draining }) => id === holder && draining);
      const isRight =
        allowed.length === 0
          ? holder === undefined || isKept
          : allowed.some(({ id }) => id === holder);
      if (!isRight) return `${address} is held by ${holder ?? 'no host'}`;
    }
    return null;
  }

  #allocation(address: string): Allocation {
    const localMembers = this.#random() < 0.3 ? [pick(this.#random, this.#hosts).id] : null;
    const { name } = kept.includes(address) ? keptPool : pool;
    return { address, pool: name, services: [], sharingKey: '', localMembers };
  }

  holders(address: string): readonly string[] {
    if (this.#kept !== null) return this.#kept.holders(address).map(({ id }) => id);
    const answering = this.#hosts.filter((host) => {
      const held = this.#held.get(host.kernel.state);
      return held?.addresses.has(address) === true && host.localNow() < held.deadline;
    });
    return answering.map(({ id }) => id);
  }

  heldTwice(): readonly string[] {
    return this.#addresses.filter((address) => this.holders(address).length > 1);
  }

  #check(changed: Iterable<string>): void {
    for (const address of changed) {
      const holders = this.holders(address);
      if (holders.length < 2) continue;
      this.#world.fail('grant-exclusive', `${holders.join(' and ')} both answer for ${address}`);
    }
  }
}

function realHolder(
  world: World,
  { id, kernel }: SimHost,
  process: SimProcess,
  change: (held: Held) => void,
): GrantHolder {
  const responder = new FakeResponder();
  responder.onChange = () =>
    change({ addresses: new Set(responder.replies.keys()), deadline: responder.deadline });
  const holder = new CheckedHolder(
    {
      selfId: id,
      clock: process,
      log: silentLogger,
      config: { interface: null, interfaces: {} },
      table: { links: () => kernel.links(kernel.state, process.time), defaultRoute: () => null },
      link: { send: () => ({ ok: true }), probe: () => Promise.resolve(new Map()) },
      responders: { create: () => responder, sweep: () => undefined },
    },
    () => responder,
    (broken) => world.fail('holder-invariant', broken),
  );
  let wasUp = kernel.linkUp;
  return {
    assign: (vips, state) => holder.assign(vips, state),
    refusals: () => holder.refusals(),
    extend(deadline) {
      if (wasUp !== kernel.linkUp) holder.hostChanged();
      wasUp = kernel.linkUp;
      holder.extend(deadline);
    },
  };
}
