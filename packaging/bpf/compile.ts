/** Compiles eBPF C sources into TypeScript modules, which are committed: users need no compiler. */
import { execFileSync } from 'node:child_process';
import { globSync } from 'node:fs';
import { basename, dirname, join, relative } from 'node:path';
import { fileURLToPath } from 'node:url';
import { INSTRUCTION_BYTES } from '../../src/linux/bpf/loader.ts';
import { type ElfFunction, readFunctions, records } from './elf.ts';

const root = fileURLToPath(new URL('../..', import.meta.url));

const CLANG = join(import.meta.dirname, 'clang.sh');
const FLAGS: readonly string[] = [
  '--target=bpfel',
  // v3 spills 32-bit registers, which breaks rule 1 in common.h.
  '-mcpu=v2',
  '-O2',
  '-ffreestanding',
  '-fno-strict-aliasing',
  '-fno-jump-tables',
  // Merging loads from two branches computes context pointers, which the verifier rejects.
  '-mllvm',
  '-sink-common-insts=false',
  '-Wall',
  '-Wextra',
  '-Werror',
];

/** BPF_ST and BPF_STX of 4, 2 and 1 bytes. */
const NARROW_STORES: readonly number[] = [0x62, 0x63, 0x6a, 0x6b, 0x72, 0x73];
/** BPF_ATOMIC of 4 and 8 bytes. Linux 5.10 supports only operation 0, a plain add. */
const ATOMICS: readonly number[] = [0xc3, 0xdb];
const FRAME_POINTER = 10;

export function listSources(): string[] {
  return globSync('{src,test}/**/*.bpf.c', { cwd: root }).map((path) => join(root, path));
}

export function generatedPath(source: string): string {
  return join(dirname(source), 'gen', `${basename(source, '.bpf.c')}.ts`);
}

/** Returns the text of the module, which exports `fooBarProgram` for a C function `foo_bar`. */
export function compile(source: string): string {
  const object = execFileSync(CLANG, [...FLAGS, '-c', source, '-o', '-']);
  const programs = readFunctions(object);
  for (const program of programs) {
    checkStackStores(program, source);
    checkAtomics(program);
  }
  const loader = relative(dirname(generatedPath(source)), join(root, 'src/linux/bpf/loader.ts'));
  return `// Generated from ${basename(source)} by \`npm run bpf\`. Do not edit.
import type { CompiledProgram } from '${loader}';
${programs.map(render).join('')}`;
}

function checkStackStores({ name, code }: ElfFunction, source: string): void {
  const offsets = records(code, INSTRUCTION_BYTES)
    .filter((instruction) => NARROW_STORES.includes(instruction.readUInt8(0)))
    .filter((instruction) => (instruction.readUInt8(1) & 0xf) === FRAME_POINTER)
    .map((instruction) => `r10 - ${-instruction.readInt16LE(2)}`);
  if (offsets.length === 0) return;
  throw new Error(
    `${name} stores less than 64 bits to the stack (${offsets.join(', ')}); see common.h. ` +
      `To find the source lines, run: ${CLANG} ${FLAGS.join(' ')} -g -S -o - ${source}`,
  );
}

function checkAtomics({ name, code }: ElfFunction): void {
  for (const instruction of records(code, INSTRUCTION_BYTES)) {
    if (ATOMICS.includes(instruction.readUInt8(0)) && instruction.readInt32LE(4) !== 0) {
      throw new Error(`${name} has an atomic operation that Linux 5.10 lacks: use atomic_add()`);
    }
  }
}

function render({ name, code, references }: ElfFunction): string {
  const identifier = name.replaceAll(/_(.)/g, (_, letter: string) => letter.toUpperCase());
  const maps = [...Map.groupBy(references, ({ symbol }) => symbol)];
  const mapNames = maps.map(([map]) => `'${map}'`).join(' | ') || 'never';
  const relocations = maps.map(([map, uses]) => {
    return `    ${map}: [${uses.map(({ offset }) => offset / INSTRUCTION_BYTES).join(', ')}],\n`;
  });
  const words = records(code, INSTRUCTION_BYTES).map(
    (instruction, index) => `${index % 5 === 0 ? '\n' : ' '}${instruction.toString('hex')}`,
  );
  return `
export const ${identifier}Program: CompiledProgram<${mapNames}> = {
  relocations: {
${relocations.join('')}  },
  instructions: \`${words.join('')}\`,
};
`;
}
