/** A responder in memory, for unit tests and the simulator. */
import assert from 'node:assert/strict';
import type { Millis } from '../../src/base/clock.ts';
import type { Work } from '../../src/base/slices.ts';
import type { Claim, VipPlacement } from '../../src/vip/ports.ts';
import type {
  ConnectionCounts,
  HandoverTable,
  HoldMode,
  NextHops,
  OpenPort,
  Responder,
  SpreadPeer,
  SpreadPlan,
  SpreadTable,
} from '../../src/vip/responder.ts';

/**
 * The MAC to which the responder passes a packet, after members have passed it on `made` times.
 * Null if it drops the packet.
 *
 * @param now by default, a time before the exception's end
 */
export function chosenHop(
  { next, second = next, exception }: NextHops,
  made: number,
  sender: string,
  now: Millis = -Infinity,
): string | null {
  const limit = exception?.from?.host === sender ? exception.from : exception;
  if (exception !== undefined && now < exception.until && made <= (limit?.maxHops ?? -1))
    return exception.to;
  return sender === next ? second : next;
}

export class FakeHandovers implements HandoverTable {
  readonly connected = new Set<string>();
  /** For each tracked VIP, where other hosts' connections go. */
  readonly next = new Map<string, string | null>();
  /** The same, with the exceptions. */
  readonly hops = new Map<string, NextHops | null>();
  /** The VIPs whose earlier connections were added. */
  readonly completed: string[] = [];

  track(address: string): void {
    this.next.set(address, null);
    this.hops.delete(address);
  }

  async hasConnections(address: string): Promise<boolean> {
    return this.connected.has(address);
  }

  async findEnded(): Promise<Work> {
    return this.prune();
  }

  async addExisting(address: string): Promise<void> {
    this.completed.push(address);
  }

  forward(address: string, hops: NextHops | null): boolean {
    if (!this.next.has(address)) return false;
    this.next.set(address, hops?.next ?? null);
    this.hops.set(address, hops);
    return true;
  }

  untrack(address: string): void {
    this.next.delete(address);
    this.hops.delete(address);
  }

  *prune(): Work {}
}

export class FakeSpreads extends FakeHandovers implements SpreadTable {
  readonly slotCount = 2_048;
  readonly plans = new Map<string, SpreadPlan>();
  /** By MAC. */
  readonly beacons = new Map<string, number>();
  peers: readonly SpreadPeer[] = [];

  setPlan(address: string, plan: SpreadPlan): void {
    assert.ok(this.next.has(address));
    this.plans.set(address, plan);
  }

  override untrack(address: string): void {
    super.untrack(address);
    this.plans.delete(address);
  }

  setPeers(_index: number, peers: readonly SpreadPeer[]): void {
    this.peers = peers;
  }

  beacon(mac: string): Uint8Array {
    return Buffer.from(mac);
  }

  beaconsFrom(_index: number, mac: string): number {
    return this.beacons.get(mac) ?? 0;
  }

  attach(): void {}

  counts(): ConnectionCounts {
    return { connections: 0, totalConnections: 0 };
  }
}

export class FakeResponder implements Responder {
  readonly kind = 'fake';
  /** The reply for each VIP that it answers for while the deadline lasts. */
  readonly replies = new Map<string, Uint8Array>();
  readonly ports = new Map<string, readonly OpenPort[]>();
  readonly heard: Claim[] = [];
  readonly handovers = new FakeHandovers();
  readonly spreads = new FakeSpreads();
  readonly holdModes = new Map<string, HoldMode>();
  readonly sole = new Set<string>();
  soleDeadline: Millis = 0;
  expiresAt: Millis = Number.POSITIVE_INFINITY;
  isActive = false;
  ownMacs: ReadonlySet<string> = new Set();
  grantDeadline: Millis = 0;
  armed: ReadonlySet<string> = new Set();
  deadline: Millis = 0;
  onChange: () => void = () => undefined;

  arm(vips: readonly VipPlacement[]): void {
    this.armed = new Set(vips.map(({ address }) => address));
    for (const address of this.replies.keys()) if (!this.armed.has(address)) this.silence(address);
  }

  amend(added: readonly string[], removed: readonly string[]): void {
    this.armed = this.armed.difference(new Set(removed)).union(new Set(added));
    for (const address of removed) this.silence(address);
  }

  answer(address: string, _link: unknown, reply: Uint8Array): void {
    assert.ok(this.armed.has(address));
    this.replies.set(address, reply);
    this.onChange();
  }

  silence(address: string): void {
    if (this.replies.delete(address)) this.onChange();
  }

  isAnswering(address: string): boolean {
    return this.replies.has(address);
  }

  setHoldMode(address: string, holdMode: HoldMode, isSole = false): void {
    if (isSole) this.sole.add(address);
    else this.sole.delete(address);
    if (holdMode === 'exclusive') this.holdModes.delete(address);
    else this.holdModes.set(address, holdMode);
    this.onChange();
  }

  setOwnMacs(macs: ReadonlySet<string>): void {
    this.ownMacs = macs;
  }

  grant(deadline: Millis): void {
    this.grantDeadline = deadline;
    this.onChange();
  }

  extendSole(deadline: Millis): void {
    this.soleDeadline = deadline;
    this.onChange();
  }

  expireAt(deadline: Millis): void {
    this.expiresAt = deadline;
  }

  activate(): void {
    this.isActive = true;
  }

  leave(vips: readonly VipPlacement[]): void {
    this.shut();
    this.grant(0);
    this.arm(vips);
  }

  /** Whether the kernel would answer at `now`. */
  answers(address: string, now: Millis): boolean {
    const isCovered = now < this.grantDeadline || this.holdModes.has(address);
    const isSole = this.sole.has(address) && now < this.soleDeadline;
    return this.replies.has(address) && (isSole || (now < this.deadline && isCovered));
  }

  /** What the kernel does with another host's claim at `now`. */
  hear({ address, mac }: Claim, now: Millis): void {
    if (!this.armed.has(address)) return;
    this.heard.push({ address, mac });
    const holdMode = this.holdModes.get(address);
    if (holdMode === undefined || this.ownMacs.has(mac)) return;
    if (holdMode === 'adopted' || now >= this.grantDeadline) this.silence(address);
  }

  allow(address: string, ports: readonly OpenPort[]): void {
    if (ports.length > 0) this.ports.set(address, ports);
    else this.ports.delete(address);
  }

  claims(): readonly Claim[] {
    return this.heard.splice(0);
  }

  open(deadline: Millis): void {
    this.deadline = deadline;
    this.onChange();
  }

  shut(): void {
    this.open(0);
  }

  intact(): boolean {
    return true;
  }

  disarm(): void {
    this.shut();
    this.arm([]);
  }
}
