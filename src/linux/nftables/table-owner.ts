/**
 * A table that others cannot flush. nftables lets the process that made a table own it (Linux
 * 5.12): `nft flush ruleset` passes it over, and it goes when its owner goes. So the owner is an
 * nft of its own, in a session of its own, which runs the agent's scripts and outlives it. The
 * fence in its table closes by itself whether the agent is stopped or killed, flush or no flush.
 */
import { spawnSync } from 'node:child_process';
import { ftruncateSync, readdirSync, readFileSync, readlinkSync, writeSync } from 'node:fs';
import { assert } from '../../base/assert.ts';
import type { Millis } from '../../base/clock.ts';
import { OperatingError } from '../../base/errors.ts';
import { check, closeFd, createMemoryFile, makePipe, writeBytes } from '../libc.ts';
import { turnClock } from '../process/turns.ts';
import {
  hasChain,
  MFD_CLOEXEC,
  PATIENT_TIMEOUT_MS,
  querySocket,
  TABLE,
  tableExists,
} from './nft.ts';

/** The keeper's table. */
export const KEPT_TABLE = `${TABLE}_kept`;

/** An include path that is not there: nothing to nft, and the mark by which keepers are known. */
const MARK = '/holdfast/keeper';
/**
 * Descriptor 3 is the script, and 4 the pipe that brings commands. nft also inherits the writing
 * end of that pipe, so its input does not end with the agent.
 */
const PROGRAM = 'nft -i -I "$0" <&4 >/dev/null 2>&1 &';
/** Short enough to be written atomically. The included script is one transaction. */
const RUN_SCRIPT = 'include "/proc/self/fd/3"\n';
const O_CLOEXEC = 0x80000;
/** How long the table may take to appear: nft has some thousand rules to read. */
const APPEARS_MS = 1_000;
const LOOK_EVERY_MS = 2;
const POLL_UPDATE_MS: Millis = 10;

/** This process's connection to the nft that owns the kept table. */
export class Keeper {
  readonly #script = check(createMemoryFile('nft-script', MFD_CLOEXEC), 'create a file for nft');
  /** Null once closed. */
  #commands: number | null = null;
  /** nft confirms nothing, so each script leaves an empty chain that is named after this. */
  #version = 0;

  /**
   * Replaces the kept table, and blocks until it is there. Returns null where the kernel or nft is
   * too old, or the program setsid is missing.
   */
  static start(body: string): Keeper | null {
    endKeepers();
    const keeper = new Keeper();
    keeper.#spawn();
    keeper.#submit('', body);
    const cell = new Int32Array(new SharedArrayBuffer(4));
    for (let waited = 0; waited < APPEARS_MS; waited += LOOK_EVERY_MS) {
      if (keeper.#isCurrent()) return keeper;
      Atomics.wait(cell, 0, 0, LOOK_EVERY_MS);
    }
    keeper.close();
    endKeepers();
    return null;
  }

  /** Runs `commands` and then adds `body` to the table. Calls must not overlap. */
  async update(commands: string, body: string): Promise<void> {
    const clock = turnClock();
    const deadline = clock.now() + PATIENT_TIMEOUT_MS;
    this.#submit(`${commands}delete chain netdev ${KEPT_TABLE} ${this.#marker}\n`, body);
    while (this.#commands !== null && clock.now() < deadline && tableExists('netdev', KEPT_TABLE)) {
      if (this.#isCurrent()) return;
      await new Promise<void>((resolve) => clock.after(POLL_UPDATE_MS, resolve));
    }
    // The script may still be read, so it must not be overwritten.
    this.close();
    throw new OperatingError({
      code: 'nft-failed',
      message: `nft did not update the table ${KEPT_TABLE}`,
    });
  }

  /** The table stays. */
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

  #spawn(): void {
    const ends = new Int32Array(2);
    check(makePipe(ends, O_CLOEXEC), 'create a pipe to nft');
    const [reading = -1, writing = -1] = ends;
    spawnSync('setsid', ['sh', '-c', PROGRAM, MARK], {
      stdio: ['ignore', 'ignore', 'ignore', this.#script, reading, writing],
    });
    closeFd(reading);
    this.#commands = writing;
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
    writeBytes(this.#commands, Buffer.from(RUN_SCRIPT), RUN_SCRIPT.length);
  }
}

/** Ends every keeper of this network namespace, and their tables; whether there was one. */
export function endKeepers(): boolean {
  const groups = new Set(keepers());
  for (const group of groups) {
    try {
      process.kill(-group, 'SIGKILL');
    } catch {
      // It has ended meanwhile.
    }
  }
  const cell = new Int32Array(new SharedArrayBuffer(4));
  for (let waited = 0; waited < APPEARS_MS && groups.size > 0; waited += LOOK_EVERY_MS) {
    if (!tableExists('netdev', KEPT_TABLE)) break;
    Atomics.wait(cell, 0, 0, LOOK_EVERY_MS);
  }
  return groups.size > 0;
}

/** The process groups of the keepers in this network namespace. */
function keepers(): number[] {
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
