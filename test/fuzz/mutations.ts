/**
 * Ways to damage a valid input. Changes of raw bytes mostly end at a parser's first check, so there
 * are also changes that keep the syntax of protobuf, of JSON or of a text file intact.
 */
import { BinaryReader, BinaryWriter, WireType } from '@bufbuild/protobuf/wire';
import { intBetween, type Prng, pick } from '../../src/base/prng.ts';
import { json, type Mutation } from './target.ts';

export const MAX_INPUT_BYTES = 64 * 1024;

const edgeBytes = [0, 1, 2, 4, 0x0f, 0x10, 0x20, 0x40, 0x7f, 0x80, 0xfe, 0xff];
const edgeNumbers = [0, 1, 2, 3, 13, 255, 256, 65_535, 65_536, 2 ** 31, 2 ** 32, 2 ** 53, -1];
const edgeWords = [
  ...['', ' ', '"', "'", '\\', '{', '}', ';', ',', ':', '/', '*', '-', '#', '$', '%', '(', '['],
  ...['__proto__', 'constructor', 'toString', 'true', 'null', '\0', '\u001b', '\u{1f600}'],
  ...['0', '-1', '1.5', '1e400', '65536', '99999999999999999999', '0s', '1ms', '9999d'],
  ...['::', '0.0.0.0', '0.0.0.0/0', '::/0', '255.255.255.255', '192.0.2.9-192.0.2.1', 'fe80::1%a'],
  ...['2001:db8::1', '2001:db8::/64', '192.0.2.1-2001:db8::1', '192.0.2.0/33', 'a.test'],
];
const edgeValues: readonly unknown[] = [null, true, false, 0.5, [], {}, [null], [[]], [{}]];

function spliced(input: Buffer, at: number, removed: number, added: Uint8Array): Buffer {
  return Buffer.concat([input.subarray(0, at), added, input.subarray(at + removed)]);
}

export const changeBytes: Mutation = (input, random) => {
  const at = intBetween(random, 0, input.length);
  const length = intBetween(random, 1, pick(random, [2, 8, 64]));
  const noise = (): Buffer => Buffer.from(Array.from({ length }, () => intBetween(random, 0, 255)));
  const from = intBetween(random, 0, input.length);
  return pick(random, [
    () => spliced(input, at, 1, Buffer.of((input[at] ?? 0) ^ (1 << intBetween(random, 0, 7)))),
    () => spliced(input, at, 1, Buffer.of((input[at] ?? 0) + pick(random, [-1, 1]))),
    () => spliced(input, at, 1, Buffer.of(pick(random, edgeBytes))),
    () => spliced(input, at, length, Buffer.alloc(length, pick(random, [0, 0xff]))),
    () => spliced(input, at, length, noise()),
    () => spliced(input, at, 0, noise()),
    () => spliced(input, at, length, Buffer.of()),
    () => spliced(input, at, 0, input.subarray(from, from + length)),
    () => Buffer.from(input.subarray(0, at)),
  ])();
};

/** Repeats a short piece many times, which shows deep recursion and quadratic time. */
export const repeatPiece: Mutation = (input, random) => {
  const at = intBetween(random, 0, input.length);
  const piece = input.subarray(at, at + intBetween(random, 1, pick(random, [1, 4, 16, 64])));
  const copies = Math.floor(Math.max(0, MAX_INPUT_BYTES - input.length) / (piece.length || 1));
  return spliced(input, at, 0, Buffer.concat(Array(copies).fill(piece)));
};

/** Replaces, inserts and moves the words and lines of a text. */
export function changeText(vocabulary: readonly string[]): Mutation {
  return (input, random) => {
    const separator = pick(random, [/(?<=\n)/, /(?=\s)/, /\b/]);
    const parts = String(input).split(separator);
    const word = (): string => pick(random, random() < 0.5 ? vocabulary : edgeWords);
    const added = pick(random, [
      () => '',
      () => pick(random, parts),
      word,
      () => ` ${word()}`,
      () => ` ${word()} ${word()}\n`,
    ])();
    parts.splice(intBetween(random, 0, parts.length), intBetween(random, 0, 1), added);
    return Buffer.from(parts.join(''));
  };
}

/** Replaces, adds or removes one value of a JSON document. JSON is also valid YAML. */
export function changeJson(vocabulary: readonly string[] = edgeWords): Mutation {
  return (input, random) => {
    const places: { readonly parent: Record<string, unknown>; readonly key: string }[] = [];
    let document: unknown;
    try {
      document = JSON.parse(String(input), function (key, value: unknown) {
        places.push({ parent: this, key });
        return value;
      });
    } catch {
      return changeBytes(input, random);
    }
    const [{ parent, key }, other] = [pick(random, places), pick(random, places)];
    const copy = [structuredClone(other.parent[other.key])];
    const choices = [edgeValues, edgeNumbers, edgeWords, vocabulary, copy, [undefined]];
    const value = pick(random, pick<readonly unknown[]>(random, choices));
    const newKey = Array.isArray(parent) ? String(parent.length) : pick(random, vocabulary);
    // An assignment to `__proto__` would not make a key.
    Object.defineProperty(parent, random() < 0.7 ? key : newKey, { value, enumerable: true });
    return json(document);
  };
}

interface ProtobufField {
  readonly number: number;
  readonly type: WireType;
  /** With its length prefix, if its type has one. */
  readonly value: Uint8Array;
}

/** Replaces, adds or removes one field of a protobuf message, at any depth. */
export const changeProtobuf: Mutation = (input, random) => {
  const fields = fieldsOf(input);
  if (fields === null) return changeBytes(input, random);
  const at = intBetween(random, 0, fields.length);
  const field = fields[at];
  if (field?.type === WireType.LengthDelimited && random() < 0.7) {
    const inner = changeProtobuf(Buffer.from(new BinaryReader(field.value).bytes()), random);
    fields[at] = { ...field, value: new BinaryWriter().bytes(inner).finish() };
  } else if (random() < 0.2) {
    fields.splice(at, 1);
  } else {
    fields.splice(at, 1, anyField(field?.number ?? intBetween(random, 1, 24), random));
  }
  const writer = new BinaryWriter();
  for (const { number, type, value } of fields) writer.tag(number, type).raw(value);
  return Buffer.from(writer.finish());
};

function anyField(number: number, random: Prng): ProtobufField {
  const writer = new BinaryWriter();
  const type = pick(random, [WireType.Varint, WireType.LengthDelimited, WireType.Bit64]);
  if (type === WireType.Varint) writer.int64(BigInt(pick(random, edgeNumbers)));
  else if (type === WireType.Bit64) writer.double(pick(random, [Number.NaN, Infinity, -1, 0.5]));
  else writer.string(random() < 0.5 ? '' : pick(random, edgeWords));
  return { number, type, value: writer.finish() };
}

/** Null if the bytes are not a protobuf message. */
function fieldsOf(input: Buffer): ProtobufField[] | null {
  const reader = new BinaryReader(input);
  const fields: ProtobufField[] = [];
  try {
    while (reader.pos < reader.len) {
      const [number, type] = reader.tag();
      fields.push({ number, type, value: reader.skip(type, number) });
    }
    return fields;
  } catch {
    return null;
  }
}
