/**
 * The two links: who answers ARP and pings on each, and what becomes of a SYN for a VIP. Each link
 * has a client, which reaches the addresses of that link's subnet and no others.
 */
import { type Millis, sleep } from '../../../src/base/clock.ts';
import { type Prng, pick } from '../../../src/base/prng.ts';
import type { ProgramAnswer } from '../../../src/base/tcp-probe.ts';
import type { Arrival } from '../../../src/linux/packets/packet-socket.ts';
import type { ProbeSocket } from '../../../src/linux/packets/probe-socket.ts';
import {
  decodePacket,
  encodeFrame,
  TcpFlag,
} from '../../../src/linux/packets/self-test-packets.ts';
import { decodeArp, encodeArp, formatMac } from '../../../src/vip/arp.ts';
import type { AnnounceLink, Claim, ClaimSource, VipPlacement } from '../../../src/vip/ports.ts';
import type { SimNet } from '../net.ts';
import type { SimProcess } from '../process.ts';
import type { World } from '../world.ts';
import { isAlive, KUBELET_PORT, type Kubernetes, type Pod, SERVICE_PORT } from './kubernetes.ts';
import { addressOn, FIRST_INDEX, type Machine, macOn } from './machine.ts';
import { subnetOf } from './scenario.ts';

const ROUND_TRIP_MS: Millis = 1;
const ETHERNET_BYTES = 14;
const STRAY_MAC = '02:00:00:00:ff:ff';

export class Network {
  /** The addresses for which a device answers that is no member. */
  readonly strays = new Set<string>();
  /** Whether a NetworkPolicy keeps the nodes' own addresses from the pods of `Local` Services. */
  rejectsProbes = false;
  readonly #random: Prng;
  readonly #net: SimNet;
  readonly #machines: readonly Machine[];
  readonly #kubernetes: Kubernetes;

  constructor(world: World, net: SimNet, machines: readonly Machine[], kubernetes: Kubernetes) {
    this.#random = world.random('network');
    this.#net = net;
    this.#machines = machines;
    this.#kubernetes = kubernetes;
  }

  /** The members that answer the client on the address's link. */
  holdersOf(address: string): Machine[] {
    return this.#machines.filter((it) => it.answers(subnetOf(address), address));
  }

  /**
   * Why a client's connections to the VIP fail, or some of them; null if none does. A holder
   * defends its VIP, so a stray device takes no client away from it.
   */
  whyUnserved(address: string, isService: boolean): string | null {
    const holders = this.holdersOf(address);
    if (holders.length === 0) return `no member answers for ${address}`;
    for (const holder of isService ? holders : []) {
      const pods = this.#podsBehind(holder, address);
      if (typeof pods === 'string') return `${holder.name} ${pods} the SYN for ${address}`;
      const dead = pods.find((it) => !isAlive(it));
      if (dead !== undefined) return `${holder.name} chooses the dead pod on ${dead.node.name}`;
      if (pods.every(({ address }) => holder.avoidance?.resetPods.includes(address)))
        return `${holder.name} resets the connections to all pods of ${address}`;
    }
    return null;
  }

