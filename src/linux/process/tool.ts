/**
 * Runs host programs with limits on time and output size. Errors distinguish a missing program, a
 * failure and a timeout.
 */
import { type ChildProcess, spawn } from 'node:child_process';
import { errorCode, OperatingError } from '../../base/errors.ts';

/** The program is not installed, it failed, a signal ended it, or it timed out. */
export type ToolFailure = 'missing' | 'refused' | 'crashed' | 'slow';

export interface ToolOptions {
  readonly input?: string;
  /** The output limit. The default fits a ruleset of any size. */
  readonly maxBytes?: number;
  /** Which end of oversized output to keep (default: first). */
  readonly keep?: 'first' | 'last';
  readonly timeoutMs?: number;
}

/**
 * The default time limit. It is long because nft(8) can take seconds on a busy host or with a very
 * large ruleset.
 */
const TIMEOUT_MS = 15_000;
const MAX_BYTES = 64 * 1024 * 1024;
const MAX_COMPLAINT = 64 * 1024;
const CUT = '[output truncated]';

/** @throws OperatingError with a {@link ToolFailure} as its code */
export async function runTool(
  program: string,
  args: readonly string[],
  { input = '', maxBytes = MAX_BYTES, keep = 'first', timeoutMs = TIMEOUT_MS }: ToolOptions = {},
): Promise<string> {
  const env = { ...process.env, LC_ALL: 'C' };
  const child = spawn(program, [...args], { env, timeout: timeoutMs, killSignal: 'SIGKILL' });
  const ended = new Promise<{ readonly code: number | null; readonly error?: Error }>((resolve) => {
    child.on('error', (error) => resolve({ code: null, error }));
    child.on('close', (code) => resolve({ code }));
  });
  // Ignore write errors, which occur if the program exits before it has read all its input. Its
  // exit status then reports the failure.
  child.stdin.on('error', () => undefined);
  child.stdin.end(input);
  const complaint = bounded(child.stderr, MAX_COMPLAINT, 'last');
  const kept = await bounded(child.stdout, maxBytes, keep);
  const { code, error } = await ended;
  const isCutShort = kept.isCut && keep === 'first';
  if (code === 0 || isCutShort) return kept.text;
  throw whyNot(program, error, child, (await complaint).text, timeoutMs);
}

/** Reads up to the limit, and closes the stream early if only its start is kept. */
async function bounded(
  stream: AsyncIterable<Buffer>,
  maxBytes: number,
  keep: 'first' | 'last',
): Promise<{ readonly text: string; readonly isCut: boolean }> {
  const chunks: Buffer[] = [];
  let bytes = 0;
  let isCut = false;
  for await (const chunk of stream) {
    chunks.push(chunk);
    bytes += chunk.length;
    if (bytes <= maxBytes) continue;
    isCut = true;
    if (keep === 'first') break;
    while (bytes - (chunks[0]?.length ?? 0) >= maxBytes) bytes -= chunks.shift()?.length ?? 0;
  }
  const all = Buffer.concat(chunks);
  if (!isCut) return { text: all.toString(), isCut };
  if (keep === 'first') return { text: `${all.toString('utf8', 0, maxBytes)}\n${CUT}\n`, isCut };
  const last = all.toString('utf8', all.length - maxBytes);
  return { text: `${CUT}\n${last.slice(last.indexOf('\n') + 1)}`, isCut };
}

function whyNot(
  program: string,
  cause: Error | undefined,
  { killed, signalCode }: ChildProcess,
  complaint: string,
  timeoutMs: number,
): OperatingError {
  const because = (code: ToolFailure, message: string): OperatingError =>
    new OperatingError({ code, message, cause });
  if (errorCode(cause) === 'ENOENT') {
    return because('missing', `the program ${program} is not installed`);
  }
  if (killed) {
    const seconds = timeoutMs / 1_000;
    return because('slow', `${program} is slow: it has not answered for ${seconds} s`);
  }
  if (signalCode !== null) return because('crashed', `${program} was ended by ${signalCode}`);
  const [first = ''] = complaint.trim().split('\n');
  return because('refused', first || cause?.message || `${program} refused`);
}
