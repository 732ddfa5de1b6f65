/**
 * `node bench/bgp-stale-routes.ts`: how long FRR and BIRD keep the route of a host that does not
 * return, with and without graceful restart and BFD. The router keeps its carrier.
 */
import { RESTART_MS } from '../src/cluster/spec/graceful-restart.ts';
import { startAnnouncer, waitForSession } from '../test/lab/harness/bgp-announcer.ts';
import { BgpRouter, peerOf, type RouterKind } from '../test/lab/harness/bgp-router.ts';
import { lasting, monotonicMs } from '../test/lab/harness/clock.ts';
import type { Host } from '../test/lab/harness/host.ts';
import { createLab } from '../test/lab/harness/lab.ts';
import { shell } from '../test/lab/harness/proxied-cluster.ts';
import { duration, table } from '../test/lab/harness/story.ts';

const LIMIT_MS = 3 * RESTART_MS;
const SETTLE_MS = 2_000;
/** Each sequence runs on two hosts, one with BFD. A host's agent stops only in its last event. */
const sequences = [
  [
    { name: 'power loss, no graceful restart', isGraceful: false, stops: false, halts: true },
    { name: 'uninstall', isGraceful: true, stops: true, halts: false },
  ],
  [
    { name: 'power loss', isGraceful: true, stops: false, halts: true },
    { name: 'stop, then power loss', isGraceful: true, stops: true, halts: true },
  ],
] as const;

async function measureHost(router: BgpRouter, host: Host, at: number): Promise<string[][]> {
  const [address, hasBfd] = [`10.77.1.${at}`, at % 2 === 0];
  const announcer = await startAnnouncer(host);
  await announcer.request('routes', [{ address, attributes: {} }]);
  await announcer.request('endRestart', null);
  const rows: string[][] = [];
  for (const { name, isGraceful, stops, halts } of sequences[at >> 1] ?? []) {
    const bfd = hasBfd ? { intervalMs: 300, multiplier: 3 } : undefined;
    const restartMs = isGraceful ? RESTART_MS : undefined;
    await announcer.request('peers', [{ ...peerOf(host), bfd, restartMs }]);
    await lasting(SETTLE_MS);
    await waitForSession(announcer, { state: 'established', bfd: hasBfd ? 'up' : 'off' });
    await router.waitFor(address, [host.name]);
    await lasting(SETTLE_MS);
    if (stops) await announcer.request('restart', null);
    if (halts) await shell(host, 'tc qdisc add dev eth0 root pfifo limit 0');
    const startedAt = monotonicMs();
    const elapsedMs = (): number => monotonicMs() - startedAt;
    while ((await router.nextHops(address)).length > 0 && elapsedMs() < LIMIT_MS)
      await lasting(stops ? 500 : 50);
    rows.push([router.kind, name, hasBfd ? '3 × 300 ms' : 'off', duration(elapsedMs())]);
    if (halts) await shell(host, 'tc qdisc del dev eth0 root');
  }
  return rows;
}

async function measure(kind: RouterKind): Promise<string[][]> {
  await using lab = await createLab({ hosts: 2 * sequences.length, routed: true });
  const router = await BgpRouter.start(lab, kind, (config) =>
    config.replace(/^.*10\.78\.3\.2.*\n/m, (line) => line + line.replaceAll('3', '4')),
  );
  return (await Promise.all(lab.hosts.map((host, at) => measureHost(router, host, at)))).flat();
}

const rows = await Promise.all([measure('frr'), measure('bird')]);
console.log(table([['router', 'event', 'BFD', 'route kept for'], ...rows.flat().sort()]));
