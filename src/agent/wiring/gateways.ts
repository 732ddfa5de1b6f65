/** Wires the routing of replies through the pools' gateways. */
import { LinuxGateways } from '../../linux/gateway/gateway.ts';
import { Gateways } from '../../services/gateway/gateways.ts';
import type { Components } from './components.ts';

export function wireGateways(c: Components): Gateways {
  const { clock, log, config } = c.deps;
  return new Gateways({
    clock,
    log,
    selfId: config.node.id,
    kernel: new LinuxGateways(),
    state: () => c.node.view().state,
    places: () => c.member.serviceVips.places(),
    ipOf: c.addresses.ipOf,
  });
}
