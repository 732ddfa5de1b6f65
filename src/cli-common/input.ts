/** Reads a command's input from a file or, for `-`, from standard input. */
import { createReadStream } from 'node:fs';
import { errorCode, OperatingError } from '../base/errors.ts';
import { decodeText } from '../config/text.ts';
import { readBounded, type Terminal } from './terminal.ts';

/** Far above the size of any valid spec. */
const MAX_DOCUMENT_BYTES = 4 * 1024 * 1024;

/**
 * The text in a file.
 *
 * @throws OperatingError `file-unreadable`
 */
export async function readInput(
  terminal: Terminal,
  path: string,
  maxBytes: number = MAX_DOCUMENT_BYTES,
): Promise<string> {
  const input = path === '-' ? await terminal.readInput(maxBytes) : await readFile(path, maxBytes);
  return decodeText(typeof input === 'string' ? Buffer.from(input) : input);
}

/** Enforces the limit while reading, because a pipe (`<(…)`) has no known size. */
async function readFile(path: string, maxBytes: number): Promise<Uint8Array> {
  try {
    return await readBounded(createReadStream(path), path, maxBytes);
  } catch (error) {
    if (error instanceof OperatingError) throw error;
    const code = errorCode(error);
    const why = reasons[code ?? ''] ?? code ?? 'unknown error';
    throw new OperatingError({
      code: 'file-unreadable',
      message: `${path} cannot be read: ${why}`,
      hint: 'use another path, or - for standard input',
      cause: error,
    });
  }
}

const reasons: Readonly<Record<string, string>> = {
  ENOENT: 'it does not exist',
  EISDIR: 'it is a directory',
  EACCES: 'permission denied',
};

/** The input's name in messages. */
export function nameOf(path: string): string {
  return path === '-' ? 'standard input' : path;
}
