/**
 * `make bench-cilium CILIUM=DIR`: failover compared with Cilium's L2 announcements. One worker
 * answers for an address of each, and loses power. The exit status is 1 if Holdfast is slower,
 * or if a new connection fails on the dead worker's pod more than 10 s later.
 *
 *     RUNS=5   how often a worker loses power
 */
import { ciliumDirectory } from '../test/cilium/directory.ts';
import { Scene } from '../test/cilium/scene.ts';
import { measureFailover } from './kubernetes/cilium.ts';

await using scene = await Scene.start(ciliumDirectory(), []);
await scene.use([], 'chart');
const hasMetTargets = await measureFailover(scene, Number(process.env.RUNS ?? 5), console.log);
if (!hasMetTargets) process.exitCode = 1;
