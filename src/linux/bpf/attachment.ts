/**
 * Keeps one of our eBPF classifiers ahead of all foreign programs on an interface. A foreign
 * program that returns TC_ACT_OK, as a CNI's does, hides the frame from every later one.
 *
 * The program is attached twice: to the TCX hook (Linux 6.6), which runs first, and as a filter of
 * the clsact qdisc. Both outlive the agent, so a later agent must recognize them. Without
 * CAP_SYS_ADMIN, the kernel shows only the id of a TCX program. That program is ours if a clsact
 * filter with one of our names has the same id, or if program-ids.ts has recorded the id.
 *
 * Each program is inserted at the front, so our relay program may precede our fence until the fence
 * is next armed. That does not weaken the fence. The relay checks the lease itself, and hides only
 * two kinds of packet from the fence: clients' packets that it has redirected (redirect.h), and
 * those that its nftables rules are about to reject.
 *
 * Changing a TCX chain is slow. So a running agent defers such a change (tcx-pacing.ts) wherever
 * the clsact filter does the job until then.
 */
import { defined } from '../../base/assert.ts';
import type { Timer } from '../../base/clock.ts';
import { interfaceName } from '../libc.ts';
import { listLinks, NETLINK_ROUTE } from '../netlink/rtnetlink.ts';
import { NetlinkSocket } from '../netlink/socket.ts';
import {
  DIRECTIONS,
  type Filter,
  type Hook,
  type InstalledFilter,
  interfacesWithClsact,
  listFilters,
  OUR_FILTERS,
  predecessorsOf,
  putFilter,
  removeFilters,
} from '../netlink/traffic-control.ts';
import type { Direction } from './fence-program.ts';
import { noteProgram, recordedName } from './program-ids.ts';
import { attachTcxFirst, detachTcxById, programId, programName, queryTcx, Tcx } from './syscall.ts';
import { deferTcxChange, isTcxPaced } from './tcx-pacing.ts';

const LOOPBACK_INDEX = 1;

interface Program {
  readonly fd: number;
  readonly id: number;
}

export interface AttachmentOptions {
  readonly filter: Filter;
  readonly direction: Direction;
  /** Loads a new copy of the program. Called at once, and at most once more. */
  readonly load: () => number;
  /** If given, a failure to add the filter is reported here, and TCX is used alone. */
  readonly onFilterError?: (error: unknown) => void;
}

export class Attachment {
  readonly hasTcx: boolean;
  readonly #options: AttachmentOptions;
  readonly #socket: NetlinkSocket;
  /**
   * The loaded copies of the program. TCX cannot move a program within its chain. So to get back to
   * the front without a gap, a second copy is attached there before the first is detached.
   */
  readonly #copies: Program[] = [];
  /** The TCX changes that have been deferred, by interface index. */
  readonly #deferred = new Map<number, { readonly isAttach: boolean; readonly timer: Timer }>();
  /**
   * The interfaces on which a deferred change has failed. The next change there is made at once, so
   * that its caller gets the error.
   */
  readonly #failed = new Set<number>();

  constructor(options: AttachmentOptions) {
    this.#options = options;
    this.#loadCopy();
    this.hasTcx = queryTcx(LOOPBACK_INDEX, Tcx.ingress) !== null;
    this.#socket = new NetlinkSocket(NETLINK_ROUTE);
  }

  /**
   * Attaches the program or restores its position, and only then detaches older copies, including
   * a previous agent's. Changes nothing if the program is already in place.
   */
  attach(index: number): void {
    if (this.#mayDefer(index) && this.#attachFilterOnly(index)) this.#defer(index, true);
    else this.#attachNow(index);
  }

  detach(index: number): void {
    const isAttached = this.#chain(index).some((id) => this.#isCopy(id));
    if (this.#mayDefer(index) && isAttached) this.#defer(index, false);
    else this.#detachNow(index);
  }

  #mayDefer(index: number): boolean {
    return this.hasTcx && isTcxPaced() && !this.#failed.has(index);
  }

  #defer(index: number, isAttach: boolean): void {
    if (this.#deferred.get(index)?.isAttach === isAttach) return;
    this.#cancelDeferred(index);
    const timer = deferTcxChange(() => {
      try {
        if (isAttach) this.#attachNow(index);
        else this.#detachNow(index);
      } catch {
        this.#failed.add(index);
      }
    });
    this.#deferred.set(index, { isAttach, timer });
  }

  #cancelDeferred(index: number): void {
    this.#deferred.get(index)?.timer.cancel();
    this.#deferred.delete(index);
  }

