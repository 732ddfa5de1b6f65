/**
 * Provides a table for the fence that other programs cannot flush, the *kept* table. Since Linux
 * 5.12 a process can own an nftables table: `nft flush ruleset` skips the table, and the kernel
 * deletes it when its owner exits.
 *
 * The owner, called the *keeper*, is an nft process in a session of its own. It runs the scripts
 * that the agent sends it, and outlives the agent. So if the agent is stopped or killed, the fence
 * in this table still blocks the VIPs when the lease ends, even after a flush.
 */
import { ftruncateSync, readdirSync, readFileSync, readlinkSync, writeSync } from 'node:fs';
import { assert } from '../../base/assert.ts';
import { type Millis, sleep } from '../../base/clock.ts';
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

/**
 * An include path that does not exist, and so has no effect on nft. It is on each keeper's command
 * line, so that keepers can be found among the host's processes.
 */
const MARK = '/holdfast/keeper';
/**
 * The shell command that starts the keeper. Descriptor 3 is a memory file that holds the script to
 * run, and descriptor 4 is a pipe from which nft reads commands. nft also inherits the writing end
 * of that pipe. It therefore sees no end of input when the agent exits, and keeps running.
 */
const PROGRAM = 'nft -i -I "$0" <&4 >/dev/null 2>&1 &';
/**
 * The command that makes the keeper run the script, as one transaction. It is short enough to be
 * written to the pipe atomically.
 */
const RUN_SCRIPT = 'include "/proc/self/fd/3"\n';
const O_CLOEXEC = 0x80000;
/**
 * How long to wait for the keeper's table to appear. nft may first have to read a few thousand
 * rules.
 */
const APPEARS_MS = 1_000;
const POLL_EVERY_MS = 2;
const POLL_UPDATE_MS: Millis = 10;

/** This process's connection to the nft that owns the kept table. */
export class TableOwner {
  readonly #script = check(createMemoryFile('nft-script', MFD_CLOEXEC), 'create a file for nft');
  /** The writing end of the pipe that carries commands to the keeper. Null once it is closed. */
  #commands: number | null = null;
  /**
   * The number of the latest script. The keeper sends no replies, so each script creates an empty
   * chain with this number in its name, the *marker*. Once the marker exists, the script has run.
   */
  #version = 0;

  /**
   * Starts a new keeper with `body` as its table, in place of any earlier keeper, and blocks until
   * the table exists. Returns null if the kernel or nft is too old for owned tables.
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

  /**
   * Like {@link start}, but does not block. If `signal` is aborted, the keeper may already be
   * running, and the caller must end it.
   */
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
    // The update has timed out, but the keeper may still read its script later. Close the
    // connection, so that no later update overwrites the script in the meantime.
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
    // A failure to start is ignored here. The caller notices it, because the chain that confirms
    // the script (the marker) never appears.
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
    // This write fails if the keeper has exited. The caller notices that, because the chain that
    // confirms the script (the marker) never appears.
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
      // The keeper has already exited.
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
  while (!isDone() && clock.now() < deadline) await sleep(clock, POLL_UPDATE_MS);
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
        // In /proc/PID/stat, the process group is the third field after the process name. The name
        // is in parentheses and may contain any character, so count from the last `)`.
        const stat = readFileSync(`/proc/${pid}/stat`, 'utf8');
        return [Number(stat.slice(stat.lastIndexOf(')') + 2).split(' ')[2])];
      } catch {
        return [];
      }
    })
    .filter((group) => group > 1);
}
