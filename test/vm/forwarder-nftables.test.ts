/** Forwarding by nftables: the whole suite, on Debian's own kernel. */
import { slotsOf } from '../../src/lb/kernel/slots.ts';
import { NftForwarder } from '../../src/linux/nftables/forwarder.ts';
import { forwarderSuite } from '../conformance/forwarder-suite.ts';
import { createNetwork, type Network } from '../conformance/forwarder-world.ts';
import { AT_ONCE, assertInside, MANY, PATIENCE_MS } from './inside.ts';

assertInside();
let network: Network;

forwarderSuite({
  name: 'nftables',
  schedulers: ['round-robin', 'weighted', 'source-hash'],
  protocols: ['tcp', 'udp'],
  keepsPorts: true,
  many: MANY,
  world: (family) => network.world(family),
  open: async () => {
    network = await createNetwork(() => new NftForwarder(slotsOf), {
      atOnce: AT_ONCE,
      patienceMs: PATIENCE_MS,
    });
  },
  close: () => network.close(),
});