  /**
   * Attaches only the clsact filter. Returns true if TCX needs a change too, and that change can be
   * deferred because the filter does the job meanwhile. Returns false if there is nothing to defer:
   * TCX is already right, or must be changed at once.
   */
  #attachFilterOnly(index: number): boolean {
    const { filter, direction } = this.#options;
    const chain = this.#chain(index);
    // Usually the program is already first in TCX, and then the filters need not be listed.
    if (this.#isCopy(chain[0] ?? null)) return false;
    const filters = listFilters(this.#socket, { index, direction });
    const isFormer = (id: number): boolean => !this.#isCopy(id) && belongsTo([filter], id, filters);
    if (this.#copyInPlace(chain, filters) !== undefined || chain.some(isFormer)) return false;
    // The filter must use the copy of the program that is in the TCX chain, because a later agent
    // recognizes that TCX program by the filter with the same id.
    const program = this.#copies.find(({ id }) => chain.includes(id)) ?? this.#copies[0];
    try {
      putFilter(this.#socket, { index, direction }, defined(program, 'a program').fd, filter);
    } catch {
      return false;
    }
    return this.isFirstInClsact(index);
  }

  #copyInPlace(chain: readonly number[], filters: readonly InstalledFilter[]): Program | undefined {
    const ahead = leading(chain, (id) =>
      belongsTo(predecessorsOf(this.#options.filter), id, filters),
    );
    return this.#copies.find(({ id }) => id === chain[ahead.length]);
  }

  #attachNow(index: number): void {
    const { filter, direction, onFilterError } = this.#options;
    this.#cancelDeferred(index);
    this.#failed.delete(index);
    const hook = { index, direction };
    const chain = this.#chain(index);
    const filters = listFilters(this.#socket, hook);
    const inPlace = this.#copyInPlace(chain, filters);
    const program =
      inPlace ?? this.#copies.find(({ id }) => !chain.includes(id)) ?? this.#loadCopy();
    try {
      putFilter(this.#socket, hook, program.fd, filter);
    } catch (error) {
      if (onFilterError === undefined) throw error;
      onFilterError(error);
      // A previous agent's filter must not stay active.
      removeFilters(this.#socket, index, filter, [direction]);
    }
    if (this.hasTcx && inPlace === undefined) {
      attachTcxFirst(index, program.fd, Tcx[direction]);
    }
    for (const id of chain) {
      const isStale = id !== program.id && (this.#isCopy(id) || belongsTo([filter], id, filters));
      if (isStale) detachTcxById(index, id, Tcx[direction]);
    }
  }

  #detachNow(index: number): void {
    const { filter, direction } = this.#options;
    this.#cancelDeferred(index);
    this.#failed.delete(index);
    for (const { id } of this.#copies) detachTcxById(index, id, Tcx[direction]);
    removeProgram(this.#socket, index, filter, [direction]);
  }

  /** Whether the program is attached and no foreign program runs before it. */
  runsFirst(index: number): boolean {
    return this.hasTcx ? this.isFirstInTcx(index) : this.isFirstInClsact(index);
  }

  /**
   * Whether the program runs first in TCX. While attaching it there is deferred, the clsact filter
   * counts in its place.
   */
  isFirstInTcx(index: number): boolean {
    const chain = this.#chain(index);
    if (chain.some((id) => this.#isCopy(id))) return !this.#isPreceded(index, chain);
    return this.#deferred.get(index)?.isAttach === true && this.isFirstInClsact(index);
  }

  /**
   * Whether no foreign clsact filter precedes ours. Also false if a foreign TCX program can end
   * processing before our program has run.
   */
  isFirstInClsact(index: number): boolean {
    const filters = listFilters(this.#socket, { index, direction: this.#options.direction });
    return (
      leading(filters, ({ owner }) => owner !== null).some(({ id }) => this.#isCopy(id)) &&
      !this.#isPreceded(index, this.#chain(index))
    );
  }

  /**
   * Whether a foreign clsact filter keeps ours from running first: it has the first priority, and
   * is of a kind that cannot share a priority with ours.
   */
  isOutranked(index: number): boolean {
    const filters = listFilters(this.#socket, { index, direction: this.#options.direction });
    const own = filters.find(({ id }) => this.#isCopy(id));
    return (
      own !== undefined && filters.some((it) => it.owner === null && it.priority < own.priority)
    );
  }

  #isPreceded(index: number, chain: readonly number[]): boolean {
    const hook = { index, direction: this.#options.direction };
    const ahead = leading(chain, (id) => !this.#isCopy(id));
    return ahead.some((id) => !isOurProgram(this.#socket, hook, id));
  }

  #chain(index: number): readonly number[] {
    return this.hasTcx ? tcxChain({ index, direction: this.#options.direction }) : [];
  }

  #isCopy(id: number | null): boolean {
    return this.#copies.some((copy) => copy.id === id);
  }

  #loadCopy(): Program {
    const fd = this.#options.load();
    const program = { fd, id: programId(fd) };
    this.#copies.push(program);
    noteProgram(program.id, this.#options.filter.programName);
    return program;
  }
}

export const OUTRANKED_REMEDY =
  'give the filter with priority 1 in `tc filter show` priority 3 or more';

/** Whether a TCX program belongs to this agent or a previous one. */
export function isOurProgram(socket: NetlinkSocket, hook: Hook, id: number): boolean {
  // This is called at each renewal of the lease, so a program whose id is recorded must be
  // recognized without a netlink dump.
  return recordedName(id) !== undefined || belongsTo(OUR_FILTERS, id, listFilters(socket, hook));
}

/** The indexes of the interfaces on which any agent has attached this program. */
export function linksWithProgram(socket: NetlinkSocket, filter: Filter): number[] {
  const withClsact = new Set(interfacesWithClsact(socket));
  const isAttached = (hook: Hook): boolean =>
    (withClsact.has(hook.index) &&
      listFilters(socket, hook).some(({ owner }) => owner === filter)) ||
    tcxChain(hook).some((id) => nameOf(id) === filter.programName);
  return listLinks(socket)
    .map(({ index }) => index)
    .filter((index) => DIRECTIONS.some((direction) => isAttached({ index, direction })));
}

/**
 * Detaches this program, whichever agent attached it, from all interfaces but those that `keeps`
 * selects. Returns the names of the interfaces.
 */
export function removeFromLinks(
  socket: NetlinkSocket,
  filter: Filter,
  keeps = (_index: number): boolean => false,
): readonly (string | null)[] {
  const indexes = linksWithProgram(socket, filter).filter((index) => !keeps(index));
  for (const index of indexes) removeProgram(socket, index, filter);
  return indexes.map((index) => interfaceName(index));
}

/** Detaches this program from an interface, whichever agent attached it. Idempotent. */
export function removeProgram(
  socket: NetlinkSocket,
  index: number,
  filter: Filter,
  directions = DIRECTIONS,
): void {
  for (const direction of directions) {
    const filters = listFilters(socket, { index, direction });
    for (const id of tcxChain({ index, direction })) {
      if (belongsTo([filter], id, filters)) detachTcxById(index, id, Tcx[direction]);
    }
  }
  removeFilters(socket, index, filter, directions);
}

function belongsTo(
  owners: readonly Filter[],
  id: number,
  filters: readonly InstalledFilter[],
): boolean {
  const known = filters.find((filter) => filter.id === id)?.owner ?? null;
  if (known !== null) return owners.includes(known);
  return owners.some((owner) => owner.programName === nameOf(id));
}

function nameOf(id: number): string | null {
  return recordedName(id) ?? programName(id);
}

function tcxChain({ index, direction }: Hook): readonly number[] {
  return queryTcx(index, Tcx[direction])?.ids ?? [];
}

/** The longest prefix whose items all match. */
function leading<T>(items: readonly T[], matches: (item: T) => boolean): readonly T[] {
  const end = items.findIndex((item) => !matches(item));
  return end < 0 ? items : items.slice(0, end);
}
