/**
 * The real holder of Service VIPs, with the invariants that its classes state checked from outside:
 * by comparing what it reports with what it has written to a fake responder. Unit tests and the
 * simulator use it. The agent does not, because a failed assertion would end a process that serves
 * clients.
 */
import assert from 'node:assert/strict';
import type { Millis } from '../../src/base/clock.ts';
import type { GrantedVip } from '../../src/cluster/grants/grants.ts';
import { allVips } from '../../src/cluster/grants/host.ts';
import type { PoolSpec } from '../../src/cluster/spec/spec.ts';
import { type ClusterState, emptyState } from '../../src/cluster/state/state.ts';
import { ServiceVips, type ServiceVipsDeps } from '../../src/services/holder/service-vips.ts';
import type { FakeResponder } from './fake-responder.ts';

export class CheckedHolder extends ServiceVips {
  readonly #deps: ServiceVipsDeps;
  readonly #responder: () => FakeResponder | null;
  readonly #onBroken: (invariant: string) => void;
  #state: ClusterState = emptyState;
  #assigned: ReadonlySet<string> = new Set();
  #grantDeadline: Millis = 0;
  #deadline: Millis = 0;
  #isStopped = false;
  /** A release after an error can itself fail, and then leaves ports open. */
  #hasFailed = false;

  /** @param responder returns the responder that is attached */
  constructor(
    deps: ServiceVipsDeps,
    responder: () => FakeResponder | null,
    onBroken: (invariant: string) => void = assert.fail,
  ) {
    super(deps);
    this.#deps = deps;
    this.#responder = responder;
    this.#onBroken = onBroken;
  }

  override assign(vips: readonly GrantedVip[], state: ClusterState): void {
    this.#state = state;
    this.#assigned = new Set(vips.map(({ address }) => address));
    super.assign(vips, state);
    this.check();
  }

  override extend(deadline: Millis): void {
    this.#grantDeadline = Math.max(this.#grantDeadline, deadline);
    super.extend(deadline);
    this.check();
  }

  override hostChanged(): void {
    super.hostChanged();
    this.check();
  }

  override async stop(): Promise<void> {
    this.#isStopped = true;
    await super.stop();
    this.check();
  }

  /** Runs after each call above. Call it also after timers have run. */
  check(): void {
    const responder = this.#responder();
    // During a takeover, the attached responder is the previous agent's.
    if (responder === null || !this.controlsKernel()) return;
    if (this.refusals().includes(allVips)) this.#checkReleased(responder);
    else {
      this.#checkStates(responder);
      this.#checkDeadlines(responder);
      this.#checkForwarding(responder);
    }
  }

  /** ServiceVips, after an error or a stop. */
  #checkReleased(responder: FakeResponder): void {
    const now = this.#deps.clock.now();
    this.#hasFailed = true;
    this.#expect(this.held().length === 0 && this.spreader() === null, 'it refuses, but holds');
    for (const address of responder.replies.keys()) {
      const isLeft = this.#isStopped && responder.sole.has(address);
      this.#expect(isLeft || !responder.answers(address, now), 'answered after a release', address);
    }
    const tracked = responder.handovers.next.size + responder.spreads.next.size;
    this.#expect(tracked === 0, 'it forwards connections after a release');
  }

  /** GrantedVips and Entry. */
  #checkStates({ replies, sole, ports, holdModes }: FakeResponder): void {
    for (const address of new Set([...replies.keys(), ...sole, ...this.held()]))
      this.#expect(/^held/.test(this.stateOf(address) ?? ''), 'answered, but not held', address);
    for (const address of this.#hasFailed ? [] : ports.keys())
      this.#expect(this.stateOf(address) !== undefined, 'open ports without a state', address);
    for (const [address, holdMode] of holdModes) {
      const basis = this.#basisOf(address);
      const fits = holdMode === 'adopted' ? basis === 'adopted' : /^(granted|kept)$/.test(basis);
      const isKept = this.#poolOf(address)?.onQuorumLoss === 'keep';
      this.#expect(fits && isKept, `the hold mode ${holdMode} with the basis ${basis}`, address);
    }
    for (const address of this.#state.services?.allocations.keys() ?? []) {
      const needsAssignment = /^(granted|kept)$/.test(this.#basisOf(address));
      this.#expect(!needsAssignment || this.#assigned.has(address), 'not assigned', address);
    }
  }

  /** Keeper. The fence's deadline is renewed only while the host holds a VIP. */
  #checkDeadlines({ deadline, grantDeadline }: FakeResponder): void {
    this.#expect(grantDeadline <= this.#grantDeadline, 'it has extended its own grant');
    if (this.held().length === 0) return;
    this.#expect(deadline >= Math.max(this.#deadline, grantDeadline), 'the deadline is too early');
    this.#deadline = deadline;
  }

  /** ConnectionHandover and Spreader. */
  #checkForwarding({ handovers, spreads, ownMacs }: FakeResponder): void {
    for (const [address, mac] of handovers.next) {
      const isSpread = this.#state.services?.allocations.get(address)?.spread !== undefined;
      this.#expect(!isSpread && !this.#poolOf(address)?.ecmp, 'a needless ring', address);
      this.#expect(mac === null || !ownMacs.has(mac), 'forwarded to this host', address);
    }
    for (const [address, { macs }] of spreads.plans) {
      this.#expect(macs.length > 0, 'a plan without a node', address);
      this.#expect(spreads.completed.includes(address), 'a plan before conntrack', address);
    }
  }

  #basisOf(address: string): string {
    const name = this.stateOf(address);
    return name === undefined ? 'none' : (/\((\w+)\)/.exec(name)?.[1] ?? 'granted');
  }

  #poolOf(address: string): PoolSpec | undefined {
    const { spec, services } = this.#state;
    return spec.pools?.find(({ name }) => name === services?.allocations.get(address)?.pool);
  }

  #expect(isTrue: boolean, problem: string, address = 'the holder'): void {
    if (!isTrue) this.#onBroken(`${address} on ${this.#deps.selfId}: ${problem}`);
  }
}
