/**
 * The parts of bpf(2) that Holdfast uses: maps, two program types, and their hooks (an interface's
 * TCX chain, and a network namespace's sk_lookup). The structures are hand-encoded `union bpf_attr`
 * of linux/bpf.h.
 */
import { openSync } from 'node:fs';
import { defined } from '../../base/assert.ts';
import { OperatingError } from '../../base/errors.ts';
import {
  addressOf,
  check,
  closeFd,
  Errno,
  KernelError,
  lastErrno,
  syscallBpf,
  unless,
  withoutSignals,
} from '../libc.ts';

/** The system call number depends on the architecture. */
const SYSCALL_NUMBERS: Readonly<Record<string, number>> = { x64: 321, arm64: 280 };

const Command = {
  mapCreate: 0,
  mapLookup: 1,
  mapUpdate: 2,
  mapDelete: 3,
  mapNextKey: 4,
  programLoad: 5,
  objectGet: 7,
  programAttach: 8,
  programDetach: 9,
  programTestRun: 10,
  programFromId: 13,
  objectInfo: 15,
  programQuery: 16,
  mapLookupBatch: 24,
  mapUpdateBatch: 26,
  linkCreate: 28,
} as const;

export const MapType = {
  hash: 1,
  array: 2,
  perCpuArray: 6,
  recentlyUsed: 9,
  prefixTrie: 11,
  sockets: 18,
} as const;

interface ProgramKind {
  readonly type: number;
  /** The expected attach type; 0 if none is given at load time. */
  readonly attachType: number;
  /** A description for error messages. */
  readonly what: string;
}

const CLASSIFIER: ProgramKind = { type: 3, attachType: 0, what: 'fence' };
const SOCKET_LOOKUP: ProgramKind = { type: 30, attachType: 36, what: 'steering' };

const TCX_INGRESS = 46;
const TCX_EGRESS = 47;
const BPF_NOEXIST = 1;
const BPF_F_BEFORE = 1 << 3;
const BPF_F_AFTER = 1 << 4;
const BPF_F_ID = 1 << 5;
const NAME_BYTES = 15;
/** Programs listed per interface and direction; the kernel itself allows 64. */
const CHAIN_MAX = 64;
/**
 * How often an interrupted load of a program is tried. Signals are blocked during a load, and other
 * interruptions (live patching, the freezer) are one-time events, so a retry succeeds.
 */
const LOAD_ATTEMPTS = 50;
/**
 * The buffer for the verifier's log is large because, before Linux 6.4, a log that overflows loses
 * its end, which states why the program was refused.
 */
const VERIFIER_LOG_BYTES = 8 * 1024 * 1024;
const REPORTED_LOG_BYTES = 16 * 1024;
const VERIFIER_FIGURES = /^(processed \d+ insns|verification time|stack depth|$)/;

/** Reused, because each renewal of a lease or a grant queries the TCX chains. */
const queryAttributes = Buffer.alloc(64);
const queriedIds = Buffer.alloc(4 * CHAIN_MAX);
const queriedIdsAddress = addressOf(queriedIds);

export type TcxHook = typeof TCX_INGRESS | typeof TCX_EGRESS;
export const Tcx = { ingress: TCX_INGRESS, egress: TCX_EGRESS } as const;

const BPF_EXIST = 2;
const BPF_F_NO_PREALLOC = 1;
const BPF_F_RDONLY = 1 << 3;

export interface MapShape {
  readonly type: (typeof MapType)[keyof typeof MapType];
  readonly keyBytes: number;
  readonly valueBytes: number;
  readonly maxEntries: number;
  /** For hash maps that are usually almost empty. */
  readonly growsOnDemand?: boolean;
  readonly name: string;
}

/**
 * Creates a map and returns its descriptor; the map lives while a descriptor or program uses it.
 */
export function createMap(shape: MapShape): number {
  const attributes = Buffer.alloc(48);
  attributes.writeUInt32LE(shape.type, 0);
  attributes.writeUInt32LE(shape.keyBytes, 4);
  attributes.writeUInt32LE(shape.valueBytes, 8);
  attributes.writeUInt32LE(shape.maxEntries, 12);
  if (shape.growsOnDemand === true) attributes.writeUInt32LE(BPF_F_NO_PREALLOC, 16);
  attributes.write(shape.name, 28, NAME_BYTES, 'latin1');
  return bpf(Command.mapCreate, attributes, 'create a BPF map');
}

