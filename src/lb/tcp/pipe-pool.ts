/**
 * A pool of pipes for splice. A bulk connection borrows one only while it holds data, so idle
 * connections need none, and one pipe serves many busy connections in turn.
 */
import type { Pipe } from './sockets.ts';

/**
 * The most pipes in use at once. A connection whose receiver is slow keeps its pipe for long. While
 * all pipes are in use, other connections copy their data instead of splicing it.
 */
const MAX_PIPES = 32;
/** Idle pipes kept for reuse. */
const MAX_SPARE = 4;

export class PipePool {
  readonly #create: () => Pipe | null;
  readonly #spare: Pipe[] = [];
  #lent = 0;

  constructor(create: () => Pipe | null) {
    this.#create = create;
  }

  /** An empty pipe; null if all are in use. */
  take(): Pipe | null {
    if (this.#lent >= MAX_PIPES) return null;
    const pipe = this.#spare.pop() ?? this.#create();
    if (pipe !== null) this.#lent++;
    return pipe;
  }

  giveBack(pipe: Pipe): void {
    this.#lent--;
    if (pipe.held === 0 && this.#spare.length < MAX_SPARE) this.#spare.push(pipe);
    else pipe.close();
  }
}
