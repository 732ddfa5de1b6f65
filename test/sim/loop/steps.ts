/** Carries out the operations and the faults of a scenario, and records what is in effect. */
import { unreachable } from '../../../src/base/assert.ts';
import type { Millis } from '../../../src/base/clock.ts';
import { OperatingError } from '../../../src/base/errors.ts';
import type { Operations } from '../../../src/cluster/operations.ts';
import { HistoryChecker } from '../checkers/history.ts';
import { Faults } from '../faults.ts';
import { newestLeader } from '../host.ts';
import { VIP } from '../kernel.ts';
import type { FaultKind } from '../options.ts';
import { Workload } from '../workload.ts';
import type { Service } from './kubernetes.ts';
import type { Machine } from './machine.ts';
import type { Desired, Fault, Operation } from './scenario.ts';
import { type Site, vipSpecs } from './site.ts';

const COMMAND_TIMEOUT_MS: Millis = 5_000;
const RESTART_MS: Millis = 500;

// biome-ignore format: a list of names
const stormFaults: readonly FaultKind[] = [
  'kill', 'power-cut', 'quick-restart', 'pause', 'graceful-stop', 'clock-rate',
  'cut-one-way', 'isolate', 'deafen', 'partition', 'bridge', 'slow-link', 'stale-messages',
  'disk-stall', 'disk-full', 'disk-error', 'link-down', 'address-deleted',
];

export interface ActiveFault extends Fault {
  /** The Services that existed when the fault began. */
  readonly services: readonly Service[];
  readonly machines: readonly Machine[];
  readonly beganAt: Millis;
  readonly heal: () => void;
}

export class Steps {
  /** The faults that have begun and not ended. */
  readonly faults = new Set<ActiveFault>();
  /** The last commit, with the control-plane VIPs that the cluster has accepted. */
  desired: Desired;
  /** When a fault last ended. */
  healedAt: Millis = -Infinity;
  /** When a drain last began. */
  drainedAt: Millis = -Infinity;
  readonly #site: Site;
  #lastTarget: Machine | undefined;

  constructor(site: Site, desired: Desired) {
    this.#site = site;
    this.desired = desired;
  }

  get leader(): Machine | undefined {
    const { machines } = this.#site;
    const leader = newestLeader(machines.map(({ host }) => host));
    return machines.find(({ host }) => host === leader);
  }