/**
 * Returns a function that stores the current contents of `value` under `key`. The arguments of the
 * system call are prepared once, so calling the function allocates no memory.
 */
export function preparedUpdate(map: number, key: Uint8Array, value: Uint8Array): () => void {
  const attributes = mapAttributes(map, key, value);
  const keep = [key, value];
  return () => {
    bpf(Command.mapUpdate, attributes, 'update a BPF map', keep);
  };
}

export function updateMap(map: number, key: Uint8Array, value: Uint8Array): void {
  bpf(Command.mapUpdate, mapAttributes(map, key, value), 'update a BPF map', [key, value]);
}

/** Stores consecutive values of an array in one call (Linux 5.6). */
export function fillArray(map: number, first: number, values: Buffer, valueBytes: number): void {
  const count = values.length / valueBytes;
  const keys = new Uint8Array(Uint32Array.from({ length: count }, (_, at) => first + at).buffer);
  const attributes = Buffer.alloc(56);
  attributes.writeBigUInt64LE(addressOf(keys), 16);
  attributes.writeBigUInt64LE(addressOf(values), 24);
  attributes.writeUInt32LE(count, 32);
  attributes.writeUInt32LE(map, 36);
  bpf(Command.mapUpdateBatch, attributes, 'fill a BPF map', [keys, values]);
}

/** Like {@link updateMap}, but only if `key` does not exist. Returns whether it was added. */
export function addToMap(map: number, key: Uint8Array, value: Uint8Array): boolean {
  const attributes = mapAttributes(map, key, value);
  attributes.writeUInt32LE(BPF_NOEXIST, 24);
  return unless([Errno.EEXIST], () => {
    bpf(Command.mapUpdate, attributes, 'add to a BPF map', [key, value]);
  });
}

/** As {@link updateMap}, but only if `key` exists. Returns whether it did. */
export function replaceInMap(map: number, key: Uint8Array, value: Uint8Array): boolean {
  const attributes = mapAttributes(map, key, value);
  attributes.writeUInt32LE(BPF_EXIST, 24);
  return unless([Errno.ENOENT], () => {
    bpf(Command.mapUpdate, attributes, 'update a BPF map', [key, value]);
  });
}

/** Fills `value` with what is stored under `key`. */
export function lookUpMap(map: number, key: Uint8Array, value: Uint8Array): void {
  bpf(Command.mapLookup, mapAttributes(map, key, value), 'read a BPF map', [key, value]);
}

/** A prepared {@link lookUpMap} for polling. Calling it returns whether `key` exists. */
export function preparedLookup(map: number, key: Uint8Array, value: Uint8Array): () => boolean {
  const attributes = mapAttributes(map, key, value);
  const keep = [key, value];
  return () => finds(Command.mapLookup, attributes, keep);
}

/** A prepared test of whether a hash map has any entry, which is far cheaper than reading it. */
export function preparedHasEntries(map: number, { keyBytes }: MapShape): () => boolean {
  const firstKey = Buffer.alloc(keyBytes);
  // Without a key, the call returns the first one.
  const attributes = Buffer.alloc(32);
  attributes.writeUInt32LE(map, 0);
  attributes.writeBigUInt64LE(addressOf(firstKey), 16);
  const keep = [firstKey];
  return () => finds(Command.mapNextKey, attributes, keep);
}

/**
 * Runs a lookup and returns whether it found the key. It does not throw for a missing key, which is
 * common, because an error with its stack would cost more than the call.
 */
function finds(command: number, attributes: Buffer, keep: readonly Uint8Array[]): boolean {
  inFlight.buffers = keep;
  if (syscallBpf(syscallNumber(), command, attributes, attributes.length) >= 0) return true;
  const errno = lastErrno();
  if (errno === Errno.ENOENT) return false;
  throw new KernelError('read a BPF map', errno);
}

/** Returns all keys and values of a hash map, with one system call (Linux 5.6). */
export function readMap(
  map: number,
  { keyBytes, valueBytes, maxEntries }: Omit<MapShape, 'name'>,
  /** Selects by the value at `offset`, before anything is allocated for the entry. */
  keep: (values: Buffer, offset: number) => boolean = () => true,
): readonly (readonly [key: Buffer, value: Buffer])[] {
  const [batch] = mapBatches({ fd: map, keyBytes, valueBytes }, maxEntries);
  const { keys, values, count } = defined(batch, 'the first batch');
  const kept: number[] = [];
  for (let index = 0; index < count; index++) {
    if (keep(values, index * valueBytes)) kept.push(index);
  }
  return kept.map((index) => [
    keys.subarray(index * keyBytes, (index + 1) * keyBytes),
    values.subarray(index * valueBytes, (index + 1) * valueBytes),
  ]);
}

