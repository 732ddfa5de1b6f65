/** What the assembler refuses, and that the kernel's programs keep to it. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  assemble,
  callToFill,
  exit,
  moveValue,
  storeLongValue,
} from '../../../src/linux/bpf/assembler.ts';
import { fenceProgram } from '../../../src/linux/bpf/fence-program.ts';
import { steeringProgram } from '../../../src/linux/bpf/steering-program.ts';

const LOAD_BYTES = 26;
const end = [moveValue(0, 0), exit()];

test('a slot of the frame is stored to as a whole, or not at all', () => {
  assert.throws(() => assemble([storeLongValue(-12, 0), ...end]), /-12 is none to a whole slot/);
});

test('no helper fills a slot that is stored to, not even a part of it', () => {
  const store = storeLongValue(-16, 0);
  const fill = (offset: number, bytes: number) => [store, ...callToFill(LOAD_BYTES, offset, bytes)];

  for (const [offset, bytes] of [
    [-16, 8],
    [-9, 1],
    [-24, 9],
  ] as const) {
    assert.throws(() => assemble([...fill(offset, bytes), ...end]), /fills the slot at -16/);
  }
  assert.ok(assemble([...fill(-8, 8), ...fill(-24, 8), ...end]).length > 0);
});

/** A store of each width has a code of its own; what is not a whole slot corrupts one. */
const STORES_OF_LESS = [0x62, 0x63, 0x6a, 0x6b, 0x72, 0x73];

test('neither the fence nor the steering stores less than a slot', () => {
  const maps = { vips: 3, members: 9, cells: 4, endpoints: 5, listeners: 6 };
  for (const program of [
    fenceProgram('ingress', maps),
    fenceProgram('egress', maps),
    steeringProgram(maps),
  ]) {
    const codes = Array.from({ length: program.length / 8 }, (_, slot) => program[slot * 8] ?? 0);
    assert.deepEqual(
      codes.filter((code) => STORES_OF_LESS.includes(code)),
      [],
    );
  }
});

test('what helpers fill is zeroed first where that is asked for, each slot once', () => {
  const body = [...callToFill(1, -20, 6), ...callToFill(1, -16, 8)];
  const zeros = assemble([storeLongValue(-24, 0), storeLongValue(-16, 0)]);

  assert.deepEqual(assemble(body, 'zeroed'), Buffer.concat([zeros, assemble(body)]));
});
