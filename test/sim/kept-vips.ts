/**
 * Service VIPs of an `onQuorumLoss: keep` pool: the real holder on a simulated link, which has the
 * partitions of the network. Two hosts may answer for one VIP, but never both under a grant, and
 * only for a bounded time once they hear each other.
 */
import type { Millis } from '../../src/base/clock.ts';
import { silentLogger } from '../../src/base/log.ts';
import type { GrantHolder } from '../../src/cluster/grants/grants.ts';
import { DEFAULT_GRANT_MS } from '../../src/cluster/state/services.ts';
import type { ClusterState } from '../../src/cluster/state/state.ts';
import { decodeArp } from '../../src/vip/arp.ts';
import { pacedLink } from '../../src/vip/paced-link.ts';
import type { AnnounceLink, Claim, ClaimSource } from '../../src/vip/ports.ts';
import { CheckedHolder } from '../conformance/checked-holder.ts';
import { FakeResponder } from '../conformance/fake-responder.ts';
import type { SimHost } from './host.ts';
import { type KernelState, macOf } from './kernel.ts';
import type { SimNet } from './net.ts';
import type { SimProcess } from './process.ts';
import type { World } from './world.ts';

const FRAME_MS: Millis = 0.1;
const CHECK_EVERY_MS: Millis = 50;
/** One round of announcements. A stalled agent adds the time until its kernel fences it. */
const SETTLES_WITHIN_MS: Millis = 1_500;
const WRITES = new Set<unknown>(
  'amend answer silence setHoldMode setOwnMacs grant open shut arm'.split(' '),
);

/** A process that stalls runs ahead of the world, so it has a copy of the kernel's tables. */
interface Tables {
  readonly kernel: FakeResponder;
  readonly seen: FakeResponder;
  /** Set while the agent listens for announcements. */
  onClaim?: ((claim: Claim) => void) | undefined;
}

const knownMembers = new WeakMap<ClusterState['members'], ClusterState['members']>();

/** A real agent reports its MACs when it starts. A simulated joiner does not. */
function withMacs(state: ClusterState): ClusterState {
  const members =
    knownMembers.get(state.members) ?? state.members.map((it) => ({ ...it, macs: [macOf(it.id)] }));
  knownMembers.set(state.members, members);
  return { ...state, members, removedMacs: state.removedIds.map(macOf) };
}

export class SimKeptVips {
  readonly #world: World;
  readonly #hosts: readonly SimHost[];
  readonly #net: SimNet;
  readonly #addresses: readonly string[];
  readonly #tables = new WeakMap<KernelState, Tables>();
  /** By VIP and pair of hosts, since when both have answered and heard each other. */
  #overlaps = new Map<string, Millis>();
  #longestGrantMs: Millis = DEFAULT_GRANT_MS;

  constructor(world: World, hosts: readonly SimHost[], net: SimNet, addresses: readonly string[]) {
    this.#world = world;
    this.#hosts = hosts;
    this.#net = net;
    this.#addresses = addresses;
    this.#checkOverlaps();
  }

  holders(address: string): readonly SimHost[] {
    return this.#hosts.filter((host) => this.#answers(host, address));
  }