interface OpenMap extends Pick<MapShape, 'keyBytes' | 'valueBytes'> {
  readonly fd: number;
}

/** The first `count` keys and values in these buffers. The next batch overwrites them. */
interface MapBatch {
  readonly keys: Buffer;
  readonly values: Buffer;
  readonly count: number;
}

/** Reads a hash map with one system call for each batch of at most `size` entries. */
export function* mapBatches(map: OpenMap, size: number): Generator<MapBatch> {
  const cursor = Buffer.alloc(8);
  const keys = Buffer.alloc(size * map.keyBytes);
  const values = Buffer.alloc(size * map.valueBytes);
  const attributes = Buffer.alloc(56);
  attributes.writeBigUInt64LE(addressOf(cursor), 8);
  attributes.writeBigUInt64LE(addressOf(keys), 16);
  attributes.writeBigUInt64LE(addressOf(values), 24);
  attributes.writeUInt32LE(map.fd, 36);
  for (let hasMore = true; hasMore; ) {
    attributes.writeUInt32LE(size, 32);
    // ENOENT marks the end of the map; the count is still valid.
    hasMore = unless([Errno.ENOENT], () => {
      bpf(Command.mapLookupBatch, attributes, 'list a BPF map', [cursor, keys, values]);
    });
    yield { keys, values, count: attributes.readUInt32LE(32) };
    // The next call starts where this one has ended.
    attributes.writeBigUInt64LE(addressOf(cursor), 0);
  }
}

export interface PinnedMap extends OpenMap, Disposable {
  readonly type: number;
}

/** Opens, for reading only, a map that another program has pinned in the BPF file system. */
export function openPinnedMap(path: string): PinnedMap {
  const name = Buffer.from(`${path}\0`);
  const attributes = Buffer.alloc(16);
  attributes.writeBigUInt64LE(addressOf(name), 0);
  attributes.writeUInt32LE(BPF_F_RDONLY, 12);
  using opened = new DisposableStack();
  const fd = opened.adopt(bpf(Command.objectGet, attributes, `open ${path}`, [name]), closeFd);
  // struct bpf_map_info: type, id, key size, value size.
  const info = Buffer.alloc(16);
  readInfo(fd, info, `query ${path}`);
  const kept = opened.move();
  return {
    fd,
    type: info.readUInt32LE(0),
    keyBytes: info.readUInt32LE(8),
    valueBytes: info.readUInt32LE(12),
    [Symbol.dispose]: () => kept.dispose(),
  };
}

export function deleteFromMap(map: number, key: Uint8Array): void {
  const attributes = mapAttributes(map, key, new Uint8Array(0));
  bpf(Command.mapDelete, attributes, 'delete from a BPF map', [key]);
}

/** Loads a classifier and returns its descriptor. */
export function loadClassifier(instructions: Buffer, name: string): number {
  return load(CLASSIFIER, instructions, name);
}

/** Loads a program that chooses sockets (Linux 5.9) and returns its descriptor. */
export function loadSocketLookup(instructions: Buffer, name: string): number {
  return load(SOCKET_LOOKUP, instructions, name);
}

function load(kind: ProgramKind, instructions: Buffer, name: string): number {
  const license = Buffer.from('GPL\0');
  const attributes = Buffer.alloc(72);
  attributes.writeUInt32LE(kind.type, 0);
  attributes.writeUInt32LE(instructions.length / 8, 4);
  attributes.writeBigUInt64LE(addressOf(instructions), 8);
  attributes.writeBigUInt64LE(addressOf(license), 16);
  attributes.write(name, 48, NAME_BYTES, 'latin1');
  attributes.writeUInt32LE(kind.attachType, 68);
  const keep = [instructions, license];
  try {
    return loadProgram(attributes, keep);
  } catch (error) {
    // Load the program again with the verifier's log turned on, to learn why it was refused. The
    // log is too slow to turn on for every load.
    if (!(error instanceof KernelError) || error.errno === Errno.EPERM) throw error;
    const log = Buffer.alloc(VERIFIER_LOG_BYTES);
    keep.push(log);
    attributes.writeUInt32LE(1, 24);
    attributes.writeUInt32LE(log.length, 28);
    attributes.writeBigUInt64LE(addressOf(log), 32);
    const retried = unless([error.errno], () => {
      closeFd(loadProgram(attributes, keep));
    });
    if (retried) throw error;
    const text = log.subarray(0, log.indexOf(0)).subarray(-REPORTED_LOG_BYTES).toString().trim();
    throw new OperatingError({
      code: `${kind.what}-refused`,
      message: `the kernel refused the ${kind.what} program: ${verdictIn(text)}`,
      cause: error,
    });
  }
}

