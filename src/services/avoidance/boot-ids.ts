/**
 * The members' boot IDs, which tell a restart of the kubelet and the agent from a reboot. The
 * leader collects them from the replies to the endpoint map, and sends them with it. Pure.
 */
import type { MemberBoot } from '../../cluster/avoidance.ts';
import { MAX_MEMBERS, MAX_SPEAKERS } from '../../cluster/state/state.ts';

const MAX_ID_CHARS = 64;
const MAX_BOOTS = MAX_MEMBERS + MAX_SPEAKERS;

export class BootIds {
  /** By member. Empty while the leader awaits its reply. */
  #current = new Map<string, string>();
  /** Also of the members that are silent now. The latest report comes last. */
  readonly #last = new Map<string, string>();
  /** Of the leader that has collected the current ones. */
  #term = 0;

  list(): MemberBoot[] {
    return [...this.#current].map(([id, bootId]) => ({ id, bootId }));
  }

  /** Undefined unless the member has reported to this term's leader since it was last silent. */
  current(id: string, term: number): string | undefined {
    return (term === this.#term && this.#current.get(id)) || undefined;
  }

  last(id: string): string | undefined {
    return this.#last.get(id);
  }

  /**
   * On the leader. Returns whether they have changed, so that the members must be asked and told.
   *
   * @param ids the members that are heard, and are not stopping
   */
  setPresent(ids: readonly string[], term: number): boolean {
    const isSame =
      term === this.#term &&
      ids.length === this.#current.size &&
      ids.every((id) => this.#current.has(id));
    if (isSame) return false;
    this.#current = new Map(ids.map((id) => [id, this.current(id, term) ?? '']));
    this.#term = term;
    return true;
  }

  /** Returns whether this is news. */
  report(id: string, reported: string): boolean {
    const bootId = reported.slice(0, MAX_ID_CHARS);
    if (bootId === '' || !this.#current.has(id) || this.#current.get(id) === bootId) return false;
    this.#current.set(id, bootId);
    this.#last.delete(id);
    this.#last.set(id, bootId);
    const [oldest = ''] = this.#last.keys();
    if (this.#last.size > MAX_BOOTS) this.#last.delete(oldest);
    return true;
  }

  /** From the leader of `term`. */
  receive(boots: readonly MemberBoot[], term: number): void {
    this.#current = new Map(boots.slice(0, MAX_BOOTS).map(({ id }) => [id, '']));
    this.#term = term;
    for (const { id, bootId } of boots) this.report(id, bootId);
  }
}
