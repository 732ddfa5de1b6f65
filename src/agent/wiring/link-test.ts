/** Wires the link self-test. */
import { findVip } from '../../cluster/spec/vip-index.ts';
import { PathMonitor } from '../../link-test/monitor.ts';
import { Tester } from '../../link-test/tester.ts';
import { createLinkTestHost } from '../../linux/packets/link-test-socket.ts';
import type { Components } from './components.ts';

export function wireLinkTester(c: Components): Tester {
  const { clock, config } = c.deps;
  return new Tester({
    clock,
    selfId: config.node.id,
    members: () => c.node.view().state.members,
    host: createLinkTestHost(),
    linksOf: (vips) => {
      const { spec } = c.node.view().state;
      const placed = new Map(c.vips.placed().map((vip) => [vip.address, vip.interface]));
      const isOwn = ({ address }: { readonly address: string }): boolean =>
        !address.startsWith('fe80:') && findVip(spec.vips, address) === undefined;
      const links = c.table.links();
      return vips.map(({ address, pool }) => {
        const name = spec.pools?.some((it) => it.name === pool)
          ? c.member.serviceVips.places().place(address, pool).interface
          : placed.get(address);
        const link = links.find((it) => it.name === name);
        return link && { ...link, addresses: link.addresses.filter(isOwn) };
      });
    },
  });
}

export function wirePathMonitor(c: Components): PathMonitor {
  const { clock, log } = c.deps;
  return new PathMonitor({
    clock,
    log,
    rng: c.random,
    node: c.node,
    reachable: () => c.rpc.peers().flatMap(({ id, connected }) => (connected ? id : [])),
    operationsOf: (id) => c.rpc.operationsOf(id),
  });
}
