/**
 * An assembler for the few eBPF instructions that fence and steering need (RFC 9669, linux/bpf.h).
 * A program is a list of instructions and labels; jumps name their label and are resolved here.
 *
 * The frame is written in whole slots of eight bytes. The verifier takes what was stored at the
 * start of a slot for a saved register, and many kernels (6.1 is one) let nobody without
 * CAP_PERFMON change a part of it. A helper that fills memory does so byte by byte, so the slots
 * that it fills are its own.
 */
import { assert, defined } from '../../base/assert.ts';

/** r0 is the result, r1–r5 are arguments, r6–r9 survive calls, r10 is the frame. */
export type Register = 0 | 1 | 2 | 3 | 4 | 5 | 6 | 7 | 8 | 9 | 10;

interface Instruction {
  readonly code: number;
  readonly to: Register;
  readonly from: number;
  readonly offset: number;
  /** A jump's target, instead of `offset`. */
  readonly target: string | null;
  readonly immediate: number;
  /** Takes two slots; the second one is empty. */
  readonly wide: boolean;
  /** The part of the frame that a helper fills. */
  readonly fills: Extent | null;
}

interface Extent {
  readonly offset: number;
  readonly bytes: number;
}

/** An instruction, or the name of the place where it stands. */
export type Line = Instruction | string;

const INSTRUCTION_BYTES = 8;
/** Tells a wide load that its immediate is a map's descriptor (BPF_PSEUDO_MAP_FD). */
const PSEUDO_MAP_FD = 1;
const FRAME: Register = 10;
const SLOT_BYTES = 8;
const STORE_LONG = 0x7b;
const STORE_LONG_VALUE = 0x7a;

const NOTHING: Omit<Instruction, 'code'> = {
  to: 0,
  from: 0,
  offset: 0,
  target: null,
  immediate: 0,
  wide: false,
  fills: null,
};

function line(code: number, parts: Partial<Omit<Instruction, 'code'>>): Instruction {
  return { code, ...NOTHING, ...parts };
}

export const move = (to: Register, from: Register): Line => line(0xbf, { to, from });
export const moveValue = (to: Register, immediate: number): Line => line(0xb7, { to, immediate });
export const addValue = (to: Register, immediate: number): Line => line(0x07, { to, immediate });
export const add = (to: Register, from: Register): Line => line(0x0f, { to, from });
export const subtract = (to: Register, from: Register): Line => line(0x1f, { to, from });
export const or = (to: Register, from: Register): Line => line(0x4f, { to, from });
export const orValue = (to: Register, immediate: number): Line => line(0x47, { to, immediate });
export const andValue = (to: Register, immediate: number): Line => line(0x57, { to, immediate });
export const xor = (to: Register, from: Register): Line => line(0xaf, { to, from });
/** By a number of 31 bits; the product keeps its low 64. */
export const multiplyValue = (to: Register, immediate: number): Line =>
  line(0x27, { to, immediate });
export const shiftLeft = (to: Register, bits: number): Line => line(0x67, { to, immediate: bits });
export const shiftRight = (to: Register, bits: number): Line => line(0x77, { to, immediate: bits });
export const shiftRightBy = (to: Register, from: Register): Line => line(0x7f, { to, from });
/** Between the network's order of two bytes and the machine's. */
export const swapTwoBytes = (to: Register): Line => line(0xdc, { to, immediate: 16 });
export const loadByte = (to: Register, from: Register, offset: number): Line =>
  line(0x71, { to, from, offset });
export const loadHalf = (to: Register, from: Register, offset: number): Line =>
  line(0x69, { to, from, offset });
export const loadWord = (to: Register, from: Register, offset: number): Line =>
  line(0x61, { to, from, offset });
export const loadLong = (to: Register, from: Register, offset: number): Line =>
  line(0x79, { to, from, offset });
/** Into the frame. */
export const storeLong = (offset: number, from: Register): Line =>
  line(STORE_LONG, { to: FRAME, offset, from });
export const storeLongValue = (offset: number, immediate: number): Line =>
  line(STORE_LONG_VALUE, { to: FRAME, offset, immediate });
/** Into a field of four bytes, of the packet's description for one. */
export const storeWord = (to: Register, offset: number, from: Register): Line =>
  line(0x63, { to, from, offset });
