/**
 * The boot IDs of the members' kernels. They show whether a host has rebooted, or has only
 * restarted its kubelet and its agent. Each member reports its ID when it replies to the leader's
 * message with the endpoint map, and the leader includes all IDs in that message. Pure.
 */
import type { MemberBoot } from '../../cluster/avoidance.ts';
import { MAX_MEMBERS, MAX_SPEAKERS } from '../../cluster/state/state.ts';

const MAX_ID_CHARS = 64;
const MAX_BOOTS = MAX_MEMBERS + MAX_SPEAKERS;

export class BootIds {
  /** The boot ID of each member that the leader hears; empty while the leader awaits its reply. */
  #current = new Map<string, string>();
  /**
   * The last known boot ID of each member, even of one that is silent now. The oldest entry is
   * first.
   */
  readonly #last = new Map<string, string>();
  /** The term of the leader that has collected `#current`. */
  #term = 0;

  list(): MemberBoot[] {
    return [...this.#current].map(([id, bootId]) => ({ id, bootId }));
  }

  /**
   * Returns the member's boot ID if the member has reported it to the leader of `term`, and has not
   * been silent since. Otherwise the host may have rebooted unnoticed, and the result is undefined.
   */
  current(id: string, term: number): string | undefined {
    return (term === this.#term && this.#current.get(id)) || undefined;
  }

  last(id: string): string | undefined {
    return this.#last.get(id);
  }

  /**
   * On the leader: sets which members are present, and forgets the current IDs of all others.
   * Returns whether the set or the term has changed. The leader must then send the endpoint map
   * again, to collect and distribute the IDs.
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

  /** Records a member's boot ID. Returns whether that has changed the current IDs. */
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

  /** Takes the IDs that the leader of `term` has sent. */
  receive(boots: readonly MemberBoot[], term: number): void {
    this.#current = new Map(boots.slice(0, MAX_BOOTS).map(({ id }) => [id, '']));
    this.#term = term;
    for (const { id, bootId } of boots) this.report(id, bootId);
  }
}
