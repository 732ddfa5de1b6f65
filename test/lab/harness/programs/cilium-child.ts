/**
 * The processes of ../cilium.ts. In a pod, this answers each line on port 80 with the node's name.
 * On a node, it does the same on port 443 with a transparent socket, like Envoy. There it also
 * attaches cilium.bpf.c, and pins that program's maps where Cilium does.
 */
import { once } from 'node:events';
import { createServer } from 'node:net';
import { relocate } from '../../../../src/linux/bpf/loader.ts';
import { attachTcxFirst, loadClassifier, Tcx } from '../../../../src/linux/bpf/syscall.ts';
import { check, interfaceIndex, setSocketOption } from '../../../../src/linux/libc.ts';
import { addEntries, type Entries, pinTables } from '../cilium-tables.ts';
import { ciliumProgram } from './gen/cilium.ts';
import { serveStation, stationConfig } from './station-child.ts';

export interface CiliumConfig {
  readonly name: string;
  readonly place: 'node' | 'pod';
}

const [SOL_IPV6, IPV6_TRANSPARENT] = [41, 75];
const { name, place } = stationConfig<CiliumConfig>();

const server = createServer({ noDelay: true }, (socket) => {
  socket.on('data', () => socket.write(`${name}\n`)).on('error', () => undefined);
});
await once(server.listen({ host: '::', port: place === 'pod' ? 80 : 443 }), 'listening');

if (place === 'node') {
  const { fd } = Reflect.get(server, '_handle') as { fd: number };
  check(setSocketOption(fd, SOL_IPV6, IPV6_TRANSPARENT, Buffer.of(1, 0, 0, 0), 4), 'set an option');
  // `ip netns exec` has given this process its own mounts, so nothing outlasts the lab.
  const maps = pinTables();
  const program = loadClassifier(relocate(ciliumProgram, maps), 'lab_cilium');
  attachTcxFirst(interfaceIndex('eth0'), program, Tcx.ingress);
  serveStation({ addEntries: (entries) => addEntries(maps, entries as Entries) });
} else {
  serveStation({});
}
