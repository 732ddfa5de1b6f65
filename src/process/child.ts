/** The agent's end of the channel to a child process or thread. */

export interface Child<To = unknown, From = unknown> {
  readonly pid: number;
  send(message: To): void;
  onMessage(listener: (message: From) => void): void;
  /** Called once, when the child has exited, or at once if it already has. */
  onExit(listener: (reason: string) => void): void;
  kill(): void;
}

export interface ChildHost {
  spawn(): Child;
  /** If set, the supervisor waits indefinitely for the child's first message. */
  readonly isPatient?: boolean;
}

/**
 * Starts a child, and casts its channel to the given message types. The messages need no
 * validation, because the agent and the child are the same version of the program.
 */
export function spawn<To, From>(host: ChildHost): Child<To, From> {
  return host.spawn() as Child<To, From>;
}

/** Implements {@link Child.onExit}. The first call of `exited` gives the reason. */
export function exitEvent(): Pick<Child, 'onExit'> & { exited(reason: string): void } {
  const listeners: ((reason: string) => void)[] = [];
  let first: string | null = null;
  return {
    onExit: (listener) => void (first === null ? listeners.push(listener) : listener(first)),
    exited(reason) {
      if (first !== null) return;
      first = reason;
      for (const listener of listeners) listener(reason);
    },
  };
}
