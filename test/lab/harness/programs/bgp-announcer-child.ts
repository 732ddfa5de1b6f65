/** The agent's side of the real BGP process, controlled by a test instead of a cluster. */

import { systemClock } from '../../../../src/base/clock.ts';
import { silentLogger } from '../../../../src/base/log.ts';
import { rawNow } from '../../../../src/linux/process/clock.ts';
import { BgpProcess } from '../../../../src/routing/agent/bgp-process.ts';
import type { BgpPeer, BgpRoute } from '../../../../src/routing/bgp/ports.ts';
import { serveStation, takePrecedence } from './station-child.ts';

const clock = systemClock(rawNow);
const bgp = new BgpProcess({ clock, log: silentLogger, onChange: () => undefined });

takePrecedence();
serveStation({
  peers: (peers) => bgp.setPeers(peers as BgpPeer[]),
  routes: (routes) => bgp.setRoutes('test', routes as BgpRoute[]),
  renew: (forMs) => bgp.renew('test', clock.now() + (forMs as number)),
  gracefulShutdown: (isOn) => bgp.setGracefulShutdown(isOn as boolean),
  endRestart: () => bgp.endRestart(),
  restart: () => {
    bgp.beginRestart();
    return bgp.stop();
  },
  sessions: () => bgp.sessions(),
});