  /** Whether the Service's VIP has a holder, and at least some connections reach a live pod. */
  servesInPart(address: string): boolean {
    const behind = this.holdersOf(address).map((it) => this.#podsBehind(it, address));
    return behind.length > 0 && behind.every((it) => typeof it !== 'string' && it.some(isAlive));
  }

  /** Whether the cables and firewalls of two hosts let their agents exchange messages. */
  passes(from: Machine, to: Machine): boolean {
    return [from, to].every((it) => it.isAttached() && !it.faults.has('filtered-ports'));
  }

  /** Whether there is no partition between them either. */
  connects(from: Machine, to: Machine): boolean {
    return this.passes(from, to) && this.#reaches(from, to, 0);
  }

  /** A TCP connection to the port of a kubelet or an agent. */
  async connect(
    from: Machine,
    process: SimProcess,
    { address, port }: { readonly address: string; readonly port: number },
    waitMs: Millis,
  ): Promise<ProgramAnswer> {
    const to = this.#machines.find(({ name }) => addressOn(0, name) === address);
    const isSilent = !to || !this.#reaches(from, to, 0) || to.faults.has('filtered-ports');
    await sleep(process, isSilent ? waitMs : ROUND_TRIP_MS);
    if (isSilent) return 'silent';
    if (port === KUBELET_PORT) return to.runsKubernetes ? 'responds' : 'refuses';
    if (to.agent === null) return 'refuses';
    return to.faults.has('hung-agent') ? 'accepts' : 'responds';
  }

  wireOf(self: Machine, process: SimProcess): AnnounceLink {
    return {
      send: (name, frame) => {
        const [subnet, packet] = [Number(name.slice(-1)), decodeArp(frame)];
        if (!self.isAttached(subnet)) return { ok: false, error: `${name} is down` };
        if ('invalid' in packet) return { ok: true };
        const { senderAddress, senderMac, targetAddress } = packet;
        if (self.answers(subnet, senderAddress)) {
          const claim = { address: senderAddress, mac: senderMac };
          for (const to of this.#neighbors(self, subnet)) hear(to, subnet, claim);
        } else if (senderAddress === '0.0.0.0') this.#resolve(self, subnet, targetAddress);
        return { ok: true };
      },
      probe: async (name, request) => {
        const subnet = Number(name.slice(-1));
        const answers = new Map(
          request.addresses.map((it) => [it, this.#resolve(self, subnet, it)]),
        );
        await sleep(process, ROUND_TRIP_MS);
        for (const [address, macs] of answers)
          for (const mac of macs) request.onAnswer?.(address, mac);
        request.onRepliesRead?.();
        const endsEarly = request.source !== undefined || request.includesOwnHost === true;
        const isAnswered = [...answers.values()].every(({ length }) => length > 0);
        if (!(endsEarly && isAnswered)) await sleep(process, request.waitMs);
        return answers;
      },
      ping: async ({ from, targets, waitMs, needsResponder }) => {
        const subnet = from.index - FIRST_INDEX;
        const answered = targets.filter(({ address, mac, destination = address }) => {
          const to = this.#hostAt(self, subnet, mac);
          if (to === undefined || to.holds(destination)) return to !== undefined;
          return !needsResponder && destination === addressOn(subnetOf(destination), to.name);
        });
        await sleep(process, answered.length < targets.length ? waitMs : ROUND_TRIP_MS);
        return new Map(answered.map(({ address, mac }) => [address, mac]));
      },
    };
  }

  claimSourceOf(self: Machine, process: SimProcess): ClaimSource {
    let wanted: { vips: readonly VipPlacement[]; onClaim: (claim: Claim) => void } | null = null;
    const listener = (subnet: number, claim: Claim): void => {
      const isIt = (it: VipPlacement): boolean =>
        it.address === claim.address && it.interface === `eth${subnet}`;
      if (wanted?.vips.some(isIt)) process.after(0, () => wanted?.onClaim(claim));
    };
    return {
      listen(vips, onClaim) {
        wanted = { vips, onClaim };
        self.listeners.add(listener);
      },
      forget: () => undefined,
      close() {
        wanted = null;
        self.listeners.delete(listener);
      },
    };
  }

  /** The socket of the Service probe. */
  probeSocketOf(self: Machine): ProbeSocket {
    const arrivals: Arrival[] = [];
    return {
      send: (interfaceIndex, frame) => {
        const replies = this.#repliesTo(self, interfaceIndex - FIRST_INDEX, Buffer.from(frame));
        for (const reply of replies) arrivals.push({ frame: reply, interfaceIndex });
        return true;
      },
      receive: () => arrivals.splice(0),
      close: () => undefined,
    };
  }

  #repliesTo(self: Machine, subnet: number, frame: Buffer): Uint8Array[] {
    const request = decodeArp(frame);
    if (!('invalid' in request)) {
      const { senderMac: targetMac, senderAddress: targetAddress } = request;
      const reply = { targetMac, targetAddress, senderAddress: request.targetAddress };
      return this.#resolve(self, subnet, reply.senderAddress).map((senderMac) =>
        encodeArp({ operation: 'reply', senderMac, ...reply }),
      );
    }
    const [syn, mac] = [
      decodePacket(frame.subarray(ETHERNET_BYTES)),
      formatMac(frame.subarray(0, 6)),
    ];
    const node = this.#hostAt(self, subnet, mac);
    if (node === undefined || syn === null || syn === 'unreachable' || syn.flags !== TcpFlag.syn)
      return [];
    const pods = this.#podsBehind(node, syn.to);
    if (pods === 'drops' || (pods !== 'refuses' && !isAlive(pick(this.#random, pods)))) return [];
    // Only a `Local` Service shows its pods the prober's address.
    const isLocal = this.#kubernetes.serviceAt(syn.to)?.plan.policy === 'Local';
    if (this.rejectsProbes && isLocal) return [];
    const flags = TcpFlag.ack | (pods === 'refuses' ? TcpFlag.rst : TcpFlag.syn);
    const flow = { from: syn.to, to: syn.from, fromPort: syn.toPort, toPort: syn.fromPort };
    const reply = { ...flow, flags, sequence: 0, acknowledges: syn.sequence + 1 };
    return [encodeFrame(reply, { from: mac, to: macOn(subnet, self.name) })];
  }

  /** The pods that a SYN for the VIP may reach through `node`, once the client has repeated it. */
  #podsBehind(node: Machine, address: string): Pod[] | 'drops' | 'refuses' {
    const { responder } = node.boot ?? {};
    const isOpen = node.holds(address) && responder?.ports.has(address) === true;
    if (responder?.armed.has(address) && !isOpen) return 'drops';
    const service = this.#kubernetes.serviceAt(address);
    if (!node.runsKubernetes || node.faults.has('no-forwarding') || !service) return 'drops';
    const { steered = [], avoided = [] } = node.avoidance ?? {};
    const steering = steered.find(
      (it) => it.address === address && it.port === SERVICE_PORT && it.sources === null,
    );
    const isAvoided = (pod: Pod): boolean =>
      avoided.some((it) => it.address === address && it.endpoint === pod.address);
    const pods = steering
      ? service.pods.filter((pod) => steering.targets.some((it) => it.address === pod.address))
      : this.#kubernetes.endpointsOf(service, node).filter((it) => !isAvoided(it));
    if (pods.length > 0) return pods;
    return service.pods.some(({ isReady }) => isReady) ? 'drops' : 'refuses';
  }

  /** Sends an ARP request, and returns the MACs that reply. The sender's responder sees them. */
  #resolve(self: Machine, subnet: number, address: string): string[] {
    const answering = this.#neighbors(self, subnet).filter((it) => it.answers(subnet, address));
    const macs = answering.map(({ name }) => macOn(subnet, name));
    if (this.strays.has(address) && subnetOf(address) === subnet && self.isAttached(subnet))
      macs.push(STRAY_MAC);
    for (const mac of macs) self.boot?.responder?.hear({ address, mac }, self.host.localNow());
    return macs;
  }

  #hostAt(self: Machine, subnet: number, mac: string): Machine | undefined {
    return this.#neighbors(self, subnet).find(({ name }) => macOn(subnet, name) === mac);
  }

  #neighbors(self: Machine, subnet: number): Machine[] {
    return this.#machines.filter((it) => it !== self && this.#reaches(self, it, subnet));
  }

  #reaches(from: Machine, to: Machine, subnet: number): boolean {
    const isCut = this.#net.isCut(from.name, to.name) || this.#net.isCut(to.name, from.name);
    return !isCut && from.isAttached(subnet) && to.isAttached(subnet);
  }
}

function hear(machine: Machine, subnet: number, claim: Claim): void {
  machine.boot?.responder?.hear(claim, machine.host.localNow());
  for (const listener of machine.listeners) listener(subnet, claim);
}
