/**
 * The seeds with speakers. In even ones, disks are rolled back amid other faults, and afterward
 * every member must have the leader's state or report that it has not. Odd ones have the same
 * faults but no rollback, so no member may report one.
 * In every second pair, the voters change between the backups and the restore.
 */
import { defined } from '../../src/base/assert.ts';
import type { Millis } from '../../src/base/clock.ts';
import { intBetween, type Prng, pick } from '../../src/base/prng.ts';
import { grantLengthMs } from '../../src/cluster/grants/length.ts';
import { encodeState } from '../../src/cluster/state/codec.ts';
import { votes } from '../../src/cluster/state/roles.ts';
import { memberById } from '../../src/cluster/state/state.ts';
import { bytesHash } from './checkers/raft.ts';
import { newestLeader, type SimHost } from './host.ts';
import { VIP } from './kernel.ts';
import { calmNet } from './net.ts';
import { describeOptions, type Options, optionsOf } from './options.ts';
import type { Request } from './program.ts';
import {
  calmOptions,
  type ScriptedCluster,
  snapshotWithSpeakers,
  startCluster,
} from './scripted.ts';
import type { Outcome } from './simulation.ts';
import type { World } from './world.ts';

/** What Raft promises only while disks keep what they have synced. */
export const rulesOfDurableDisks: ReadonlySet<string> = new Set([
  'ack-is-durable',
  'applied-grows',
  'committed-is-durable',
  'committed-is-final',
  'commits-in-own-term',
  'durable-state-grows',
  'election-safety',
  'hard-state-grows',
  'leader-completeness',
  'log-matching',
  'no-divergence',
  'one-vote-a-term',
  'promise-is-durable',
  'state-machine-safety',
  'vip-epoch-grows',
]);

/** With two quorums. The checker cannot attribute a tenure that has begun beside another. */
export const rulesOfOneQuorum: ReadonlySet<string> = new Set([
  ...rulesOfDurableDisks,
  'grant-exclusive',
  'vip-exclusive',
  'vip-leader-only',
]);

/** A restore outlasts every promise, and no TCP segment from before it is delivered afterward. */
const RESTORE_MS: Millis = 1_500;
export const timing = { heartbeatMs: 50, promiseMs: 400, jitterMs: 150 };
const SETTLE_MS: Millis = 12_000;

export function stateHash(host: SimHost): number | null {
  const state = host.state();
  return state === null ? null : bytesHash(encodeState(state));
}

export class RollbackRun {
  readonly #world: World;
  readonly #random: Prng;
  readonly #rollsBack: boolean;
  readonly #options: Options;
  readonly #cluster: ScriptedCluster;
  readonly #hosts: readonly SimHost[];
  /** With the learners and the spares. */
  readonly #voters: readonly SimHost[];
  readonly #spares: readonly SimHost[];

  constructor(world: World) {
    const random = world.random('rollback');
    const nodes = pick(random, [1, 1, 3, 3, 5]);
    const ids = Array.from({ length: nodes + 3 }, (_, at) => `n${at + 1}`);
    const spareCount = world.seed % 4 < 2 ? 0 : pick(random, [2, 2, 3, 4]);
    const spares = Array.from({ length: spareCount }, (_, at) => `n${ids.length + at + 1}`);
    const { net } = optionsOf(world);
    this.#world = world;
    this.#random = random;
    this.#rollsBack = world.seed % 2 === 0;
    this.#options = {
      ...calmOptions(world, timing),
      mode: this.#rollsBack ? 'disk-rollback' : 'promised',
      nodes,
      faults: [],
      keepsVips: false,
      net: this.#rollsBack ? { ...net, tailMs: 100 } : net,
      compactAfterEntries: pick(random, [8, 30, 200, 4_096]),
    };
    const snapshot = snapshotWithSpeakers(ids.slice(0, nodes), ids.slice(nodes), this.#options);
    this.#cluster = startCluster(world, this.#options, snapshot, spares);
    this.#hosts = [...this.#cluster.hosts.values()];
    this.#spares = this.#hosts.slice(ids.length);
    this.#voters = [...this.#hosts.slice(0, nodes), ...this.#spares];
  }

