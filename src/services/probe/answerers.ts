/**
 * On the leader: finds out which members are the hosts that answer ARP or NDP for another load
 * balancer's addresses, and asks each of them on which interface it has the address.
 */
import { type Clock, type Millis, within } from '../../base/clock.ts';
import { ONLY_ADDRESS } from '../../base/only-address.ts';
import type { Operations } from '../../cluster/operations.ts';
import { type AddressReply, MAX_PROBES_PER_REQUEST } from '../../cluster/service-probes.ts';
import type { Member } from '../../cluster/state/state.ts';
import type { NodeId } from '../../raft/types.ts';

const REPLY_TIMEOUT_MS: Millis = 500;
const REPEAT_MS: Millis = 10_000;
const FORGET_MS: Millis = 60_000;
/**
 * The form that a member's reply must have, as in `32 dev eth0` (a prefix length and an interface).
 * The check is strict because the reply becomes part of a command that the operator runs, and may
 * come from a speaker, which is trusted less than a voter.
 */
const configuredPattern = /^\d{1,3} dev [\w.@-]{1,15}$/;

export interface AnswerersDeps {
  readonly clock: Clock;
  readonly operationsOf: (id: NodeId) => Pick<Operations, 'probeServices'>;
}

export class Answerers {
  readonly #deps: AnswerersDeps;
  /** The members' last replies, by member ID and address. */
  readonly #known = new Map<string, { readonly configured: string; readonly at: Millis }>();

  constructor(deps: AnswerersDeps) {
    this.#deps = deps;
  }

  /** Adds the member's name and interface to each reply that has a member's MAC. */
  async identify(replies: Map<string, AddressReply>, members: readonly Member[]): Promise<void> {
    const now = this.#deps.clock.now();
    for (const [key, { at }] of this.#known) if (now - at > FORGET_MS) this.#known.delete(key);
    const answered = [...replies].flatMap(([address, it]) =>
      typeof it === 'object' ? { address, mac: it.mac } : [],
    );
    const byMember = Map.groupBy(answered, (it) =>
      members.find(({ macs }) => macs.includes(it.mac)),
    );
    await Promise.all(
      [...byMember].map(async ([member, own]) => {
        if (member === undefined) return;
        await this.#ask(
          member.id,
          own.map(({ address }) => address),
        );
        for (const { address, mac } of own) {
          const { configured } = this.#known.get(`${member.id} ${address}`) ?? {};
          replies.set(address, { mac, host: member.name, ...(configured && { configured }) });
        }
      }),
    );
  }

  async #ask(target: NodeId, addresses: readonly string[]): Promise<void> {
    const { clock, operationsOf } = this.#deps;
    const at = clock.now();
    const probes = addresses
      .filter((it) => at - (this.#known.get(`${target} ${it}`)?.at ?? -REPEAT_MS) >= REPEAT_MS)
      .slice(0, MAX_PROBES_PER_REQUEST)
      .map((address) => ({ kind: 'configured', address, port: 0, target }));
    if (probes.length === 0) return;
    const request = operationsOf(target).probeServices({ probes });
    const reply = await within(clock, REPLY_TIMEOUT_MS, request);
    for (const [index, { address }] of probes.entries()) {
      const key = `${target} ${address}`;
      const text = reply?.details[index] ?? this.#known.get(key)?.configured ?? '';
      const isValid = text === ONLY_ADDRESS || configuredPattern.test(text);
      this.#known.set(key, { configured: isValid ? text : '', at });
    }
  }
}
