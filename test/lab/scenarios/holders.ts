/** Records which hosts answer ARP or NDP for each VIP, by sending requests from the switch. */
import { interfaceIndex } from '../../../src/linux/libc.ts';
import { inNamespace } from '../../conformance/netns.ts';
import type { Lab, ObservationPost } from '../harness/lab.ts';
import { PacketTap } from '../harness/packet-tap.ts';
import { SECOND_BRIDGE, secondMacFor } from '../harness/second-network.ts';
import { claimOf, question } from '../harness/wire.ts';
import type { History } from './history.ts';
import { prefixOf } from './scenario.ts';

export class Holders implements Disposable {
  readonly #history: History;
  readonly #vips: ReadonlySet<string>;
  readonly #post: ObservationPost;
  readonly #tap: PacketTap;
  readonly #hostOfMac: ReadonlyMap<string, string>;
  readonly #secondBridge: number;
  #askedAt: number | null = null;

  constructor(lab: Lab, post: ObservationPost, history: History, vips: Iterable<string>) {
    this.#history = history;
    this.#vips = new Set(vips);
    this.#post = post;
    this.#tap = inNamespace(lab.switchNamespace, () => new PacketTap());
    this.#secondBridge = inNamespace(lab.switchNamespace, () => interfaceIndex(SECOND_BRIDGE));
    this.#hostOfMac = new Map(
      lab.hosts.flatMap((host) => [host.mac, secondMacFor(host)].map((mac) => [mac, host.name])),
    );
  }

  /** Records the replies to the previous requests, and sends the next. */
  tick(): void {
    const { answers, now } = this.#history;
    const replies = Map.groupBy(this.#replies(), ({ vip }) => vip);
    for (const vip of this.#vips) {
      const hosts = [...new Set(replies.get(vip)?.map(({ host }) => host))].sort();
      if (this.#askedAt !== null) answers.push({ at: this.#askedAt, vip, hosts });
      const isSecond = ([4, 6] as const).some((it) => vip.startsWith(prefixOf(it, true)));
      const bridge = isSecond ? this.#secondBridge : this.#post.bridgeIndex;
      this.#tap.send(bridge, question(this.#post.self, vip));
    }
    this.#askedAt = now;
  }

  *#replies(): Iterable<{ readonly vip: string; readonly host: string }> {
    const ownMac = Buffer.from(this.#post.self.mac.replaceAll(':', ''), 'hex');
    for (let frame = this.#tap.receive(); frame !== null; frame = this.#tap.receive()) {
      const isReply = ownMac.equals(frame.bytes.subarray(0, ownMac.length));
      const claim = isReply ? claimOf(frame.bytes, this.#vips) : null;
      if (claim?.kind !== 'answer') continue;
      yield { vip: claim.vip, host: this.#hostOfMac.get(claim.mac) ?? claim.mac };
    }
  }

  [Symbol.dispose](): void {
    this.#tap.close();
  }
}
