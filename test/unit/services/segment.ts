/** Holders of Service VIPs on one switch and a virtual clock. It counts each port's ARP packets. */
import { setImmediate as turn } from 'node:timers/promises';
import { type Millis, sleep } from '../../../src/base/clock.ts';
import { silentLogger } from '../../../src/base/log.ts';
import type { ProgramAnswer } from '../../../src/base/tcp-probe.ts';
import type { PoolSpec } from '../../../src/cluster/spec/spec.ts';
import {
  type FormerOwner,
  recordOf,
  revocationStamp,
} from '../../../src/cluster/state/former-owners.ts';
import { linkPaths } from '../../../src/cluster/state/link-test.ts';
import { type Allocation, noServices } from '../../../src/cluster/state/services.ts';
import { type ClusterState, emptyState, type Member } from '../../../src/cluster/state/state.ts';
import { decodeArp } from '../../../src/vip/arp.ts';
import { pacedLink } from '../../../src/vip/paced-link.ts';
import type { AnnounceLink, Claim, PingRequest, ProbeRequest } from '../../../src/vip/ports.ts';
import { CheckedHolder } from '../../conformance/checked-holder.ts';
import { FakeResponder } from '../../conformance/fake-responder.ts';
import { FakeClock, FakeKernel } from '../../conformance/fakes.ts';

const STEP_MS: Millis = 5;
const GATEWAY = '10.0.0.1';
const AGENT_PORT = 7443;

export class SegmentHost {
  readonly id: string;
  readonly address: string;
  readonly mac: string;
  responder = new FakeResponder();
  agent: CheckedHolder | null = null;
  isPlugged = true;
  hasGrant = true;
  /** Its agent's port stays open without an agent. */
  isHung = false;
  /** Connections to its agent's port get no answer. */
  dropsProbes = false;
  /** Its own firewall drops the pings to its address. */
  dropsPings = false;
  /** How long its replies to probes and pings are queued. */
  delayMs: Millis = 0;
  /** How often it has tried another agent's port. */
  portProbes = 0;
  /** The names of its warnings. */
  readonly warnings: string[] = [];
  onClaim: ((claim: Claim) => void) | null = null;
  /** When its ARP packets entered the switch. */
  sent: Millis[] = [];
  /** The hosts whose MAC its kernel has resolved. */
  readonly neighbors = new Set<SegmentHost>();

  constructor(number: number) {
    this.id = `n${number}`;
    this.address = `10.0.0.${10 + number}`;
    this.mac = `02:00:00:00:01:${10 + number}`;
  }
}

export class Segment {
  readonly clock = new FakeClock();
  readonly hosts: SegmentHost[] = [];
  passesBeacons = true;
  passesPings = true;
  grantMs: Millis = 1_000;
  #steps = 0;
  readonly #clusters: SegmentCluster[] = [];

  addCluster(size: number, options: ClusterOptions): SegmentCluster {
    const hosts = Array.from({ length: size }, (_, at) => new SegmentHost(this.hosts.length + at));
    this.hosts.push(...hosts);
    const cluster = new SegmentCluster(this, hosts, options);
    this.#clusters.push(cluster);
    return cluster;
  }

  async run(forMs: Millis): Promise<void> {
    for (let passed = 0; passed < forMs; passed += STEP_MS) {
      if (this.#steps++ % 20 === 0) {
        const deadline = this.clock.now() + this.grantMs;
        for (const it of this.hosts) if (it.hasGrant) it.agent?.extend(deadline);
      }
      this.clock.advance(STEP_MS);
      for (const { agent } of this.hosts) agent?.check();
      await turn();
    }
  }

  /** Returns how long it took, or infinity. */
  async until(isDone: () => boolean, limitMs: Millis = 10_000): Promise<Millis> {
    for (let passed = 0; passed < limitMs; passed += STEP_MS) {
      if (isDone()) return passed;
      await this.run(STEP_MS);
    }
    return Number.POSITIVE_INFINITY;
  }

  holders(vip: string): SegmentHost[] {
    return this.hosts.filter((it) => it.isPlugged && it.responder.answers(vip, this.clock.now()));
  }

  /** The most packets on one port in any second since the last call. */
  takePeak(): number {
    const peaks = this.hosts.flatMap(({ sent }) =>
      sent.map((from) => sent.filter((at) => at >= from && at < from + 1_000).length),
    );
    for (const host of this.hosts) host.sent = [];
    return Math.max(0, ...peaks);
  }