  /** Runs a command on a member. Undefined if the member refuses it or does not reply. */
  async command<T>(
    on: Machine | undefined,
    act: (control: Operations) => Promise<T>,
  ): Promise<T | undefined> {
    const [{ world }, agent] = [this.#site, on?.agent];
    if (agent == null) return undefined;
    let reply: { readonly result?: T } | undefined;
    agent.process.after(0, async () => {
      try {
        reply = { result: await act(agent.control) };
      } catch (error) {
        if (!(error instanceof OperatingError)) throw error;
        world.note('ADMIN', `refused: ${error.message}`);
        reply = {};
      }
    });
    await world.run(world.now + COMMAND_TIMEOUT_MS, noop, () => reply !== undefined);
    return reply?.result;
  }

  /** Returns whether the operation took place. */
  async operate(step: Operation): Promise<boolean> {
    const { world, kubernetes, machines } = this.#site;
    const drain = (name: string, draining: boolean): Promise<boolean> =>
      this.#onLeader((it) =>
        it.setMember({ name, draining, priority: null, address: null, force: false }),
      );
    const machine = 'host' in step ? this.#resolve(step.host) : undefined;
    switch (step.kind) {
      case 'commit':
        return this.#commit(step.desired);
      case 'drain':
        this.drainedAt = world.now;
        return machine !== undefined && drain(machine.name, true);
      case 'undrain':
        for (const { name } of machines) if (this.isDrained(name)) await drain(name, false);
        return true;
      case 'cordon':
        return machine !== undefined && kubernetes.cordoned.add(machine).size > 0;
      case 'uncordon':
        return machine !== undefined && kubernetes.cordoned.delete(machine);
      case 'restart-agent':
        if (machine === undefined || this.#hasFault(machine)) return false;
        machine.host.stop(() => world.after(RESTART_MS, () => this.#restore(machine)));
        return true;
      case 'transfer':
        return this.#onLeader((it) => it.transfer(null));
      case 'rebalance':
        return this.#onLeader((it) => it.rebalanceServices({ dryRun: false }));
      default:
        return unreachable(step);
    }
  }

  /** Null if the fault is skipped, because its target has one already. */
  begin(fault: Fault): ActiveFault | null {
    const { world, machines: all, network, kubernetes } = this.#site;
    const { kind, target } = fault;
    const add = (machines: readonly Machine[], undo: () => void): ActiveFault => {
      const heal = (): void => {
        this.faults.delete(active);
        this.healedAt = world.now;
        undo();
      };
      const services = [...kubernetes.services.values()];
      const active = { ...fault, machines, heal, services, beganAt: world.now };
      this.faults.add(active);
      return active;
    };
    if (kind === 'stray-device') {
      if (network.strays.has(target)) return null;
      network.strays.add(target);
      return add([], () => network.strays.delete(target));
    }
    if (kind === 'probe-policy') {
      if (network.rejectsProbes) return null;
      network.rejectsProbes = true;
      return add([], () => Object.assign(network, { rejectsProbes: false }));
    }
    if (kind === 'storm')
      return all.some((it) => this.#hasFault(it)) ? null : add(all, this.#storm());
    const machine = this.#resolve(target);
    if (machine === undefined || this.#hasFault(machine)) return null;
    const { host } = machine;
    machine.faults.add(kind);
    if (kind === 'power') host.powerCut();
    else if (kind === 'cable') host.setLink(false);
    else if (kind === 'killed-agent') host.kill();
    else if (kind === 'stopped-agent' || kind === 'shutdown')
      host.stop(() => this.#restore(machine));
    return add([machine], () => {
      machine.faults.delete(kind);
      this.#restore(machine);
    });
  }

  /** Keeps up the faults that take time. @param untilMs the time until the next call */
  tick(untilMs: Millis): void {
    for (const machine of this.#site.machines) {
      const { host, faults, agent } = machine;
      machine.cleanUp();
      if (faults.has('hung-agent')) agent?.process.sleepUntil(this.#site.world.now + untilMs + 1);
      if (faults.has('shutdown') && host.isPowered && !host.isUp) host.powerCut();
    }
  }

  /** A command may take effect although it has timed out, so this reads the newest state. */
  isDrained(name: string): boolean {
    const running = this.#site.machines.filter(({ host }) => host.isUp);
    const newest = this.leader ?? running.toSorted((a, b) => b.host.applied - a.host.applied)[0];
    const members = newest?.host.state()?.members ?? [];
    return members.some((it) => it.name === name && it.draining);
  }

  /** Like the agent's forwarding, this repeats a command if the leader has changed meanwhile. */
  async #onLeader(act: (control: Operations) => Promise<unknown>): Promise<boolean> {
    const { leader } = this;
    if ((await this.command(leader, act)) !== undefined) return true;
    await this.#site.world.run(this.#site.world.now + 100, noop);
    return this.leader !== leader && (await this.command(this.leader, act)) !== undefined;
  }

  async #commit(desired: Desired): Promise<boolean> {
    this.#site.kubernetes.commit(desired);
    const { vips } = this.desired;
    this.desired = { ...desired, vips };
    if (desired.vips.join() === vips.join()) return true;
    const applied = await this.#onLeader(async (control) => {
      const document = await control.getSpec({ local: true });
      const spec = { ...(document.spec as object), vips: vipSpecs(desired.vips) };
      return control.applySpec({ document: { ...document, spec }, dryRun: false, yes: true });
    });
    this.desired = { ...desired, vips: applied ? desired.vips : intersection(vips, desired.vips) };
    return true;
  }

  /** Brings back whatever of the host no fault holds down. */
  #restore({ host, faults }: Machine): void {
    const needsAgentDown = ['power', 'shutdown', 'killed-agent', 'stopped-agent'];
    if (!needsAgentDown.some((it) => faults.has(it))) host.start();
    if (!faults.has('cable')) host.setLink(true);
  }

  /** Returns the function that ends it. */
  #storm(): () => void {
    const { world, machines } = this.#site;
    const options = { ...this.#site.options, faults: stormFaults, faultEveryMs: 700 };
    const hosts = machines.map(({ host }) => host);
    const workload = new Workload({ world, options, hosts, history: new HistoryChecker(world) });
    const deps = { ...this.#site, options, hosts, workload, vip: VIP, recover: () => false };
    const faults = new Faults(deps);
    faults.begin();
    return () => faults.heal();
  }

  #hasFault(machine: Machine): boolean {
    return machine.host.isStopping || [...this.faults].some((it) => it.machines.includes(machine));
  }

  #resolve(target: string): Machine | undefined {
    const { machines, kubernetes, network } = this.#site;
    if (target === 'same-host') return this.#lastTarget;
    const addresses = [...kubernetes.services.keys()].flatMap(
      (it) => kubernetes.addressOf(it) ?? [],
    );
    const [holder] = addresses.flatMap((it) => network.holdersOf(it));
    this.#lastTarget =
      { holder, leader: this.leader }[target] ?? machines.find(({ name }) => name === target);
    return this.#lastTarget;
  }
}

function intersection(a: readonly string[], b: readonly string[]): string[] {
  return a.filter((it) => b.includes(it));
}

export function noop(): void {}
