/** Links a compiled eBPF program (see packaging/bpf) to the maps that the agent has created. */

export interface CompiledProgram<MapName extends string> {
  /** The instructions in hexadecimal, separated by white space. */
  readonly instructions: string;
  /** For each map, the indexes of the instructions that load its address. */
  readonly relocations: Readonly<Record<MapName, readonly number[]>>;
}

/** struct bpf_insn: opcode, two 4-bit registers, 16-bit offset, 32-bit immediate. */
export const INSTRUCTION_BYTES = 8;
const BPF_PSEUDO_MAP_FD = 1;

/** Returns loadable instructions that refer to the given map descriptors. */
export function relocate<MapName extends string>(
  program: CompiledProgram<MapName>,
  maps: Readonly<Record<NoInfer<MapName>, number>>,
): Buffer {
  const code = Buffer.from(program.instructions.replaceAll(/\s/g, ''), 'hex');
  for (const name in program.relocations) {
    for (const index of program.relocations[name]) {
      const offset = index * INSTRUCTION_BYTES;
      code.writeUInt8(code.readUInt8(offset + 1) | (BPF_PSEUDO_MAP_FD << 4), offset + 1);
      code.writeInt32LE(maps[name], offset + 4);
    }
  }
  return code;
}
