/** Stands in for a CNI's eBPF program: returns TC_ACT_OK, so no later program sees the frame. */
import { loadClassifier } from '../../src/linux/bpf/syscall.ts';

/** `r0 = 0` */
export const CLEAR_R0: Buffer = Buffer.from('b700000000000000', 'hex');
export const EXIT: Buffer = Buffer.from('9500000000000000', 'hex');

export function loadForeignProgram(name = 'foreign'): number {
  return loadClassifier(Buffer.concat([CLEAR_R0, EXIT]), name);
}
