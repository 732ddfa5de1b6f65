/**
 * The part of `make bench-ipvs` that runs in the test VM: this process sets the real forwarders on
 * their hosts. Each round is a line that begins with `measured`.
 */
import { slotsOf } from '../../src/lb/kernel/slots.ts';
import type { Forwarder } from '../../src/lb/ports.ts';
import { IpvsForwarder } from '../../src/linux/ipvs/forwarder.ts';
import { NftForwarder } from '../../src/linux/nftables/forwarder.ts';
import { enterNamespace, forwardPackets } from '../../test/conformance/netns.ts';
import { assertInside } from '../../test/vm/inside.ts';
import { Ledger } from '../ledger.ts';
import type { Measurement } from './comparison.ts';
import { addAddress, type Contender, direct, haproxy } from './contenders.ts';
import { createScenes, listening, SERVICE_PORT } from './scene.ts';
import { setting, takeTurns } from './turns.ts';

/** The kernel's path as the agent sets it, with nothing else of the agent. */
function kernelPath(create: () => Forwarder): Contender {
  const forwarder = create();
  return {
    name: forwarder.kind,
    async start({ lab, balancer, servers }) {
      await addAddress(balancer, lab.vip);
      const backends = servers.map((server) => ({
        name: server.name,
        address: server.address,
        port: SERVICE_PORT,
        weight: 1,
        mode: 'masquerade' as const,
      }));
      const frontend = { name: 'service', address: lab.vip, port: SERVICE_PORT } as const;
      const plan = { ...frontend, protocol: 'tcp', scheduler: 'round-robin', backends } as const;
      const leave = enterNamespace(balancer.namespace);
      forwardPackets();
      await forwarder.set([plan]).finally(leave);
      await listening(lab.client, lab.vip, SERVICE_PORT);
      return { address: lab.vip, pids: () => [] };
    },
  };
}

/** Reports results to the host, because the VM's files are not kept. */
class ToldLedger extends Ledger<Measurement> {
  override add(...entries: readonly Measurement[]): void {
    super.add(...entries);
    console.log(`measured ${JSON.stringify(entries)}`);
  }
}

assertInside();
const ipvs = (): Forwarder => new IpvsForwarder();
const nftables = (): Forwarder => new NftForwarder(slotsOf);
const contenders = [direct, haproxy, kernelPath(ipvs), kernelPath(nftables)];
const scenes = await createScenes(contenders);
try {
  await takeTurns(new ToldLedger('ipvs'), {
    scenes,
    contenders,
    rounds: setting('ROUNDS', 10),
    seconds: setting('SECONDS', 2),
    more: async () => ({}),
  });
} finally {
  await scenes[0]?.lab.close();
}