  holderFor(host: SimHost, process: SimProcess): GrantHolder {
    const { kernel } = host;
    const tables: Tables = { kernel: new FakeResponder(), seen: new FakeResponder() };
    process.effect(() => this.#tables.set(kernel.state, tables));
    const responder = new Proxy(tables.seen, {
      get: (seen, name) => {
        const member: unknown = Reflect.get(seen, name);
        if (typeof member !== 'function') return member;
        return (...args: unknown[]): unknown => {
          if (WRITES.has(name)) process.effect(() => this.#write(tables.kernel, member, args));
          return member.apply(seen, args);
        };
      },
    });
    const holder = new CheckedHolder(
      {
        selfId: host.id,
        clock: process,
        log: silentLogger,
        config: { interface: null, interfaces: {} },
        table: { links: () => kernel.links(kernel.state, process.time), defaultRoute: () => null },
        link: pacedLink({
          clock: process,
          wire: this.#linkOf(host, process),
          vipCount: () => this.#addresses.length,
        }),
        openClaimSource: (): ClaimSource => ({
          listen(_vips, onClaim) {
            tables.onClaim = onClaim;
          },
          forget: () => undefined,
          close() {
            tables.onClaim = undefined;
          },
        }),
        ipOf: (name) => this.#ipOf(this.#hosts.find(({ id }) => id === name)),
        responders: { create: () => responder, sweep: () => undefined },
      },
      () => tables.seen,
      (broken) => this.#world.fail('holder-invariant', broken),
    );
    let wasUp = kernel.linkUp;
    const watchLink = (): void => {
      if (wasUp !== kernel.linkUp) holder.hostChanged();
      wasUp = kernel.linkUp;
      holder.check();
      process.after(100, watchLink);
    };
    watchLink();
    return {
      assign: (vips, state) => holder.assign(vips, withMacs(state)),
      extend: (deadline) => holder.extend(deadline),
      refusals: () => holder.refusals(),
    };
  }

  #write(kernel: FakeResponder, call: CallableFunction, args: unknown[]): void {
    Reflect.apply(call, kernel, args);
    for (const address of this.#addresses) {
      const holders = this.holders(address);
      const isKept = holders.some((host) => this.#kernelOf(host)?.holdModes.has(address));
      const granted = holders.filter((host) => !isKept || this.#isGranted(host, address));
      if (granted.length < 2) continue;
      const names = granted.map(({ id }) => id).join(' and ');
      this.#world.fail('grant-exclusive', `${names} both answer for ${address}`);
    }
  }

  #linkOf(host: SimHost, process: SimProcess): AnnounceLink {
    return {
      send: (_name, frame) => {
        process.effect(() => this.#transmit(host, frame));
        return { ok: true };
      },
      probe: (_name, { addresses, waitMs }) =>
        new Promise((resolve) => {
          const answers = new Map<string, readonly string[]>();
          process.effect(() => {
            for (const address of addresses) answers.set(address, this.#repliesTo(host, address));
          });
          process.after(waitMs, () => resolve(answers));
        }),
      ping: ({ targets, waitMs }) =>
        new Promise((resolve) => {
          const answers = new Map<string, string>();
          // In every third seed, the link drops pings.
          process.effect(() => {
            for (const { address, mac } of this.#world.seed % 3 === 0 ? [] : targets)
              if (this.#repliesTo(host, address).includes(mac)) answers.set(address, mac);
          });
          process.after(waitMs, () => resolve(answers));
        }),
    };
  }

  #transmit(from: SimHost, frame: Uint8Array): void {
    const packet = decodeArp(frame);
    if ('invalid' in packet) return;
    const { senderAddress, targetAddress: address } = packet;
    if (senderAddress === '0.0.0.0') {
      for (const mac of this.#repliesTo(from, address)) this.#deliver(from, { address, mac });
    } else if (this.#answers(from, senderAddress)) {
      for (const to of this.#hosts.filter((it) => this.#reaches(from, it))) {
        this.#deliver(to, { address: senderAddress, mac: from.kernel.mac });
      }
    }
  }

  #deliver(to: SimHost, claim: Claim): void {
    this.#world.after(FRAME_MS, () => {
      const { kernel, seen, onClaim } = this.#tables.get(to.kernel.state) ?? {};
      if (kernel === undefined || seen === undefined) return;
      onClaim?.(claim);
      const wasAnswering = kernel.isAnswering(claim.address);
      kernel.hear(claim, to.localNow());
      seen.heard.push(...kernel.claims());
      if (!wasAnswering || kernel.isAnswering(claim.address)) return;
      seen.silence(claim.address);
      this.#world.exercise('yielded VIP');
    });
  }

  #repliesTo(asker: SimHost, address: string): readonly string[] {
    return this.#hosts
      .filter((host) => this.#reaches(asker, host) && this.#reaches(host, asker))
      .filter((host) => this.#ipOf(host) === address || this.#answers(host, address))
      .map(({ kernel }) => kernel.mac);
  }

  #checkOverlaps(): void {
    const { now } = this.#world;
    const overlaps = new Map<string, Millis>();
    for (const host of this.#hosts) {
      this.#longestGrantMs = Math.max(this.#longestGrantMs, host.state()?.services?.grantMs ?? 0);
    }
    for (const address of this.#addresses) {
      const holders = this.holders(address);
      for (const host of holders.filter((it) => !this.#isGranted(it, address))) {
        const holdMode = this.#kernelOf(host)?.holdModes.get(address);
        this.#world.exercise(`${holdMode} VIP`);
        for (const other of holders.filter(
          (it) => this.#reaches(host, it) && this.#reaches(it, host),
        )) {
          const what = `${host.id} and ${other.id} both answer for ${address}`;
          const since = this.#overlaps.get(what) ?? now;
          overlaps.set(what, since);
          if (now - since < SETTLES_WITHIN_MS + this.#longestGrantMs) continue;
          this.#world.fail('keep-settles', `${what}, and have heard each other since ${since}`);
        }
      }
    }
    this.#overlaps = overlaps;
    this.#world.after(CHECK_EVERY_MS, () => this.#checkOverlaps());
  }

  #reaches(from: SimHost, to: SimHost): boolean {
    const areUp = from.kernel.linkUp && to.kernel.linkUp;
    return from !== to && areUp && !this.#net.isCut(from.id, to.id);
  }

  #answers(host: SimHost, address: string): boolean {
    return this.#kernelOf(host)?.answers(address, host.localNow()) === true;
  }

  #isGranted(host: SimHost, address: string): boolean {
    const kernel = this.#kernelOf(host);
    if (kernel === undefined || kernel.holdModes.get(address) === 'adopted') return false;
    return host.localNow() < kernel.grantDeadline;
  }

  #kernelOf({ kernel }: SimHost): FakeResponder | undefined {
    return this.#tables.get(kernel.state)?.kernel;
  }

  /** Null while the host is off. */
  #ipOf(host: SimHost | undefined): string | null {
    if (host === undefined || this.#kernelOf(host) === undefined) return null;
    return host.kernel.links(host.kernel.state, this.#world.now)[0]?.addresses[0]?.address ?? null;
  }
}
