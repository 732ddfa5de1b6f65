/** A simulated host as a Kubernetes node: its links, and what its kernel keeps until a reboot. */
import type { Millis } from '../../../src/base/clock.ts';
import type { Rules } from '../../../src/cluster/avoidance.ts';
import type { Claim, Link } from '../../../src/vip/ports.ts';
import type { OtherReply, ResponderHost } from '../../../src/vip/responder.ts';
import { FakeResponder } from '../../conformance/fake-responder.ts';
import type { SimHost } from '../host.ts';
import type { KernelState } from '../kernel.ts';
import type { World } from '../world.ts';
import type { Agent } from './agent.ts';
import { type HostPlan, isOn } from './scenario.ts';

/** After a boot, the agent runs first. kube-proxy and the kubelet follow after this time. */
const BOOT_MS: Millis = 3_000;
/** The interface index of `eth0`. */
export const FIRST_INDEX = 2;

/** A responder that knows on which links it answers. */
class LinkResponder extends FakeResponder {
  readonly subnets = new Map<string, readonly number[]>();

  override answer(address: string, link: unknown, reply: Uint8Array, others: OtherReply[] = []) {
    const links = link === null ? [] : [link as Pick<Link, 'index'>, ...others];
    this.subnets.set(
      address,
      links.map(({ index }) => index - FIRST_INDEX),
    );
    super.answer(address, link, reply);
  }
}

export interface Boot {
  readonly at: Millis;
  responder: LinkResponder | null;
  /** The rules that avoid dead nodes. */
  avoidance: { readonly rules: Rules; readonly until: Millis } | null;
}

export function macOn(subnet: number, host: string): string {
  return `02:00:00:00:0${subnet}:0${host.slice(1)}`;
}

export function addressOn(subnet: number, host: string): string {
  return `10.0.${subnet}.1${host.slice(1)}`;
}

export class Machine {
  readonly plan: HostPlan;
  readonly host: SimHost;
  readonly name: string;
  /** The faults that the host has now. */
  readonly faults = new Set<string>();
  /** The running agent's sockets that receive other hosts' announcements. */
  readonly listeners = new Set<(subnet: number, claim: Claim) => void>();
  /** The last agent that was started; see {@link agent}. */
  started: Agent | null = null;
  /** The file of the control-plane VIPs that the cluster has held lately. */
  readonly recentFile = {
    text: '',
    read: (): string => this.recentFile.text,
    write: (text: string): void => void Object.assign(this.recentFile, { text }),
  };
  readonly #world: World;
  readonly #boots = new WeakMap<KernelState, Boot>();
  /** On disk, for the next agent. */
  #soleVips: readonly string[] = [];

  constructor(world: World, plan: HostPlan, host: SimHost) {
    this.#world = world;
    this.plan = plan;
    this.host = host;
    this.name = plan.name;
    this.#boots.set(host.kernel.state, { at: -Infinity, responder: null, avoidance: null });
    if (!plan.hasSecondLink) return;
    const addresses = [{ address: addressOn(1, plan.name), prefixLength: 24 }];
    const link = { index: FIRST_INDEX + 1, name: 'eth1', mac: macOn(1, plan.name), addresses };
    host.kernel.otherLinks = [link];
  }

  get agent(): Agent | null {
    return this.started?.process.alive ? this.started : null;
  }

  /** Null while the host is off. */
  get boot(): Boot | null {
    if (!this.host.isPowered) return null;
    const { state } = this.host.kernel;
    const boot = this.#boots.get(state) ?? {
      at: this.#world.now,
      responder: null,
      avoidance: null,
    };
    this.#boots.set(state, boot);
    return boot;
  }

  /** Whether kube-proxy and the kubelet run. */
  get runsKubernetes(): boolean {
    return this.plan.isNode && this.#world.now >= (this.boot?.at ?? Infinity) + BOOT_MS;
  }

  get avoidance(): Rules | null {
    const { rules = null, until = 0 } = this.boot?.avoidance ?? {};
    return this.#world.now < until ? rules : null;
  }

  isAttached(subnet = 0): boolean {
    return this.host.isPowered && this.host.kernel.linkUp && isOn(subnet, this.plan);
  }

  /** Whether its responder answers for the Service VIP now, on whichever link. */
  holds(address: string): boolean {
    return this.boot?.responder?.answers(address, this.host.localNow()) === true;
  }

  /** Whether it answers an ARP request for the address on that link. */
  answers(subnet: number, address: string): boolean {
    if (!this.isAttached(subnet)) return false;
    if (address === addressOn(subnet, this.name)) return true;
    if (subnet === 0 && this.host.answers(address)) return true;
    return (
      this.holds(address) && this.boot?.responder?.subnets.get(address)?.includes(subnet) === true
    );
  }

  /** What `holdfast cleanup` does after an agent's exit. */
  cleanUp(): void {
    const { boot } = this;
    if (boot === null || this.host.isUp) return;
    boot.avoidance = null;
    if (this.#soleVips.length === 0) boot.responder = null;
  }

  responders(boot: Boot): ResponderHost {
    return {
      create(_log, isStaged) {
        const responder = new LinkResponder();
        responder.activate = () => {
          boot.responder = responder;
        };
        if (!isStaged) responder.activate();
        return responder;
      },
      sweep() {
        boot.responder = null;
      },
      soleRecord: {
        set: async (addresses) => {
          this.#soleVips = addresses;
        },
        left: () => (boot.responder === null ? [] : this.#soleVips),
      },
    };
  }
}
