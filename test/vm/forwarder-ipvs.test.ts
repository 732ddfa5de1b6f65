/** The whole forwarder suite on IPVS. */

import { IpvsForwarder } from '../../src/linux/ipvs/forwarder.ts';
import { forwarderSuite } from '../conformance/forwarder-suite.ts';
import { createNetwork, type Network } from '../conformance/forwarder-world.ts';
import { run } from '../conformance/netns.ts';
import { AT_ONCE, assertInside, MANY, PATIENCE_MS } from './inside.ts';

assertInside();
let network: Network;

forwarderSuite({
  name: 'ipvs',
  endsOwnIdleOnly: true,
  nudges: true,
  schedulers: ['round-robin', 'weighted', 'least-connections', 'source-hash'],
  protocols: ['tcp', 'udp'],
  keepsPorts: true,
  // The kernel sums its per-CPU counters every 2 s.
  countsLateMs: 4_000,
  many: MANY,
  world: (family) => network.world(family),
  open: async () => {
    run('modprobe ip_vs');
    network = await createNetwork(() => new IpvsForwarder(), {
      atOnce: AT_ONCE,
      patienceMs: PATIENCE_MS,
    });
  },
  close: () => network.close(),
});