/** Adds `from` to the 64-bit number in memory, atomically. */
export const atomicAdd = (to: Register, offset: number, from: Register): Line =>
  line(0xdb, { to, from, offset });
export const loadMap = (to: Register, fd: number): Line =>
  line(0x18, { to, from: PSEUDO_MAP_FD, immediate: fd, wide: true });
export const call = (helper: number): Line => line(0x85, { immediate: helper });
/** Has a helper fill a part of the frame, which its third and fourth arguments name. */
export const callToFill = (helper: number, offset: number, bytes: number): Line[] => [
  move(3, FRAME),
  addValue(3, offset),
  moveValue(4, bytes),
  line(0x85, { immediate: helper, fills: { offset, bytes } }),
];
export const exit = (): Line => line(0x95, {});
export const jump = (target: string): Line => line(0x05, { target });
export const jumpIfEqual = (to: Register, immediate: number, target: string): Line =>
  line(0x15, { to, immediate, target });
export const jumpIfNot = (to: Register, immediate: number, target: string): Line =>
  line(0x55, { to, immediate, target });
/** Jumps if any of these bits is set. */
export const jumpIfAny = (to: Register, bits: number, target: string): Line =>
  line(0x45, { to, immediate: bits, target });
/** Jumps if two registers are equal. */
export const jumpIfSame = (to: Register, from: Register, target: string): Line =>
  line(0x1d, { to, from, target });
/** Unsigned. */
export const jumpIfLess = (to: Register, from: Register, target: string): Line =>
  line(0xad, { to, from, target });

/** An IPv4 address in a register → the second half of ::ffff:a.b.c.d. */
export function mapIpv4(register: Register): Line[] {
  return [shiftLeft(register, 16), orValue(register, 0xffff), shiftLeft(register, 16)];
}

/**
 * How the slots begin that helpers fill. Without CAP_PERFMON no one way suits all kernels: Linux
 * 7.3 lets nobody read there unless the program has written first, and older ones may take such a
 * zero for a saved register.
 */
export type Buffers = 'untouched' | 'zeroed';

export function assemble(body: readonly Line[], buffers: Buffers = 'untouched'): Buffer {
  checkFrame(body);
  const zeroed = buffers === 'zeroed' ? [...filledSlots(body)] : [];
  const lines = [...zeroed.map((slot) => storeLongValue(slot, 0)), ...body];
  const places = new Map<string, number>();
  let slots = 0;
  for (const entry of lines) {
    if (typeof entry === 'string') places.set(entry, slots);
    else slots += entry.wide ? 2 : 1;
  }
  const program = Buffer.alloc(slots * INSTRUCTION_BYTES);
  let slot = 0;
  for (const entry of lines) {
    if (typeof entry === 'string') continue;
    const { target } = entry;
    const offset =
      target === null ? entry.offset : defined(places.get(target), `label ${target}`) - slot - 1;
    const at = slot * INSTRUCTION_BYTES;
    program.writeUInt8(entry.code, at);
    program.writeUInt8((entry.from << 4) | entry.to, at + 1);
    program.writeInt16LE(offset, at + 2);
    program.writeInt32LE(entry.immediate | 0, at + 4);
    slot += entry.wide ? 2 : 1;
  }
  return program;
}

/** Sees to it that no slot of the frame is ever changed in part. */
function checkFrame(lines: readonly Line[]): void {
  const instructions = lines.filter((entry) => typeof entry !== 'string');
  const slots = instructions
    .filter(({ code }) => code === STORE_LONG || code === STORE_LONG_VALUE)
    .map(({ offset }) => offset);
  const within = slots.find((slot) => slot % SLOT_BYTES !== 0);
  assert(within === undefined, `a store to the frame at ${within} is none to a whole slot`);
  const filled = filledSlots(lines);
  const shared = slots.find((slot) => filled.has(slot));
  assert(shared === undefined, `a helper fills the slot at ${shared}, which is stored to`);
}

function filledSlots(lines: readonly Line[]): ReadonlySet<number> {
  const slots = new Set<number>();
  for (const entry of lines) {
    if (typeof entry === 'string' || entry.fills === null) continue;
    const { offset, bytes } = entry.fills;
    const first = Math.floor(offset / SLOT_BYTES) * SLOT_BYTES;
    for (let slot = first; slot < offset + bytes; slot += SLOT_BYTES) slots.add(slot);
  }
  return slots;
}
