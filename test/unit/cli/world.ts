/** An in-memory terminal and agent, for testing commands. */
import type { Clock } from '../../../src/base/clock.ts';
import { OperatingError } from '../../../src/base/errors.ts';
import { run } from '../../../src/cli/run.ts';
import type { AgentConnection, Context } from '../../../src/cli-common/context.ts';
import type { Operations } from '../../../src/cluster/operations.ts';
import { readEnvironment } from '../../../src/config/env.ts';
import { wallNowMs } from './documents.ts';

export interface Outcome {
  readonly code: number;
  readonly out: string;
  readonly err: string;
  /** The calls to the agent, with their arguments. */
  readonly asked: readonly (readonly [name: string, ...args: unknown[]])[];
  readonly closed: number;
}

export interface WorldOptions {
  /** A command that would wait less than this for the agent's status fails. */
  readonly agentDelayMs?: number;
  /** The agent's handlers. Other operations must not be called. */
  readonly agent?: Partial<Operations>;
  /** Replaces the clock that does not advance. */
  readonly now?: Clock['now'];
  readonly input?: string | Uint8Array;
  /** The reader closes the output after the first result. */
  readonly readerGoes?: boolean;
  readonly variables?: Readonly<Record<string, string>>;
}

/** Time does not advance, and timers fire immediately. */
const clock: Clock = {
  now: () => 0,
  wallNow: () => wallNowMs,
  after(_delayMs, callback) {
    queueMicrotask(callback);
    return { cancel: () => undefined };
  },
};

/** Runs one command line against a fake agent. */
export async function command(args: readonly string[], options: WorldOptions = {}) {
  const asked: [name: string, ...args: unknown[]][] = [];
  let out = '';
  let err = '';
  let closed = 0;
  const context: Context = {
    clock: { ...clock, now: options.now ?? clock.now },
    hostAddresses: async () => ['10.0.0.1/24'],
    environment: readEnvironment(options.variables ?? {}, 1),
    terminal: {
      out: (text) => {
        out += text;
      },
      err: (text) => {
        err += text;
      },
      isScreen: false,
      drain: async () => options.readerGoes !== true,
      readInput: async () => options.input ?? '',
    },
    async connect(_paths, _clock, patienceMs = Number.POSITIVE_INFINITY) {
      if (patienceMs < (options.agentDelayMs ?? 0))
        throw new OperatingError({ code: 'timeout', message: 'no answer in time' });
      if (options.agent === undefined) {
        throw new OperatingError({ code: 'agent-down', message: 'nobody', hint: 'start one' });
      }
      return connection(options.agent, asked, () => closed++);
    },
  };
  const code = await run(args, context);
  const outcome: Outcome = { code, out, err, asked, closed };
  return outcome;
}

function connection(
  agent: Partial<Operations>,
  asked: [name: string, ...args: unknown[]][],
  onClose: () => void,
): AgentConnection {
  const answer = (name: string) => {
    if (name === 'close') return onClose;
    // Resolving a promise with this object checks whether it is thenable.
    if (name === 'then') return undefined;
    return async (...args: unknown[]) => {
      asked.push([name, ...args]);
      const operation = agent[name as keyof Operations] as
        | ((...given: unknown[]) => Promise<unknown>)
        | undefined;
      if (operation === undefined) throw new Error(`${name} was not to be asked`);
      return operation(...args);
    };
  };
  return new Proxy({} as AgentConnection, { get: (_target, name) => answer(String(name)) });
}
