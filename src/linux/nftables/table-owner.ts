/**
 * A table that other programs cannot flush. Since Linux 5.12 a process can own an nftables table:
 * `nft flush ruleset` skips it, and it is deleted when its owner exits. The owner, or keeper, is an
 * nft process in its own session, which runs the agent's scripts and outlives it. Its fence
 * therefore closes on time if the agent is stopped or killed, even after a flush.
 */
import { ftruncateSync, readdirSync, readFileSync, readlinkSync, writeSync } from 'node:fs';
import { assert } from '../../base/assert.ts';
import type { Millis } from '../../base/clock.ts';
import { errorCode, OperatingError } from '../../base/errors.ts';
import { inOwnTurn, turnClock } from '../../base/slices.ts';
import { check, closeFd, createMemoryFile, makePipe, writeBytes } from '../libc.ts';
import { spawnPromptly } from '../process/priority.ts';
import {
  hasChain,
  MFD_CLOEXEC,
  nftPatiently,
  PATIENT_TIMEOUT_MS,
  querySocket,
  TABLE,
  tableExists,
} from './nft.ts';

/** The keeper's table. */
export const KEPT_TABLE = `${TABLE}_kept`;

/** A nonexistent include path. nft ignores it, and it identifies keeper processes. */
const MARK = '/holdfast/keeper';
/**
 * The shell command that starts the keeper. Descriptor 3 is the script, and 4 the pipe that brings
 * commands. nft also inherits the writing end of that pipe, so it sees no end of input when the
 * agent exits.
 */
const PROGRAM = 'nft -i -I "$0" <&4 >/dev/null 2>&1 &';
/**
 * The command that makes the keeper run the script, as one transaction. It is short enough to be
 * written to the pipe atomically.
 */
const RUN_SCRIPT = 'include "/proc/self/fd/3"\n';
const O_CLOEXEC = 0x80000;
/** How long the table may take to appear: nft has some thousand rules to read. */
const APPEARS_MS = 1_000;
const POLL_EVERY_MS = 2;
const POLL_UPDATE_MS: Millis = 10;

/** This process's connection to the nft that owns the kept table. */
export class TableOwner {
  readonly #script = check(createMemoryFile('nft-script', MFD_CLOEXEC), 'create a file for nft');
  /** Null once closed. */
  #commands: number | null = null;
  /**
   * The number of the latest script. The keeper sends no replies, so each script creates an empty
   * chain with this number in its name, the *marker*. Once the marker exists, the script has run.
   */
  #version = 0;