  wireOf(host: SegmentHost): AnnounceLink {
    const { clock } = this;
    return {
      send: (_name, frame) => {
        this.#transmit(host, frame);
        return { ok: true };
      },
      probe: async (_name, request) => {
        const { addresses, waitMs } = request;
        // A kernel learns the MAC of a host that asks for its address.
        for (const it of request.source ? this.#reachedFrom(host) : [])
          if (addresses.includes(it.address)) it.neighbors.add(host);
        const timely = (address: string): string[] =>
          this.#resolve(host, address).filter((mac) => this.#isTimely({ address, mac }, request));
        const answers = new Map(addresses.map((it) => [it, timely(it)]));
        await sleep(clock, waitMs);
        return answers;
      },
      ping: async (request) => {
        const { targets, waitMs } = request;
        const answered = targets.filter(
          (it) => this.passesPings && this.#echoes(host, it) && this.#isTimely(it, request),
        );
        await sleep(clock, answered.length < targets.length ? waitMs : 2);
        return new Map(answered.map(({ address, mac }) => [address, mac]));
      },
    };
  }

  /** Delivers the reply later if it is not. */
  #isTimely(
    { address, mac }: Claim,
    { waitMs, onLateAnswer }: PingRequest | ProbeRequest,
  ): boolean {
    const delayMs = this.hosts.find((it) => it.mac === mac)?.delayMs ?? 0;
    if (delayMs > waitMs) this.clock.after(delayMs, () => onLateAnswer?.(address, mac));
    return delayMs <= waitMs;
  }

  #reachedFrom(host: SegmentHost): SegmentHost[] {
    return this.hosts.filter((it) => it !== host && it.isPlugged && host.isPlugged);
  }

  #transmit(host: SegmentHost, frame: Uint8Array): void {
    const packet = decodeArp(frame);
    const now = this.clock.now();
    if ('invalid' in packet) {
      for (const { responder } of this.passesBeacons ? this.#reachedFrom(host) : []) {
        const { spreads } = responder;
        spreads.beacons.set(host.mac, spreads.beaconsFrom(0, host.mac) + 1);
      }
    } else if (packet.senderAddress === '0.0.0.0') this.#resolve(host, packet.targetAddress);
    else if (host.responder.answers(packet.senderAddress, now)) {
      host.sent.push(now);
      const claim = { address: packet.senderAddress, mac: host.mac };
      for (const other of this.#reachedFrom(host)) {
        other.responder.hear(claim, now);
        other.onClaim?.(claim);
      }
    }
  }

  #resolve(asker: SegmentHost, address: string): string[] {
    const now = this.clock.now();
    asker.sent.push(now);
    if (address === GATEWAY) return asker.isPlugged ? ['02:00:00:00:00:fe'] : [];
    const answering = this.#reachedFrom(asker).filter(
      (it) => it.address === address || it.responder.answers(address, now),
    );
    for (const { sent, mac } of answering) {
      sent.push(now);
      asker.responder.hear({ address, mac }, now);
    }
    return answering.map(({ mac }) => mac);
  }

  /** A responder replies to the sender's MAC. A kernel resolves the sender first. */
  #echoes(asker: SegmentHost, { address, mac }: Claim): boolean {
    const host = this.#reachedFrom(asker).find((it) => it.mac === mac);
    if (host?.address !== address)
      return host?.responder.answers(address, this.clock.now()) ?? false;
    if (host.dropsPings) return false;
    if (!host.neighbors.has(asker)) this.#resolve(host, asker.address);
    host.neighbors.add(asker);
    asker.neighbors.add(host);
    return true;
  }
}

export interface ClusterOptions {
  readonly vips: readonly string[];
  readonly pool?: Partial<PoolSpec>;
  readonly isSpread?: boolean;
  /** The first host owns all VIPs. By default, the hosts take turns. */
  readonly hasOneOwner?: boolean;
  readonly arpRateLimit?: number;
  /** The others are speakers. By default, all hosts vote. */
  readonly voters?: number;
  readonly notReadyIds?: readonly string[];
  /** The members whose nodes are shutting down. */
  readonly avoidedIds?: readonly string[];
}

