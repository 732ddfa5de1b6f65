/** A command's standard streams, as an interface that tests can replace. */
import { fstatSync, writeSync } from 'node:fs';
import { errorCode, OperatingError } from '../base/errors.ts';

export interface Terminal {
  /** Results: what a script reads. */
  out(text: string): void;
  /** Everything else: progress, warnings, errors. */
  err(text: string): void;
  /** Whether standard output is a TTY. */
  readonly isScreen: boolean;
  /** Reads one line. Absent unless all three streams are TTYs. */
  ask?(question: string): Promise<string>;
  /**
   * Resolves with true once all output is flushed, or with false if the reader has closed the pipe.
   * Absent if writes are synchronous.
   *
   * @throws OperatingError `output-lost`
   */
  drain?(): Promise<boolean>;
  /**
   * All of standard input, for `-f -` and `--token-file -`: raw or decoded.
   *
   * @throws OperatingError `file-unreadable` if it exceeds `maxBytes`
   */
  readInput(maxBytes: number): Promise<Uint8Array | string>;
}

type Output = typeof process.stdout | typeof process.stderr;

export function systemTerminal(): Terminal {
  const out = outlet(process.stdout);
  const err = outlet(process.stderr);
  return {
    out: out.write,
    err: err.write,
    isScreen: process.stdout.isTTY === true,
    ...(process.stdout.isTTY && process.stderr.isTTY && process.stdin.isTTY && { ask }),
    async drain() {
      // There is nowhere to report a failure of standard error.
      await err.drain();
      const failure = await out.drain();
      if (failure === null) return true;
      // A reader that closes early (`| head`) is not an error.
      if (failure === 'EPIPE') return false;
      throw new OperatingError({
        code: 'output-lost',
        message: `the result could not be written (${failure})`,
        hint: 'check for free space at the destination; the command itself was carried out',
      });
    },
    readInput: (maxBytes) =>
      readBounded(process.stdin as AsyncIterable<Buffer>, 'standard input', maxBytes),
  };
}

async function ask(question: string): Promise<string> {
  const { createInterface } = await import('node:readline');
  process.stderr.write(question);
  for await (const line of createInterface({ input: process.stdin })) return line;
  return '';
}

/**
 * Gets the operator's consent to a step that can do harm. `--yes` gives it in advance, and on a
 * terminal the operator is asked. In a script or over `ssh HOST COMMAND`, the question cannot be
 * asked, so the answer is no.
 *
 * @param harm what the step would do, or why it is in doubt
 * @throws OperatingError `needs-confirmation`
 */
export async function confirm(
  terminal: Terminal,
  harm: string,
  { yes }: { readonly yes?: boolean },
): Promise<void> {
  if (!yes && terminal.ask === undefined) throw unconfirmed(harm);
  terminal.err(`warning: ${harm}\n`);
  if (yes || /^y(es)?$/i.test((await terminal.ask?.('Continue? [y/N] '))?.trim() ?? '')) return;
  throw new OperatingError({
    code: 'needs-confirmation',
    message: 'canceled; nothing was changed',
  });
}

/** The error for a change that was not made, because it would do `harm` and lacks `--yes`. */
export function unconfirmed(
  harm: string,
  hint = 'repeat it with --yes to confirm',
): OperatingError {
  const message = `${harm}; nothing was changed`;
  return new OperatingError({ code: 'needs-confirmation', message, hint });
}

interface Outlet {
  readonly write: (text: string) => void;
  /** Resolves with the code of the first failure, or null. */
  readonly drain: () => Promise<string | null>;
}

/**
 * Wraps an output stream so that no failed write goes unnoticed. Node.js would hide two kinds: a
 * write to a full pipe completes only later, and a partial write to a file on a full disk counts as
 * a success.
 */
function outlet(stream: Output): Outlet {
  let failure: string | null = null;
  const failed = (error: unknown): void => {
    failure ??= errorCode(error) ?? 'unknown error';
  };
  stream.on('error', failed);
  if (isFile(stream.fd)) {
    return {
      write: (text) => {
        try {
          if (failure === null) writeWhole(stream.fd, Buffer.from(text));
        } catch (error) {
          failed(error);
        }
      },
      drain: async () => failure,
    };
  }
  return {
    write: (text) => void (failure === null && stream.write(text)),
    drain: () =>
      new Promise((resolve) => {
        // The callback of an empty write runs after all earlier writes are flushed.
        if (failure === null) stream.write('', () => setImmediate(() => resolve(failure)));
        else resolve(failure);
      }),
  };
}

function isFile(descriptor: number): boolean {
  try {
    return fstatSync(descriptor).isFile();
  } catch {
    return false;
  }
}

function writeWhole(descriptor: number, bytes: Buffer): void {
  for (let at = 0; at < bytes.length; ) at += writeSync(descriptor, bytes, at);
}

/** @throws OperatingError `file-unreadable` if the input exceeds the limit */
export async function readBounded(
  stream: AsyncIterable<Uint8Array>,
  name: string,
  maxBytes: number,
): Promise<Buffer> {
  const chunks: Uint8Array[] = [];
  let bytes = 0;
  for await (const chunk of stream) {
    chunks.push(chunk);
    bytes += chunk.length;
    if (bytes > maxBytes) {
      throw new OperatingError({
        code: 'file-unreadable',
        message: `${name} cannot be read: it is larger than ${maxBytes / 1024 / 1024} MiB`,
        hint: 'check that it is the right file; nothing was changed',
      });
    }
  }
  return Buffer.concat(chunks);
}
