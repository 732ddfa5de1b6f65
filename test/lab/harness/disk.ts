/**
 * A disk of a lab's host: an ext4 on a loop device that can fail in several ways, or a small
 * tmpfs. It is mounted in a namespace of its own, reached by /proc/PID/root, and gone
 * with the process that made it.
 */
import assert from 'node:assert/strict';
import { execFileSync, spawnSync } from 'node:child_process';
import {
  closeSync,
  mkdirSync,
  openSync,
  readlinkSync,
  rmSync,
  statSync,
  truncateSync,
  writeFileSync,
} from 'node:fs';
import { basename } from 'node:path';
import koffi from 'koffi';
import { Mounts } from '../../conformance/store-faults/mounts.ts';

/** `ext4` can lose its power; a number is the size of a tmpfs, MB. */
export type DiskKind = 'ext4' | number;

const libc = koffi.load('libc.so.6');
const ioctl: (fd: number, request: number, argument: Uint32Array) => number = libc.func(
  'int ioctl(int, ulong, void *)',
);

/** EXT4_IOC_SHUTDOWN (fs/ext4/ext4.h), and "without flushing the journal" (…_NOLOGFLUSH). */
const SHUTDOWN_REQUEST = 0x80_04_58_7d;
const WITHOUT_FLUSHING = 2;

const IMAGE_BYTES = 64 * 1024 * 1024;
const MEGABYTE = 1024 * 1024;
const PAGE_BYTES = 4096;

export class Disk implements AsyncDisposable {
  readonly #mounts: Mounts;
  readonly #mountArgs: readonly string[];

  private constructor(mounts: Mounts, mountArgs: readonly string[]) {
    this.#mounts = mounts;
    this.#mountArgs = mountArgs;
    mounts.mount(...mountArgs);
  }

  /** @param image where the bytes of an ext4 lie. */
  static async create(kind: DiskKind, image: string): Promise<Disk> {
    const mounts = await Mounts.create();
    try {
      if (typeof kind === 'number') {
        return new Disk(mounts, ['-t', 'tmpfs', '-o', `size=${kind}m`, 'none']);
      }
      writeFileSync(image, '');
      truncateSync(image, IMAGE_BYTES);
      execFileSync('mkfs.ext4', ['-q', '-F', image], { stdio: ['ignore', 'ignore', 'pipe'] });
      return new Disk(mounts, ['-t', 'ext4', '-o', 'loop,errors=remount-ro', image]);
    } catch (error) {
      await mounts[Symbol.asyncDispose]();
      throw error;
    }
  }

  get path(): string {
    return this.#mounts.path;
  }

  /**
   * What was not synced is gone from this call on, and every later write fails: the file system
   * stops with its journal as it is on the device.
   */
  cutPower(): void {
    const fd = openSync(this.path, 'r');
    try {
      if (ioctl(fd, SHUTDOWN_REQUEST, Uint32Array.of(WITHOUT_FLUSHING)) !== 0) {
        throw new Error(`EXT4_IOC_SHUTDOWN: errno ${koffi.errno()}`);
      }
    } finally {
      closeSync(fd);
    }
  }

  /** Remounts after the power cut. No process may still have the file system open. */
  restorePower(): void {
    this.#mounts.unmount();
    this.#mounts.mount(...this.#mountArgs);
  }

  /** As after an I/O error: the kernel stops all writes to this ext4, also through open files. */
  turnReadOnly(): void {
    const { dev } = statSync(this.path);
    const minor = (dev & 0xff) | ((dev >>> 12) & 0xf_ff_00);
    const device = basename(readlinkSync(`/sys/dev/block/${(dev >>> 8) & 0xfff}:${minor}`));
    assert.match(device, /^loop\d+$/);
    execFileSync('sync', ['--file-system', this.path]);
    writeFileSync(`/sys/fs/ext4/${device}/trigger_fs_error`, 'injected by a test');
  }

  /** Checks and remounts an ext4, as a reboot does. No process may still have it open. */
  repair(): void {
    this.#mounts.unmount();
    // Status 1 means that errors were corrected.
    const { status, stdout } = spawnSync('e2fsck', ['-y', ...this.#mountArgs.slice(-1)]);
    assert.ok(status === 0 || status === 1, `${stdout}`);
    this.#mounts.mount(...this.#mountArgs);
  }

  /** Fills the disk completely. */
  fill(): void {
    mkdirSync(this.#ballast, { recursive: true });
    let bytes = MEGABYTE;
    for (let number = 0; bytes >= PAGE_BYTES; number++) {
      try {
        writeFileSync(`${this.#ballast}/${number}`, new Uint8Array(bytes));
      } catch {
        bytes /= 2;
      }
    }
  }

  makeRoom(): void {
    rmSync(this.#ballast, { recursive: true, force: true });
  }

  get #ballast(): string {
    return `${this.path}/ballast`;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#mounts[Symbol.asyncDispose]();
  }
}
