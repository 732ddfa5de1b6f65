/** Writes every kind of table that Holdfast has, with all of its optional sets and rules. */
import { atOnce } from '../../src/base/slices.ts';
import type { Rules } from '../../src/cluster/avoidance.ts';
import { slotsOf } from '../../src/lb/kernel/slots.ts';
import type { ForwardPlan } from '../../src/lb/ports.ts';
import { Avoidance } from '../../src/linux/avoidance/avoidance.ts';
import { gatewayScript } from '../../src/linux/gateway/rules.ts';
import { resetRules } from '../../src/linux/ipvs/reset-rules.ts';
import { ipvsElements } from '../../src/linux/ipvs/rules.ts';
import { ipvsTransactions } from '../../src/linux/ipvs/transactions.ts';
import { WeakHostRule } from '../../src/linux/nftables/arp-rule.ts';
import { catchVips } from '../../src/linux/nftables/caught-vips.ts';
import type { Layout } from '../../src/linux/nftables/fence-layout.ts';
import { FenceTables } from '../../src/linux/nftables/fence-tables.ts';
import { NftForwarder } from '../../src/linux/nftables/forwarder.ts';
import { forwardTable } from '../../src/linux/nftables/forwarding-rules.ts';
import { nft } from '../../src/linux/nftables/nft.ts';
import { createSourceFilter } from '../../src/linux/nftables/source-filter.ts';
import { createNftSteering } from '../../src/linux/nftables/steering.ts';
import { selfTestRules } from '../../src/linux/packets/self-test.ts';
import { type HostedPlan, relayTable } from '../../src/linux/relay/rules.ts';
import { egressScript } from '../../src/linux/responder/egress-rules.ts';
import type { GatewayRoute } from '../../src/vip/gateway.ts';
import type { EgressRule } from '../../src/vip/responder.ts';

/** They must exist. */
export const links = ['eth0', 'eth1'] as const;
const macs = ['02:00:00:00:00:01', '02:00:00:00:00:02'];
const families = [4, 6] as const;
const protocols = ['tcp', 'udp'] as const;
const schedulers = ['round-robin', 'weighted', 'source-hash'] as const;

type Family = (typeof families)[number];

const ip = (family: Family, host: number): string =>
  family === 4 ? `10.1.0.${host}` : `fd01::${host}`;
const pair = (family: Family, first: number): string[] => [
  ip(family, first),
  ip(family, first + 2),
];

/** @param shift gives each port another scheduler */
export function plansOf(shift = 0): ForwardPlan[] {
  return families.flatMap((family) =>
    schedulers.map((scheduler, at) => ({
      name: `${scheduler}${family}`,
      address: ip(family, 1),
      port: 6443 + ((at + shift) % schedulers.length),
      protocol: 'tcp',
      scheduler,
      retries: scheduler !== 'source-hash',
      backends: [1, 2, 3].map((weight) => ({
        name: `b${weight}`,
        address: ip(family, 100 + weight),
        port: 6443,
        weight,
        mode: 'masquerade',
      })),
    })),
  );
}

export function hosted(plan: ForwardPlan): HostedPlan {
  const members = plan.backends.map((backend) => ({ ...backend, fresh: true, alive: true }));
  const own = members[0] ?? null;
  const relay = { link: links[0], leads: true, ownFirst: false, members, macs, own, former: null };
  return { ...plan, relay, attachedTo: 'bridge', ownMac: macs[0] ?? null };
}

export function layoutOf(vipsPerFamily: number): Layout {
  const vips = families.flatMap((family) =>
    Array.from({ length: vipsPerFamily }, (_, at) => ip(family, at + 1)),
  );
  return {
    places: vips.map((address) => ({ address, interface: links[0] })),
    links: links[0],
    relayed: { vips: new Set(vips), macs: new Set(macs) },
  };
}

/**
 * Yields after each step that a later one may undo.
 *
 * @param hasOwnedTables whether nft can write the second table of the fence
 */
