/**
 * Lets this host receive a frame that it sends. A switch does not return a broadcast to its sender,
 * so a program that answers ARP on this host would otherwise never see this host's probes.
 */
import { OperatingError } from '../../base/errors.ts';
import { relocate } from '../bpf/loader.ts';
import { loadClassifier, testRun } from '../bpf/syscall.ts';
import { loopbackProgram } from './gen/loopback.ts';

/** The eBPF program. It is loaded on first use, and stays loaded until the process exits. */
let program: number | undefined;

export function loopBack(index: number, frame: Uint8Array): void {
  program ??= loadClassifier(relocate(loopbackProgram, {}), 'holdfast_loop');
  const padding = Buffer.alloc(8);
  padding.writeUInt32LE(index);
  const { verdict } = testRun(program, Buffer.concat([frame, padding]));
  if (verdict === 0) return;
  const message = `interface ${index} did not accept a frame from this host (error ${verdict})`;
  throw new OperatingError({ code: 'probe-failed', message });
}
