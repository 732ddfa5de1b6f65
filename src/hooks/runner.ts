/**
 * The agent's connection to the hook runner, the child process that starts the operator's hook
 * commands. If the runner dies, it is started again when the next hook is to run.
 */

import { describeError } from '../base/errors.ts';
import { type HookCommand, killGroup } from '../linux/process/hook.ts';
import { type Child, spawn } from '../process/child.ts';
import { entryPath } from '../process/entries.ts';
import { processHost } from '../process/process-host.ts';

export interface ToRunner {
  readonly id: number;
  /** Null kills the hook. */
  readonly hook: HookCommand | null;
}

export type FromRunner =
  | { readonly id: number; readonly pid: number }
  | { readonly id: number; readonly error: string | null };

type Done = (error: string | null) => void;

export class HookRunner {
  readonly #running = new Map<number, { readonly done: Done; pid?: number }>();
  /**
   * The runner process. It is started before any hook is due, so that a failover does not have to
   * wait for it to start.
   */
  #child: Child<ToRunner, FromRunner> | null = this.#spawn();
  #nextId = 0;

  /**
   * Starts a hook, and returns a function that kills it. `done` is called exactly once, and never
   * before `run` has returned.
   */
  run(hook: HookCommand, done: Done): () => void {
    const id = this.#nextId++;
    this.#running.set(id, { done });
    try {
      this.#child ??= this.#spawn();
      this.#child.send({ id, hook });
    } catch (error) {
      queueMicrotask(() => this.#failAll(`could not be started: ${describeError(error)}`));
    }
    return () => this.#child?.send({ id, hook: null });
  }

  stop(): void {
    this.#child?.kill();
    this.#failAll('was stopped with the agent');
  }

  #spawn(): Child<ToRunner, FromRunner> {
    const child = spawn<ToRunner, FromRunner>(processHost(entryPath('hooks')));
    child.onMessage((message) => this.#receive(message));
    child.onExit((reason) => {
      this.#child = null;
      this.#failAll(reason);
    });
    return child;
  }

  #receive(message: FromRunner): void {
    const run = this.#running.get(message.id);
    if (run === undefined) return;
    if ('pid' in message) run.pid = message.pid;
    else {
      this.#running.delete(message.id);
      run.done(message.error);
    }
  }

  #failAll(reason: string): void {
    for (const [id, { pid }] of [...this.#running]) {
      if (pid !== undefined) killGroup(pid);
      this.#receive({ id, error: `the hook runner ${reason}` });
    }
  }
}
