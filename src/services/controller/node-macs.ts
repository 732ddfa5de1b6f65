/**
 * Learns the Nodes' MAC addresses by ARP or NDP. When something answers for a Service's address,
 * they show whether that is a node of this cluster or some other device.
 */
import type { Clock, Millis } from '../../base/clock.ts';
import type { AddressReply } from '../../cluster/service-probes.ts';

/** More probes at once would use up the agent's limit on ARP and NDP packets per second. */
const PROBES_PER_STEP = 2;
const REPEAT_MS: Millis = 5 * 60_000;
const RETRY_MS: Millis = 60_000;

export interface NodeMacsDeps {
  readonly clock: Clock;
  /** Probes each address once, and resolves with their outcomes in order. Never rejects. */
  readonly findAnswers: (addresses: readonly string[]) => Promise<readonly AddressReply[]>;
}

export interface NodeHost {
  readonly name: string;
  readonly addresses: readonly string[];
  readonly runsMember: boolean;
}

export class NodeMacs {
  readonly #deps: NodeMacsDeps;
  /**
   * The nodes' addresses in the order of probing. Members come last, because the agent already
   * knows most of their MACs.
   */
  #hosts = new Map<string, { node: NodeHost; mac: string; dueAt: Millis }>();

  constructor(deps: NodeMacsDeps) {
    this.#deps = deps;
  }

  follow(nodes: readonly NodeHost[]): void {
    const before = this.#hosts;
    this.#hosts = new Map();
    for (const node of nodes.toSorted((a, b) => Number(a.runsMember) - Number(b.runsMember))) {
      for (const address of node.addresses)
        this.#hosts.set(address, { mac: '', dueAt: 0, ...before.get(address), node });
    }
  }

  /**
   * Whether some Node runs no Holdfast member. If so, an answer from an unknown MAC may still come
   * from that Node. Its MACs are known only from probes, which find just the interfaces that have
   * the Node's listed addresses.
   */
  hasNonMembers(): boolean {
    return [...this.#hosts.values()].some(({ node }) => !node.runsMember);
  }

  nameOf(mac: string): string | undefined {
    return [...this.#hosts.values()].find((it) => it.mac !== '' && it.mac === mac)?.node.name;
  }

  /** Probes the next few addresses. */
  async step(): Promise<void> {
    const { clock, findAnswers } = this.#deps;
    const due = [...this.#hosts]
      .flatMap(([address, { dueAt }]) => (dueAt <= clock.now() ? address : []))
      .slice(0, PROBES_PER_STEP);
    if (due.length === 0) return;
    const replies = await findAnswers(due);
    for (const [at, address] of due.entries()) {
      const [host, reply] = [this.#hosts.get(address), replies[at]];
      if (host === undefined) continue;
      if (typeof reply === 'object') host.mac = reply.mac;
      host.dueAt = clock.now() + (reply === 'silent' ? RETRY_MS : REPEAT_MS);
    }
  }
}