/** The line of the verifier's log with the reason. Statistics may follow it. */
function verdictIn(log: string): string {
  const lines = log.split('\n').filter((line) => !VERIFIER_FIGURES.test(line));
  return lines.at(-1) ?? 'no reason given';
}

/** Runs a classifier on one Ethernet frame; returns its TC_ACT_* verdict and output. */
export function testRun(
  program: number,
  frame: Uint8Array,
): { readonly verdict: number; readonly frame: Buffer } {
  const output = Buffer.alloc(2 * frame.length);
  const attributes = Buffer.alloc(80);
  attributes.writeUInt32LE(program, 0);
  attributes.writeUInt32LE(frame.length, 8);
  attributes.writeUInt32LE(output.length, 12);
  attributes.writeBigUInt64LE(addressOf(frame), 16);
  attributes.writeBigUInt64LE(addressOf(output), 24);
  bpf(Command.programTestRun, attributes, 'test a BPF program', [frame, output]);
  const length = attributes.readUInt32LE(12);
  return { verdict: attributes.readInt32LE(4), frame: output.subarray(0, length) };
}

/** The programs of one TCX chain in the order in which they run, and the chain's revision. */
export interface TcxChain {
  readonly ids: readonly number[];
  readonly revision: bigint;
}

/**
 * The chain of an interface, empty where the interface is gone; null where the kernel has no TCX
 * (before Linux 6.6).
 */
export function queryTcx(interfaceIndex: number, hook: TcxHook): TcxChain | null {
  const attributes = queryAttributes.fill(0);
  attributes.writeUInt32LE(interfaceIndex, 0);
  attributes.writeUInt32LE(hook, 4);
  attributes.writeBigUInt64LE(queriedIdsAddress, 16);
  attributes.writeUInt32LE(CHAIN_MAX, 24);
  try {
    bpf(Command.programQuery, attributes, 'list TCX programs');
  } catch (error) {
    if (!(error instanceof KernelError)) throw error;
    const nothing: readonly number[] = [Errno.ENOENT, Errno.ENODEV];
    if (nothing.includes(error.errno)) return { ids: [], revision: 0n };
    if (error.errno === Errno.EINVAL) return null;
    throw error;
  }
  const count = attributes.readUInt32LE(24);
  const ids: number[] = [];
  for (let at = 0; at < count; at++) ids.push(queriedIds.readUInt32LE(4 * at));
  return { ids, revision: attributes.readBigUInt64LE(56) };
}

/**
 * Attaches a program at the head of a chain. It does not use a BPF link, which would be detached
 * when this process dies.
 */
export function attachTcxFirst(interfaceIndex: number, program: number, hook: TcxHook): void {
  const attributes = Buffer.alloc(32);
  attributes.writeUInt32LE(interfaceIndex, 0);
  attributes.writeUInt32LE(program, 4);
  attributes.writeUInt32LE(hook, 8);
  attributes.writeUInt32LE(BPF_F_BEFORE, 12);
  bpf(Command.programAttach, attributes, 'attach the fence by TCX');
}

/**
 * Detaches the program with `id` without a descriptor for it, by its position. The revision makes
 * the call fail if the chain has changed meanwhile.
 */
export function detachTcxById(interfaceIndex: number, id: number, hook: TcxHook): void {
  const chain = queryTcx(interfaceIndex, hook);
  const place = chain?.ids.indexOf(id) ?? -1;
  if (chain === null || place < 0) return;
  const attributes = Buffer.alloc(32);
  attributes.writeUInt32LE(interfaceIndex, 0);
  attributes.writeUInt32LE(hook, 8);
  if (place === 0) attributes.writeUInt32LE(BPF_F_BEFORE, 12);
  else {
    attributes.writeUInt32LE(BPF_F_AFTER | BPF_F_ID, 12);
    attributes.writeUInt32LE(chain.ids[place - 1] ?? 0, 20);
  }
  attributes.writeBigUInt64LE(chain.revision, 24);
  bpf(Command.programDetach, attributes, 'detach a fence from TCX');
}