/** Stands in for the leader. */
export class SegmentCluster {
  readonly hosts: readonly SegmentHost[];
  readonly #segment: Segment;
  readonly #options: ClusterOptions;
  #base: ClusterState;
  readonly #allocations: ReadonlyMap<string, Allocation>;
  readonly #owners = new Map<string, SegmentHost>();
  readonly #formerOwners = new Map<string, FormerOwner[]>();

  constructor(segment: Segment, hosts: readonly SegmentHost[], options: ClusterOptions) {
    const { vips, pool, isSpread = false, voters = hosts.length } = options;
    this.#segment = segment;
    this.hosts = hosts;
    this.#options = options;
    const common = { name: 'p', namespaces: [], interface: null, autoAssign: true };
    const pools = [{ ...common, addresses: vips, onQuorumLoss: 'keep' as const, ...pool }];
    const members = hosts.map(
      ({ id, address, mac }, at) =>
        ({
          id,
          address: `${address}:${AGENT_PORT}`,
          macs: [mac],
          role: at < voters ? 'voter' : 'speaker',
          joinsAs: at < voters ? 'voter' : 'speaker',
        }) as unknown as Member,
    );
    this.#base = { ...emptyState, spec: { ...emptyState.spec, pools }, members };
    const spread = { nodes: hosts.map(({ id }) => ({ id, endpoints: 1 })), hasAffinity: false };
    const vip = { pool: 'p', services: [], sharingKey: '', localMembers: null };
    this.#allocations = new Map(
      vips.map((address) => [address, { ...vip, address, ...(isSpread && { spread }) }]),
    );
    for (const [at, address] of vips.entries())
      this.#owners.set(address, hosts[options.hasOneOwner ? 0 : at % hosts.length] as SegmentHost);
    for (const host of hosts) this.start(host);
  }

  start(host: SegmentHost): void {
    const { clock } = this.#segment;
    const { vips, arpRateLimit: limit } = this.#options;
    const table = new FakeKernel(clock);
    const addresses = [{ address: host.address, prefixLength: 16 }];
    table.plug('eth0', { addresses, mac: host.mac, defaultRouteOf: [4] });
    host.responder = new FakeResponder();
    host.agent = new CheckedHolder(
      {
        selfId: host.id,
        clock,
        log: { ...silentLogger, warn: (event) => void host.warnings.push(event) },
        isCutOff: () => !host.hasGrant,
        avoidedIds: () => [...(this.#options.avoidedIds ?? [])],
        probePort: async (address) => {
          host.portProbes++;
          const answer = agentAnswer(this.hosts, address);
          return answer === 'responds' ? 'accepts' : answer;
        },
        probeAgent: async (address) => agentAnswer(this.hosts, address),
        table,
        config: { interface: null, interfaces: {} },
        link: pacedLink({
          clock,
          wire: this.#segment.wireOf(host),
          limit,
          vipCount: () => vips.length,
        }),
        responders: { create: () => host.responder, sweep: () => undefined },
        openClaimSource: () => ({
          listen: (_vips, onClaim) => void Object.assign(host, { onClaim }),
          forget: () => undefined,
          close: () => void Object.assign(host, { onClaim: null }),
        }),
      },
      () => host.responder,
    );
    this.#publish();
  }

  /** Moves its VIPs, and stops the agent when it is ready. */
  async stop(host: SegmentHost): Promise<void> {
    for (const vip of this.vipsOf(host))
      this.#formerOwners.set(vip, [{ id: host.id, releasedWallMs: this.#segment.clock.wallNow() }]);
    this.reassign(host);
    let isReady = false;
    void host.agent?.linger().then(() => {
      isReady = true;
    });
    await this.#segment.until(() => isReady);
    this.kill(host);
  }

  /** Moves the VIPs of a host whose grant has ended. That host does not learn of it. */
  failOver(
    host: SegmentHost,
    stamp = revocationStamp(this.#segment.clock.wallNow(), [true]),
  ): void {
    for (const vip of this.vipsOf(host)) {
      const earlier = this.#formerOwners.get(vip)?.filter(({ id }) => id !== host.id) ?? [];
      this.#formerOwners.set(vip, [recordOf(host.id, stamp), ...earlier]);
    }
    const { agent } = host;
    host.agent = null;
    this.reassign(host);
    host.agent = agent;
  }

  /** A planned move to a running agent or to none. Its clock may be ahead of the leader's. */
  move(vip: string, to: SegmentHost | null, aheadMs: Millis = 0): void {
    const id = this.#owners.get(vip)?.id ?? '';
    const former = recordOf(id, revocationStamp(this.#segment.clock.wallNow() - aheadMs, [false]));
    this.#formerOwners.set(vip, [former, ...(this.#formerOwners.get(vip) ?? [])]);
    if (to === null) this.#owners.delete(vip);
    else this.#owners.set(vip, to);
    this.#publish();
  }

  /** Only marks the member as drained. Its VIPs stay until {@link move} is called. */
  drain({ id }: SegmentHost): void {
    const members = this.#base.members.map((it) => (it.id === id ? { ...it, draining: true } : it));
    this.#base = { ...this.#base, members };
    this.#publish();
  }

  /** As if the link self-test had found that no forwarded packet passes between the two. */
  block(...pair: readonly [SegmentHost, SegmentHost]): void {
    const isInPair = (id: string): boolean => pair.some((it) => it.id === id);
    const ids = this.hosts.map(({ id }) => id);
    const paths = linkPaths(['p/IPv4'], ids, (from, to) =>
      isInPair(from) && isInPair(to) ? 'source' : 'passed',
    );
    this.#base = { ...this.#base, paths: [paths] };
    this.#publish();
  }

  cordon({ id }: SegmentHost): void {
    const memberNodes = [{ id, node: id, state: 'cordoned' as const }];
    const kubernetes = { memberNodes } as unknown as NonNullable<ClusterState['kubernetes']>;
    this.#base = { ...this.#base, kubernetes };
    this.#publish();
  }

  /** Extends a handover, as the leader does for a member that reports connections. */
  renew(vip: string, { id }: SegmentHost): void {
    const stamp = { nowWallMs: this.#segment.clock.wallNow(), cause: 'planned' as const };
    const renewed = this.#formerOwners
      .get(vip)
      ?.map((it) => (it.id === id ? recordOf(id, stamp) : it));
    this.#formerOwners.set(vip, renewed ?? []);
    this.#publish();
  }

  stopSharing(): void {
    const { spec } = this.#base;
    const pools = spec.pools?.map(({ shared: _, ...pool }) => pool) ?? [];
    this.#base = { ...this.#base, spec: { ...spec, pools } };
    this.#publish();
  }

  editPool(fields: Partial<PoolSpec>): void {
    const { spec } = this.#base;
    const pools = spec.pools?.map((pool) => ({ ...pool, ...fields })) ?? [];
    this.#base = { ...this.#base, spec: { ...spec, pools } };
    this.#publish();
  }

  kill(host: SegmentHost): void {
    void host.agent?.stop();
    host.agent = null;
  }

  /** Gives each of its VIPs to the running host that has the fewest. */
  reassign(from: SegmentHost): void {
    const others = this.hosts.filter((it) => it !== from && it.agent !== null);
    for (const vip of this.vipsOf(from)) {
      const [to] = others.toSorted((a, b) => this.vipsOf(a).length - this.vipsOf(b).length);
      this.#owners.set(vip, to ?? from);
    }
    this.#publish();
  }

  vipsOf(host: SegmentHost): string[] {
    return this.#options.vips.filter((vip) => this.#owners.get(vip) === host);
  }

  #publish(): void {
    const assignments = new Map(
      [...this.#owners].map(([vip, { id }]) => [vip, { owner: id, revoked: false, index: 1 }]),
    );
    const [allocations, formerOwners] = [this.#allocations, new Map(this.#formerOwners)];
    const { notReadyIds } = this.#options;
    const { grantMs } = this.#segment;
    const nodes = notReadyIds && { notReadyIds, nodeIds: this.hosts.map(({ id }) => id) };
    const state = {
      ...this.#base,
      ...(nodes && { kubernetes: {} as NonNullable<ClusterState['kubernetes']> }),
      services: { ...noServices, grantMs, allocations, assignments, formerOwners, ...nodes },
    };
    for (const host of this.hosts) {
      const own = this.vipsOf(host).flatMap((vip) => allocations.get(vip) ?? []);
      host.agent?.assign(
        own.map((vip) => ({ ...vip, epoch: 1 })),
        state,
      );
    }
  }
}

function agentAnswer(hosts: readonly SegmentHost[], address: string): ProgramAnswer {
  const host = hosts.find((it) => it.address === address);
  if (host === undefined || host.dropsProbes) return 'silent';
  if (host.agent !== null) return 'responds';
  return host.isHung ? 'accepts' : 'refuses';
}