  /**
   * Replaces the kept table, and blocks until it is there. Returns null where the kernel or nft is
   * too old.
   */
  static start(body: string): TableOwner | null {
    endTableOwners();
    const tableOwner = new TableOwner();
    tableOwner.#spawn(body);
    if (waitSync(() => tableOwner.#isCurrent())) return tableOwner;
    tableOwner.close();
    endTableOwners();
    return null;
  }

  /** Like {@link start}, in the background. After an abort, the caller must end the keeper. */
  static async startLater(body: string, signal: AbortSignal): Promise<TableOwner | null> {
    signal.throwIfAborted();
    await endTableOwnersLater();
    try {
      // A keeper reports no errors, so first test with an ordinary nft that owned tables are
      // supported. The test table is deleted when that nft exits.
      await nftPatiently(`table netdev ${KEPT_TABLE} {\n  flags owner\n}\n`, signal);
    } catch (error) {
      if (signal.aborted || errorCode(error) !== 'nft-failed') throw error;
      return null;
    }
    const tableOwner = await inOwnTurn(async () => {
      signal.throwIfAborted();
      return new TableOwner().#spawn(body);
    });
    // Writing an empty line fails once nft has exited, which ends the wait. An nft that was built
    // without an interactive mode exits at once.
    await wait(() => signal.aborted || tableOwner.#isCurrent() || !tableOwner.#write('\n'));
    if (!signal.aborted && tableOwner.#isCurrent()) return tableOwner;
    tableOwner.close();
    signal.throwIfAborted();
    await endTableOwnersLater();
    return null;
  }

  /** Runs `commands` and then adds `body` to the table. Calls must not overlap. */
  async update(commands: string, body: string): Promise<void> {
    this.#submit(`${commands}delete chain netdev ${KEPT_TABLE} ${this.#marker}\n`, body);
    await wait(() => !this.isOpen || !tableExists('netdev', KEPT_TABLE) || this.#isCurrent());
    if (this.isOpen && this.#isCurrent()) return;
    // The keeper may still read the script later, so close the connection before another update can
    // overwrite it.
    this.close();
    throw new OperatingError({
      code: 'nft-failed',
      message: `nft did not update the table ${KEPT_TABLE}`,
    });
  }

  get isOpen(): boolean {
    return this.#commands !== null;
  }

  /** Closes the connection to the keeper. The keeper and its table stay. */
  close(): void {
    if (this.#commands === null) return;
    closeFd(this.#commands);
    closeFd(this.#script);
    this.#commands = null;
  }

  get #marker(): string {
    return `version${this.#version}`;
  }

  #isCurrent(): boolean {
    return hasChain(querySocket(), 'netdev', KEPT_TABLE, this.#marker);
  }

  #spawn(body: string): this {
    const ends = new Int32Array(2);
    check(makePipe(ends, O_CLOEXEC), 'create a pipe to nft');
    const [reading = -1, writing = -1] = ends;
    const stdio = ['ignore', 'ignore', 'ignore', this.#script, reading, writing] as const;
    // If it fails to start, the marker never appears.
    spawnPromptly('sh', ['-c', PROGRAM, MARK], { stdio: [...stdio], detached: true }).on(
      'error',
      () => undefined,
    );
    closeFd(reading);
    this.#commands = writing;
    this.#submit('', body);
    return this;
  }

  #submit(commands: string, body: string): void {
    if (this.#commands === null) return;
    this.#version++;
    const content = `  flags owner\n${body}  chain ${this.#marker} {}\n`;
    const script = `${commands}table netdev ${KEPT_TABLE} {\n${content}}\n`;
    ftruncateSync(this.#script);
    const written = writeSync(this.#script, script, 0);
    assert(written === Buffer.byteLength(script), 'the nft script is truncated');
    // Fails if nft has ended, and then the marker never appears.
    this.#write(RUN_SCRIPT);
  }

  #write(line: string): boolean {
    return (
      this.#commands !== null && writeBytes(this.#commands, Buffer.from(line), line.length) > 0
    );
  }
}

/** Kills this namespace's keepers, which deletes their tables. Returns whether there were any. */
export function endTableOwners(): boolean {
  const wasThere = killTableOwners();
  if (wasThere) waitSync(isGone);
  return wasThere;
}

/** Like {@link endTableOwners}, but waits for the tables in the background. */
export async function endTableOwnersLater(): Promise<void> {
  if (killTableOwners()) await wait(isGone);
}

function isGone(): boolean {
  return !tableExists('netdev', KEPT_TABLE);
}

function killTableOwners(): boolean {
  const groups = new Set(tableOwners());
  for (const group of groups) {
    try {
      process.kill(-group, 'SIGKILL');
    } catch {
      // It has ended meanwhile.
    }
  }
  return groups.size > 0;
}

function waitSync(isDone: () => boolean): boolean {
  const cell = new Int32Array(new SharedArrayBuffer(4));
  for (let waited = 0; waited < APPEARS_MS; waited += POLL_EVERY_MS) {
    if (isDone()) return true;
    Atomics.wait(cell, 0, 0, POLL_EVERY_MS);
  }
  return false;
}

async function wait(isDone: () => boolean): Promise<void> {
  const clock = turnClock();
  const deadline = clock.now() + PATIENT_TIMEOUT_MS;
  while (!isDone() && clock.now() < deadline) {
    await new Promise<void>((resolve) => clock.after(POLL_UPDATE_MS, resolve));
  }
}

/** The process groups of the keepers in this network namespace. */
function tableOwners(): number[] {
  const here = readlinkSync('/proc/self/ns/net');
  return readdirSync('/proc')
    .filter((name) => /^\d+$/.test(name))
    .flatMap((pid) => {
      try {
        if (!readFileSync(`/proc/${pid}/cmdline`, 'utf8').includes(`\0${MARK}\0`)) return [];
        if (readlinkSync(`/proc/${pid}/ns/net`) !== here) return [];
        // proc_pid_stat(5): the name may hold anything; the group is the third field after it.
        const stat = readFileSync(`/proc/${pid}/stat`, 'utf8');
        return [Number(stat.slice(stat.lastIndexOf(')') + 2).split(' ')[2])];
      } catch {
        return [];
      }
    })
    .filter((group) => group > 1);
}