/**
 * Attaches an sk_lookup program to this network namespace, until the returned descriptor is closed
 * or the process exits.
 */
export function attachSocketLookup(program: number): number {
  const namespace = openSync('/proc/thread-self/ns/net', 'r');
  const attributes = Buffer.alloc(16);
  attributes.writeUInt32LE(program, 0);
  attributes.writeUInt32LE(namespace, 4);
  attributes.writeUInt32LE(SOCKET_LOOKUP.attachType, 8);
  try {
    return bpf(Command.linkCreate, attributes, 'attach the steering program');
  } finally {
    closeFd(namespace);
  }
}

/** Whether an {@link attachSocketLookup} link is still attached. Other programs may detach it. */
export function isAttached(link: number): boolean {
  // struct bpf_link_info: type, id, program, -, then the namespace's number, 0 for none.
  const info = Buffer.alloc(32);
  readInfo(link, info, 'query the steering program');
  return info.readUInt32LE(16) !== 0;
}

/** The id of a program of ours, by which chains list it. */
export function programId(program: number): number {
  return programInfo(program).id;
}

/** The name of the program with `id`; null without CAP_SYS_ADMIN. */
export function programName(id: number): string | null {
  const attributes = Buffer.alloc(16);
  attributes.writeUInt32LE(id, 0);
  const fd = syscallBpf(syscallNumber(), Command.programFromId, attributes, attributes.length);
  if (fd < 0) return null;
  try {
    return programInfo(fd).name;
  } finally {
    closeFd(fd);
  }
}

/** struct bpf_prog_info: type, id, tag, …, name at 64. */
function programInfo(program: number): { readonly id: number; readonly name: string } {
  const info = Buffer.alloc(96);
  readInfo(program, info, 'query a BPF program');
  const name = info.toString('latin1', 64, 80).replace(/\0.*$/s, '');
  return { id: info.readUInt32LE(4), name };
}

function readInfo(object: number, info: Buffer, what: string): void {
  const attributes = Buffer.alloc(16);
  attributes.writeUInt32LE(object, 0);
  attributes.writeUInt32LE(info.length, 4);
  attributes.writeBigUInt64LE(addressOf(info), 8);
  bpf(Command.objectInfo, attributes, what, [info]);
}

function mapAttributes(map: number, key: Uint8Array, value: Uint8Array): Buffer {
  const attributes = Buffer.alloc(32);
  attributes.writeUInt32LE(map, 0);
  attributes.writeBigUInt64LE(addressOf(key), 8);
  if (value.length > 0) attributes.writeBigUInt64LE(addressOf(value), 16);
  return attributes;
}

/**
 * Loads a program with signals blocked. The verifier aborts with EAGAIN if a signal is pending
 * (kernel/bpf/verifier.c). Retrying alone would not do, because on a slow machine a signal may
 * interrupt every attempt.
 */
function loadProgram(attributes: Buffer, keep: readonly Uint8Array[]): number {
  for (let attempt = 1; ; attempt++) {
    try {
      return withoutSignals(() => bpf(Command.programLoad, attributes, 'load a BPF program', keep));
    } catch (error) {
      const interrupted = error instanceof KernelError && error.errno === Errno.EAGAIN;
      if (!interrupted || attempt >= LOAD_ATTEMPTS) throw error;
    }
  }
}

/** Keeps alive the buffers that the current call's attributes point to. */
const inFlight: { buffers: readonly Uint8Array[] } = { buffers: [] };

/** @param keep the buffers whose addresses `attributes` holds: they must outlive the call. */
function bpf(
  command: number,
  attributes: Buffer,
  what: string,
  keep: readonly Uint8Array[] = [],
): number {
  inFlight.buffers = keep;
  return check(syscallBpf(syscallNumber(), command, attributes, attributes.length), what);
}

function syscallNumber(): number {
  const number = SYSCALL_NUMBERS[process.arch];
  if (number !== undefined) return number;
  throw new OperatingError({
    code: 'no-ebpf',
    message: `eBPF is not supported on the CPU architecture ${process.arch}`,
  });
}