  async run(): Promise<Outcome> {
    const { services, net } = this.#cluster;
    const world = this.#world;
    services.begin((command) => newestLeader(this.#hosts)?.inProcess((it) => it.ask(command)));
    await this.#wait(2_000);
    for (const host of this.#spares.slice(0, 1)) if (this.#random() < 0.5) await this.#admit(host);
    const restored = this.#hosts.filter(
      (host) => host.isProvisioned && this.#random() < (this.#voters.includes(host) ? 0.75 : 0.15),
    );
    for (const host of restored) {
      await this.#injectFaults(intBetween(this.#random, 0, 1));
      host.disk.backUp();
    }
    await this.#injectFaults(intBetween(this.#random, 1, 8));
    const majority = this.#spares.length > 0 ? await this.#changeVoters(restored) : [];
    await this.#restore(restored.filter((host) => !host.isScrapped));
    await this.#injectFaults(intBetween(this.#random, 0, 4));
    services.end();
    net.setTiming(calmNet);
    await this.#wait(SETTLE_MS);
    const problem = world.isOver ? null : (this.#lossOf(majority) ?? this.#problem());
    if (problem !== null) world.fail('converges-or-reports', problem);
    const { seed, failure, trace, events, now: lasted, excused, exercised } = world;
    return {
      seed,
      failure,
      events,
      lasted,
      excused,
      exercised,
      hash: trace.hash,
      tenures: this.#cluster.checkers.vip.tenures,
      committed: this.#cluster.checkers.raft.committedIndex,
      recoveredMs: null,
      drill: null,
      mode: this.#options.mode,
      options: describeOptions(this.#options),
      tail: trace.tail,
    };
  }

  async #askUntil(request: Request, isDone: () => boolean): Promise<void> {
    for (let left = 20; left > 0 && !isDone(); left--) {
      newestLeader(this.#hosts)?.inProcess((it) => it.ask(request));
      await this.#wait(500);
    }
  }

  #admit(host: SimHost): Promise<void> {
    return this.#askUntil({ type: 'add', id: host.id }, () => host.isProvisioned);
  }

  /** Returns the voters that are not `restored`, if their history must continue. */
  async #changeVoters(restored: readonly SimHost[]): Promise<readonly SimHost[]> {
    const { net } = this.#cluster;
    net.setTiming(calmNet);
    for (const host of this.#spares) await this.#admit(host);
    await this.#wait(3_000);
    if (this.#random() < 0.3) {
      const host = pick(this.#random, this.#voters);
      const isRemoved = (): boolean =>
        newestLeader(this.#hosts)?.state()?.removedIds.includes(host.id) === true;
      await this.#askUntil({ type: 'retire', id: host.id }, isRemoved);
      await this.#wait(3_000);
      if (isRemoved()) host.scrap();
    }
    net.setTiming(this.#options.net);
    const voters = newestLeader(this.#hosts)?.state()?.members.filter(votes) ?? [];
    const sound = this.#voters.filter(
      (host) => !restored.includes(host) && voters.some(({ id }) => id === host.id),
    );
    const others = this.#voters.filter((host) => restored.includes(host));
    return sound.length > others.length ? sound : [];
  }

  /** A removed voter backs neither history, so neither may outnumber the other. */
  #mayTie(): boolean {
    return this.#hosts.some((host) => host.isScrapped);
  }

  #lossOf(majority: readonly SimHost[]): string | null {
    if (majority.length === 0) return null;
    if (this.#rollsBack) this.#world.exercise('restored minority');
    const voters = newestLeader(this.#hosts)?.config()?.voters ?? [];
    const lost = majority.find(({ id }) => !voters.includes(id));
    return lost === undefined ? null : `${lost.id} was in the sound majority, and has no vote`;
  }

  /** Some of the other hosts are off too, and return after the restored ones have moved on. */
  async #restore(restored: readonly SimHost[]): Promise<void> {
    const late = this.#hosts.filter((host) => !restored.includes(host) && this.#random() < 0.6);
    for (const host of [...restored, ...late]) host.powerCut();
    await this.#wait(RESTORE_MS);
    if (this.#rollsBack) {
      const rules = new Set([...rulesOfDurableDisks, 'grant-exclusive']);
      this.#world.excuse({
        rules: this.#spares.length > 0 ? rulesOfOneQuorum : rules,
        ends: false,
      });
      if (!this.#mayTie()) this.#boundOverlaps(new Map());
    }
    for (const host of restored) {
      if (this.#rollsBack && host.rollBackDisk()) this.#world.exercise('disk-rollback');
      host.start();
    }
    for (const host of late) {
      await this.#wait(this.#random() * 4_000);
      host.start();
    }
  }

  /** Lost assignments can return with a voter, while grants from before that are still valid. */
  #boundOverlaps(since: ReadonlyMap<string, Millis>): void {
    const world = this.#world;
    const doubled = this.#cluster.services.heldTwice();
    const next = new Map(doubled.map((address) => [address, since.get(address) ?? world.now]));
    for (const [address, at] of next) {
      if (world.now - at > grantLengthMs(timing))
        world.fail('overlap-ends', `${address} has had two holders for longer than a grant`);
    }
    world.after(100, () => this.#boundOverlaps(next));
  }

  async #injectFaults(count: number): Promise<void> {
    const { net } = this.#cluster;
    for (let left = count; left > 0; left--) {
      const leader = this.#random() < 0.5 ? newestLeader(this.#hosts) : undefined;
      const host = leader ?? pick(this.#random, this.#hosts);
      const ms = this.#random() * 2_000;
      const past = net.past(host.id);
      const kind = pick(this.#random, ['none', 'kill', 'power-cut', 'pause', 'partition']);
      if (kind === 'kill') host.kill();
      if (kind === 'power-cut') host.powerCut();
      if (kind === 'pause') host.pause(ms);
      // The speakers still hear a deposed leader.
      for (const { id } of kind === 'partition' ? this.#voters : []) {
        net.cut(id, host.id);
        net.cut(host.id, id);
      }
      await this.#wait(ms);
      net.restoreAll();
      host.start();
      if (!this.#rollsBack) for (const message of past) net.sendAgain(message);
      await this.#wait(this.#random() * 1_000);
    }
  }

  async #wait(ms: Millis): Promise<void> {
    if (!this.#world.isOver) await this.#world.run(this.#world.now + ms, () => undefined);
  }

  #problem(): string | null {
    const leader = newestLeader(this.#hosts);
    if (leader === undefined) {
      const isReported = this.#voters.some((host) => host.divergedIds().length > 0);
      return isReported ? null : 'there is no leader, and no voter reports why';
    }
    const state = defined(leader.state(), 'the state');
    const holders = this.#hosts.filter((host) => host.answers(VIP));
    if (holders.length > 1) return `${holders.map(({ id }) => id).join(' and ')} hold the VIP`;
    const absent = this.#hosts.filter((host) => {
      if (host.isScrapped) return true;
      const isReported = leader.divergedIds().includes(host.id);
      if (this.#mayTie() && isReported) return true;
      if (!this.#voters.includes(host)) return false;
      const isUnknown = memberById(state, host.id) === undefined;
      return host.hasLostEntries || (host.isExcluded && (isReported || isUnknown));
    });
    for (const host of this.#hosts.filter((it) => !absent.includes(it))) {
      if (host.isExcluded || stateHash(host) !== stateHash(leader))
        return `${host.id} has another state than the leader ${leader.id}, which does not say so`;
    }
    const members = state.members.filter(({ id }) => absent.every((host) => host.id !== id));
    return this.#cluster.services.whatLacks({ ...state, members });
  }
}
