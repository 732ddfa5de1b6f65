/**
 * The processes of ../cilium.ts. In a pod, this answers each line on port 80 with the node's name.
 * On a node, it does the same on port 443 with a transparent socket, like Envoy. There it also
 * attaches cilium.bpf.c, and pins that program's maps where Cilium does.
 */
import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync } from 'node:fs';
import { createServer } from 'node:net';
import { relocate } from '../../../../src/linux/bpf/loader.ts';
import {
  attachTcxFirst,
  createMap,
  loadClassifier,
  MapType,
  Tcx,
} from '../../../../src/linux/bpf/syscall.ts';
import {
  addressOf,
  check,
  interfaceIndex,
  setSocketOption,
  syscallBpf,
} from '../../../../src/linux/libc.ts';
import { ciliumProgram } from './gen/cilium.ts';
import { serveStation, stationConfig } from './station-child.ts';

export interface CiliumConfig {
  readonly name: string;
  readonly place: 'node' | 'pod';
}

const SYS_BPF = process.arch === 'arm64' ? 280 : 321;
const BPF_OBJ_PIN = 6;
const [SOL_IPV6, IPV6_TRANSPARENT] = [41, 75];
const directory = '/sys/fs/bpf/tc/globals';
const { name, place } = stationConfig<CiliumConfig>();

function pinnedTable(family: number, keyBytes: number): number {
  const shape = { type: MapType.recentlyUsed, keyBytes, valueBytes: 56, maxEntries: 65_536 };
  const map = createMap({ ...shape, name: `cilium_ct${family}` });
  const path = Buffer.from(`${directory}/cilium_ct${family}_global\0`);
  const attributes = Buffer.alloc(16);
  attributes.writeBigUInt64LE(addressOf(path), 0);
  attributes.writeUInt32LE(map, 8);
  check(syscallBpf(SYS_BPF, BPF_OBJ_PIN, attributes, attributes.length), `pin ${path}`);
  return map;
}

const server = createServer({ noDelay: true }, (socket) => {
  socket.on('data', () => socket.write(`${name}\n`)).on('error', () => undefined);
});
await once(server.listen({ host: '::', port: place === 'pod' ? 80 : 443 }), 'listening');

if (place === 'node') {
  const { fd } = Reflect.get(server, '_handle') as { fd: number };
  check(setSocketOption(fd, SOL_IPV6, IPV6_TRANSPARENT, Buffer.of(1, 0, 0, 0), 4), 'set an option');
  // `ip netns exec` has given this process its own mounts, so nothing outlasts the lab.
  execFileSync('mount', ['-t', 'bpf', '-o', 'mode=700', 'bpf', '/sys/fs/bpf']);
  mkdirSync(directory, { recursive: true });
  const maps = { table4: pinnedTable(4, 14), table6: pinnedTable(6, 38) };
  const program = loadClassifier(relocate(ciliumProgram, maps), 'lab_cilium');
  attachTcxFirst(interfaceIndex('eth0'), program, Tcx.ingress);
}
serveStation({});
