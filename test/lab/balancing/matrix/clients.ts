/**
 * The clients of one frontend during one case. Some stay connected and keep asking, and at each
 * tick a new one asks once. A wait that runs out of patience is no error here: what the clients
 * have seen by then shows the fault.
 */
import { monotonicMs, until } from '../../harness/clock.ts';
import { Conversation, REPEAT_MS, type Target } from './conversation.ts';
import type { NewConnection, OpenConnection, Seen } from './judge.ts';

/** How many connections stay open, at least. */
const OPEN_CONNECTIONS = 4;
/** How many new connections are judged after the event, at least. */
const LATE_CONNECTIONS = 10;

interface Attempt {
  readonly conversation: Conversation;
  readonly began: number;
}

export class Clients {
  readonly #target: Target;
  readonly #tickMs: number;
  readonly #open: Conversation[] = [];
  readonly #attempts: Attempt[] = [];
  #pending: readonly Attempt[] = [];
  #timer: NodeJS.Timeout | undefined;
  #isConnecting = true;

  constructor(target: Target, tickMs: number) {
    this.#target = target;
    this.#tickMs = tickMs;
  }

  /** Opens connections, one by one, until each of the servers has one. */
  async open(servers: readonly string[]): Promise<void> {
    const open = this.#open;
    await this.#wait(() => {
      const last = open.at(-1);
      if (last?.server === null && last.error === null) return false;
      const reached = open.map(({ server }) => server);
      const isEnough = open.length >= OPEN_CONNECTIONS;
      if (isEnough && servers.every((name) => reached.includes(name))) return true;
      open.push(new Conversation(this.#target));
      return false;
    });
  }

  start(): void {
    this.#timer = setInterval(() => this.#tick(), this.#tickMs);
  }

  /** Waits until new connections that begin from now on have reached each of the servers. */
  async reach(servers: readonly string[]): Promise<void> {
    const first = this.#attempts.length;
    await this.#wait(() => haveReached(this.#attempts.slice(first), servers));
  }

  /**
   * Goes on until new connections have reached each of the servers since `since`, and the fate of
   * every connection is known.
   *
   * @param origin the time from which the result counts
   */
  async finish(servers: readonly string[], since: number, origin: number): Promise<Seen> {
    const asked = this.#open.map((each) => each.asked);
    const isAlive = ({ answers }: Conversation, at: number): boolean =>
      [...answers.keys()].some((number) => number > (asked[at] ?? 0));
    await this.#wait(() => {
      const late = this.#attempts.filter(({ began }) => began >= since);
      if (late.length >= LATE_CONNECTIONS && haveReached(late, servers)) this.#isConnecting = false;
      if (this.#isConnecting || this.#pending.length > 0) return false;
      return this.#open.every(
        (each, at) => each.server === null || each.hasEnded || isAlive(each, at),
      );
    });
    this.stop();
    // If the wait ran out, the latest attempts have had no time to be answered.
    const cutOff = this.#isConnecting ? monotonicMs() - REPEAT_MS : Number.POSITIVE_INFINITY;
    return {
      fresh: this.#attempts.flatMap((each) => (each.began < cutOff ? outcomeOf(each, origin) : [])),
      open: this.#open.flatMap((each, at) =>
        each.server === null ? [] : fateOf(each, isAlive(each, at)),
      ),
    };
  }

  stop(): void {
    clearInterval(this.#timer);
    for (const each of this.#open) each.close();
    for (const { conversation } of this.#pending) conversation.close();
  }

  #tick(): void {
    const now = monotonicMs();
    for (const each of this.#open) each.ask();
    const pending = this.#pending.filter(({ conversation, began }) => {
      const isOver = conversation.server !== null || conversation.error !== null;
      if (isOver) conversation.close();
      else if (now >= began + conversation.asked * REPEAT_MS) conversation.ask();
      return !isOver;
    });
    if (this.#isConnecting) {
      const attempt = { conversation: new Conversation(this.#target), began: now };
      this.#attempts.push(attempt);
      pending.push(attempt);
    }
    this.#pending = pending;
  }

  async #wait(isDone: () => boolean): Promise<void> {
    await until(isDone, { what: 'the clients', everyMs: this.#tickMs }).catch(() => undefined);
  }
}

function haveReached(attempts: readonly Attempt[], servers: readonly string[]): boolean {
  return servers.every((name) => attempts.some(({ conversation }) => conversation.server === name));
}

function outcomeOf({ conversation, began }: Attempt, origin: number): NewConnection {
  const { server, error, answers } = conversation;
  const atMs = began - origin;
  if (server === null) return { atMs, server, failure: error ?? 'unanswered' };
  return { atMs, server, failure: answers.has(1) ? null : 'lost' };
}

function fateOf({ answers, hasEnded }: Conversation, isAlive: boolean): OpenConnection {
  const servers = [...new Set(answers.values())];
  const lost = Math.max(...answers.keys()) - answers.size;
  if (hasEnded) return { servers, lost, fate: 'reset' };
  return { servers, lost, fate: isAlive ? 'continues' : 'hangs' };
}
