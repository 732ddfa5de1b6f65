/**
 * Builds the support bundle. Each part is read, redacted and limited in size. A part that fails is
 * replaced by the reason, and does not affect the others.
 */
import { open, rm } from 'node:fs/promises';
import { promisify } from 'node:util';
import { gzip } from 'node:zlib';
import { describeError, errorCode, OperatingError } from '../../base/errors.ts';
import { table } from '../../cli-common/table.ts';
import { redact } from './redact.ts';
import { tar } from './tar.ts';

export interface Part {
  /** The file's name in the archive. */
  readonly name: string;
  /** What is in it, in a few words. */
  readonly what: string;
  readonly read: () => Promise<string> | string;
}

export interface Gathered {
  readonly name: string;
  readonly what: string;
  readonly text: string;
  /** Why the part is missing; null if it was collected. */
  readonly missing: string | null;
}

/**
 * The most characters in one part. Cutting a part here is a last resort. The functions that read
 * the parts have lower limits of their own, and know better what to leave out.
 */
export const MAX_PART = 4 * 1024 * 1024;

/** Reads the parts one after the other, because the host may already be overloaded. */
export async function gatherParts(parts: readonly Part[]): Promise<readonly Gathered[]> {
  const gathered: Gathered[] = [];
  for (const { name, what, read } of parts) {
    try {
      const text = redact((await read()).slice(0, MAX_PART));
      gathered.push({ name, what, text, missing: null });
    } catch (error) {
      const missing = redact(describeError(error)).replaceAll(/\s*\n\s*/g, ' ');
      gathered.push({ name, what, text: `unavailable: ${missing}\n`, missing });
    }
  }
  return gathered;
}

/** The table of contents, with the reason for each missing part. */
export function contentsText(parts: readonly Gathered[]): string {
  const rows = parts.map(({ name, what, text, missing }) => [
    name,
    missing === null ? String(Buffer.byteLength(text)) : '',
    missing === null ? what : `unavailable: ${missing}`,
  ]);
  return table(['file', 'bytes', 'what'], rows);
}

/** @param folder the archive's top-level directory */
export async function archive(
  parts: readonly Gathered[],
  folder: string,
  wallMs: number,
): Promise<Buffer> {
  const contents = { name: 'contents.txt', text: contentsText(parts) };
  const files = [contents, ...parts].map(({ name, text }) => ({ path: `${folder}/${name}`, text }));
  return promisify(gzip)(tar(files, wallMs));
}

/**
 * Creates a file that only its owner can read, and only then generates its content.
 *
 * @throws OperatingError `file-not-writable`
 */
export async function writeNew(path: string, make: () => Promise<Buffer>): Promise<void> {
  const file = await open(path, 'wx', 0o600).catch((cause) => {
    throw notWritable(path, cause);
  });
  try {
    const bytes = await make();
    await file.writeFile(bytes).catch((cause) => {
      throw notWritable(path, cause);
    });
  } catch (error) {
    await rm(path, { force: true });
    throw error;
  } finally {
    await file.close();
  }
}

function notWritable(path: string, cause: unknown): OperatingError {
  const code = errorCode(cause);
  return new OperatingError({
    code: 'file-not-writable',
    message: code === 'EEXIST' ? `${path} already exists` : `${path} cannot be written (${code})`,
    hint: 'give another path: holdfast support-bundle FILE',
    cause,
  });
}