export async function* writeEveryTable(hasOwnedTables: boolean): AsyncGenerator<string> {
  const fence = new FenceTables(!hasOwnedTables, () => undefined);
  fence.installSync(layoutOf(2));
  for (const vips of [2, 40, 30]) {
    await fence.build(layoutOf(vips), new AbortController().signal);
    yield `a fence with ${vips} VIPs of each family`;
  }
  new WeakHostRule().set(layoutOf(2).places);
  for (const table of [forwardTable, relayTable]) {
    const forwarder = new NftForwarder(slotsOf, table);
    await forwarder.set(plansOf().map(hosted));
    await forwarder.set(plansOf(1).slice(1).map(hosted));
    yield `a change of ${table.name}`;
    await new NftForwarder(slotsOf, table).set(plansOf(2).map(hosted));
    yield table.name;
  }
  await writeBalancing();
  yield 'the other tables of the load balancer';
  await writeServices();
  await writeAvoidance();
  yield 'the tables of Services';
}

async function writeBalancing(): Promise<void> {
  const plans = plansOf();
  await createNftSteering().set(plans.map((plan) => ({ ...plan, toPort: 7000 })));
  await createSourceFilter()(
    plans.map((plan) => ({ ...plan, allowedSources: plan.backends.map((it) => it.address) })),
  );
  await nft(selfTestRules(plans.flatMap(({ backends }) => backends)));
  await catchVips([{ port: 6443, vips: families.map((family) => ip(family, 1)) }]);
  const marked = plans.map((plan, at) => ({ plan, mark: at || null, targets: plan.backends }));
  for (const before of ['missing', 'unknown'] as const) {
    for (const script of atOnce(ipvsTransactions(before, atOnce(ipvsElements(marked)))))
      await nft(script);
  }
  for (const family of [...families, ...families]) {
    const end = { address: ip(family, 1), port: 6443 };
    await nft(resetRules(family, [{ client: end, to: end }]));
  }
}

export function egressRules(): EgressRule[] {
  return families.map((family) => ({
    address: ip(family, 200),
    pods: pair(family, 50),
    singlePods: pair(family, 50),
    interfaces: links,
    hosts: pair(family, 101),
    networks: [family === 4 ? '10.244.0.0/16' : 'fd44::/16'],
    ports: protocols.flatMap((protocol) => [40_000, 50_000].map((port) => ({ protocol, port }))),
    gatewaySlot: 1,
  }));
}

export function gatewayRoutes(): GatewayRoute[] {
  return families.flatMap((family) =>
    links.map((link, at) => ({
      pool: link,
      slot: at + 1,
      family,
      gateway: ip(family, 254),
      interface: link,
      index: at,
      ranges: [ip(family, 200), pair(family, 210).join('-')],
      subnets: [],
      hasAddress: false,
      isNodeLink: false,
    })),
  );
}

async function writeServices(): Promise<void> {
  await nft(egressScript(egressRules()).text);
  for (const family of ['inet', 'arp'] as const)
    await nft(gatewayScript(family, gatewayRoutes())?.text ?? '');
}

export function avoidanceRules(): Rules {
  const steered = families.flatMap((family) =>
    protocols.map((protocol) => ({
      address: ip(family, 60),
      protocol,
      port: 80,
      sources: pair(family, 50),
      except: [ip(family, 50)],
      mark: 0x4000,
      isRedirect: true as const,
      targets: pair(family, 70).map((address) => ({ address, port: 8080 })),
    })),
  );
  const pods = families.flatMap((family) => pair(family, 70));
  const avoided = steered.map((it) => ({ ...it, endpoint: it.address }));
  return { steered, avoided, hairpins: pods, resetPods: pods, resetHosts: pods };
}

async function writeAvoidance(): Promise<void> {
  const rules = avoidanceRules();
  const kernel = new Avoidance();
  await kernel.apply(rules, 600_000);
  // A renewal.
  await kernel.apply(rules, 600_000);
}
