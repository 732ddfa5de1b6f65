/**
 * A rotating log of non-critical lines, independent of the Raft log. It keeps the newest few
 * megabytes in consecutive files. A position in the journal is an offset into all bytes ever
 * written, so a reader's position stays valid when old files are deleted.
 *
 * Nothing is synced: losing lines in a power failure is acceptable, and readers skip a truncated
 * line.
 */
import { appendFileSync } from 'node:fs';
import { appendFile, mkdir, open, readdir, rm, stat } from 'node:fs/promises';
import { join } from 'node:path';
import type { Millis } from '../base/clock.ts';
import { errorCode } from '../base/errors.ts';

export interface JournalLimits {
  /** A file is rotated when it would exceed this size or age. */
  readonly fileBytes: number;
  readonly fileMs: Millis;
  readonly files: number;
  /** A file is deleted when all its lines are older than this. */
  readonly keptMs: Millis;
}

const DAY_MS: Millis = 24 * 3_600_000;

const defaultLimits: JournalLimits = {
  fileBytes: 512 * 1024,
  fileMs: 30 * DAY_MS,
  files: 4,
  keptMs: 90 * DAY_MS,
};

/**
 * The size of one page that a reader gets. It is small enough that encrypting a page to send it
 * delays a heartbeat by only microseconds.
 */
const PAGE_BYTES = 64 * 1024;

export interface JournalQuery {
  /** Asks for the page that follows this position. If null, the page ends at `before` instead. */
  readonly after: number | null;
  /** The position at which the page ends; null for the end of the journal. */
  readonly before: number | null;
}

/** A part of the journal, which consists of whole lines. */
export interface JournalPage {
  readonly lines: Uint8Array;
  readonly start: number;
  readonly end: number;
  /** Whether there is another page in the direction of reading. */
  readonly hasMore: boolean;
}

interface Part {
  readonly path: string;
  readonly start: number;
  readonly madeWallMs: number;
  size: number;
}

export class Journal {
  readonly #dir: string;
  readonly #limits: JournalLimits;
  /** Oldest first; null before the first listing and after a failed write. */
  #parts: Part[] | null = null;
  /** Whether the file may end in an incomplete line, as after a crash or a failed write. */
  #isTorn = true;

  constructor(dir: string, limits: JournalLimits = defaultLimits) {
    this.#dir = dir;
    this.#limits = limits;
  }

  /** Appends complete lines. Calls must not overlap. Rejects on I/O errors. */
  async append(lines: string, wallNowMs: number): Promise<void> {
    const text = this.#repaired(lines);
    try {
      const part = await this.#partFor(Buffer.byteLength(text), wallNowMs);
      await appendFile(part.path, text, { mode: 0o600 });
      part.size += Buffer.byteLength(text);
      this.#isTorn = false;
    } catch (error) {
      this.#parts = null;
      this.#isTorn = true;
      throw error;
    }
  }

  /** A synchronous append for an exiting process. Does nothing if no file has been written yet. */
  appendNow(lines: string): void {
    const last = this.#parts?.at(-1);
    if (last !== undefined) appendFileSync(last.path, this.#repaired(lines), { mode: 0o600 });
  }

  async read({ after, before }: JournalQuery): Promise<JournalPage> {
    const parts = (this.#parts ?? (await this.#scan())).filter(({ size }) => size > 0);
    const first = parts[0]?.start ?? 0;
    const last = endOf(parts.at(-1));
    if (after !== null) {
      const start = Math.min(Math.max(after, first), last);
      const part = parts.find((each) => start < endOf(each));
      if (part === undefined) return { lines: new Uint8Array(), start, end: last, hasMore: false };
      const bytes = await readPart(part, start, Math.min(start + PAGE_BYTES, endOf(part)));
      const lines = bytes.subarray(0, bytes.lastIndexOf(NEWLINE) + 1);
      const end = start + lines.length;
      return { lines, start, end, hasMore: lines.length > 0 && end < last };
    }
    const end = Math.min(Math.max(before ?? last, first), last);
    const part = parts.findLast((each) => each.start < end);
    if (part === undefined) return { lines: new Uint8Array(), start: end, end, hasMore: false };
    const from = Math.max(part.start, end - PAGE_BYTES);
    const bytes = await readPart(part, from, end);
    const cut = from === part.start ? 0 : bytes.indexOf(NEWLINE) + 1;
    const start = from + cut;
    return { lines: bytes.subarray(cut), start, end, hasMore: start > first && start < end };
  }

  #repaired(lines: string): string {
    return this.#isTorn ? `\n${lines}` : lines;
  }

  /** The file to append `bytes` to. Rotates and deletes old files as needed. */
  async #partFor(bytes: number, wallNowMs: number): Promise<Part> {
    this.#parts ??= await this.#scan();
    const { fileBytes, fileMs, files, keptMs } = this.#limits;
    const parts = this.#parts;
    const last = parts.at(-1);
    const isYoung = last !== undefined && wallNowMs - last.madeWallMs < fileMs;
    if (isYoung && last.size + bytes <= fileBytes) return last;
    await mkdir(this.#dir, { recursive: true, mode: 0o700 });
    const start = endOf(last);
    const path = join(this.#dir, `${String(start).padStart(12, '0')}-${wallNowMs}.jsonl`);
    const part = { path, start, madeWallMs: wallNowMs, size: 0 };
    parts.push(part);
    while (parts.length > files || wallNowMs - (parts[1]?.madeWallMs ?? wallNowMs) > keptMs) {
      const [oldest] = parts.splice(0, 1);
      if (oldest !== undefined) await rm(oldest.path, { force: true });
    }
    return part;
  }

  async #scan(): Promise<Part[]> {
    const names = await readdir(this.#dir).catch((error: unknown) => {
      if (errorCode(error) === 'ENOENT') return [];
      throw error;
    });
    const parts: Part[] = [];
    for (const name of names) {
      const match = /^(\d{12,15})-(\d{1,15})\.jsonl$/.exec(name);
      if (match === null) continue;
      const path = join(this.#dir, name);
      const { size } = await stat(path);
      parts.push({ path, start: Number(match[1]), madeWallMs: Number(match[2]), size });
    }
    return parts.sort((one, other) => one.start - other.start);
  }
}

const NEWLINE = 0x0a;

function endOf(part: Part | undefined): number {
  return part === undefined ? 0 : part.start + part.size;
}

async function readPart(part: Part, start: number, end: number): Promise<Uint8Array> {
  await using file = await open(part.path, 'r');
  const bytes = new Uint8Array(end - start);
  const { bytesRead } = await file.read(bytes, 0, bytes.length, start - part.start);
  return bytes.subarray(0, bytesRead);
}
