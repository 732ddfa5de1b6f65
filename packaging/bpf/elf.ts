/** Reads functions and their map references from a little-endian ELF64 object file (elf(5)). */
import { defined } from '../../src/base/assert.ts';

export interface ElfFunction {
  readonly name: string;
  readonly code: Buffer;
  /** References to external symbols, by byte offset in `code`. */
  readonly references: readonly { readonly symbol: string; readonly offset: number }[];
}

interface Section {
  readonly type: number;
  readonly data: Buffer;
  readonly link: number;
  readonly info: number;
}

interface ElfSymbol {
  readonly name: string;
  readonly type: number;
  readonly section: number;
  readonly start: number;
  readonly size: number;
}

const SHT_SYMTAB = 2;
const SHT_REL = 9;
const SHN_UNDEF = 0;
const STT_FUNC = 2;
const R_BPF_64_64 = 1;
const SECTION_HEADER_BYTES = 64;
const SYMBOL_BYTES = 24;
const RELOCATION_BYTES = 16;

/** @throws if a function refers to anything but an external variable */
export function readFunctions(file: Buffer): ElfFunction[] {
  const sections = readSections(file);
  const symbols = readSymbols(sections);
  return symbols
    .filter(({ type }) => type === STT_FUNC)
    .map(({ name, section, start, size }) => {
      const references = sections
        .filter(({ type, info }) => type === SHT_REL && info === section)
        .flatMap(({ data }) => records(data, RELOCATION_BYTES))
        .map((record) => {
          const symbol = defined(symbols[record.readUInt32LE(12)], 'a relocated symbol');
          if (record.readUInt32LE(8) !== R_BPF_64_64 || symbol.section !== SHN_UNDEF) {
            throw new Error(
              `${name} refers to ${symbol.name || 'static data or code'}, which is not a map: ` +
                'use __always_inline functions and no global variables',
            );
          }
          return { symbol: symbol.name, offset: u64(record, 0) - start };
        })
        .filter(({ offset }) => offset >= 0 && offset < size);
      const { data } = defined(sections[section], `the section of ${name}`);
      return { name, code: data.subarray(start, start + size), references };
    });
}

function readSections(file: Buffer): Section[] {
  const [start, count] = [u64(file, 40), file.readUInt16LE(60)];
  const headers = file.subarray(start, start + count * SECTION_HEADER_BYTES);
  return records(headers, SECTION_HEADER_BYTES).map((header) => ({
    type: header.readUInt32LE(4),
    data: file.subarray(u64(header, 24), u64(header, 24) + u64(header, 32)),
    link: header.readUInt32LE(40),
    info: header.readUInt32LE(44),
  }));
}

function readSymbols(sections: readonly Section[]): ElfSymbol[] {
  const table = defined(
    sections.find(({ type }) => type === SHT_SYMTAB),
    'the symbol table',
  );
  const names = defined(sections[table.link], 'the string table').data;
  return records(table.data, SYMBOL_BYTES).map((record) => {
    const nameStart = record.readUInt32LE(0);
    return {
      name: names.toString('latin1', nameStart, names.indexOf(0, nameStart)),
      type: record.readUInt8(4) & 0xf,
      section: record.readUInt16LE(6),
      start: u64(record, 8),
      size: u64(record, 16),
    };
  });
}

/** Splits a table into its fixed-size entries. */
export function records(data: Buffer, size: number): Buffer[] {
  return Array.from({ length: data.length / size }, (_, i) =>
    data.subarray(i * size, (i + 1) * size),
  );
}

function u64(data: Buffer, offset: number): number {
  return Number(data.readBigUInt64LE(offset));
}
