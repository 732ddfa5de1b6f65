/**
 * Moves Services from the old load balancer to Holdfast, in two steps. Holdfast first imports their
 * addresses into *parked* pools, which are in the spec but which no member announces. It announces
 * the addresses only when the old tool no longer answers for them.
 */
import { isDeepStrictEqual } from 'node:util';
import type { Millis } from '../../../base/clock.ts';
import { nowhere } from '../../../base/interface-selector.ts';
import { abridged } from '../../../base/words.ts';
import { applyEditBy } from '../../../cli-common/spec-change.ts';
import { parseSpecDocument } from '../../../cluster/spec/parse.ts';
import { poolContains, poolCovers } from '../../../cluster/spec/pools.ts';
import { announcements, defaultRoutes, type RoutingSpec } from '../../../cluster/spec/routing.ts';
import type { PoolSpec, Spec } from '../../../cluster/spec/spec.ts';
import type { ServiceVipStatus } from '../../../cluster/status/document.ts';
import { createAddressTable } from '../../../linux/netlink/address-table.ts';
import { hostLinks, vipAnswers } from '../../../prepare/host.ts';
import { runsCilium } from '../../../services/controller/cilium-presence.ts';
import { createAccount } from '../../../services/controller/setup.ts';
import { placeVip } from '../../../vip/interface-choice.ts';
import type { VipPlacement } from '../../../vip/ports.ts';
import { staticPoolPrefix } from '../../kubernetes/kube-vip-pools.ts';
import type { OldServices } from '../../kubernetes/services.ts';
import type { MigratedPools } from '../../record.ts';
import { type MigrationDeps, refusal, waitUntil } from '../deps.ts';
import type { KeptService } from './adoption.ts';
import { parked, withPools, withRouting, withVipServices } from './pool-edits.ts';

const WITHIN_MS: Millis = 60_000;
const PROBES_AT_ONCE = 64;

export interface ServiceMove {
  readonly old: OldServices;
  readonly routing: RoutingSpec;
  readonly services: readonly KeptService[];
  readonly kubeconfig: string;
}

export async function currentSpec({ agent }: MigrationDeps): Promise<Spec> {
  return parseSpecDocument(await agent.getSpec({ local: false })).spec;
}

export function poolNames(pools: readonly PoolSpec[] = []): MigratedPools {
  const unannounced = pools.filter((pool) => pool.interface === nowhere).map(({ name }) => name);
  return { pools: pools.map(({ name }) => name), ...(unannounced.length > 0 && { unannounced }) };
}

/** Whether Holdfast has all of these pools, and announces those that it should. */
export async function servesPools(
  deps: MigrationDeps,
  { pools: names, unannounced = [] }: MigratedPools,
): Promise<boolean> {
  if (names.length === 0) return true;
  const active = (await currentSpec(deps)).pools?.filter(
    (pool) => pool.interface !== nowhere || unannounced.includes(pool.name),
  );
  return (
    names.every((name) => active?.some((pool) => pool.name === name)) &&
    (await deps.agent.kubernetesStatus()).connected
  );
}

/** Whether Holdfast serves all of these Services that are on one of the control-plane VIPs. */
export async function servesVipServices(
  { agent }: MigrationDeps,
  services: readonly KeptService[],
  vips: readonly string[],
): Promise<boolean> {
  const users = services.filter(({ ingress }) => ingress.some((it) => vips.includes(it)));
  if (users.length === 0) return true;
  const status = await agent.status({ linearizable: false, allServices: true });
  return users.every(({ key }) => status.services?.vips.some((it) => it.services.includes(key)));
}

/**
 * Throws if moving these Services would conflict with the Holdfast cluster's present configuration.
 */
export async function checkServices(
  deps: MigrationDeps,
  { old, routing, services }: ServiceMove,
): Promise<void> {
  const spec = await currentSpec(deps);
  for (const pool of old.pools.filter(({ name }) => !name.startsWith(staticPoolPrefix))) {
    const other = spec.pools?.find(({ name }) => name === pool.name);
    if (other !== undefined && !(poolCovers(other, pool) && poolCovers(pool, other)))
      throw refusal(`Holdfast has a different pool named ${pool.name}`, 'rename one of the two');
  }
  const usesRoutes = announcements(spec).some(({ announce }) => announce === 'route');
  if (
    routing.routes &&
    usesRoutes &&
    !isDeepStrictEqual(routing.routes, spec.routes ?? defaultRoutes)
  )
    throw refusal(
      'Holdfast uses another routing table or protocol than kube-vip',
      'change spec.routes first',
    );
  await applyEditBy(deps.agent, { dryRun: true }, (each) =>
    withRouting(withPools(each, old.pools), routing),
  );
  const status = await deps.agent.kubernetesStatus();
  if (!status.connected) return;
  const ignored = services.find(({ loadBalancerClass: name }) =>
    name === '' ? !status.isDefault : name !== status.loadBalancerClass,
  );
  if (ignored === undefined) return;
  const option = ignored.loadBalancerClass
    ? `--class ${ignored.loadBalancerClass}`
    : '--no-class-only';
  throw refusal(
    `Holdfast does not serve the class of the Service ${ignored.key}`,
    `run \`holdfast kubernetes set ${option} --yes\``,
  );
}

export async function adoptServices(deps: MigrationDeps, move: ServiceMove): Promise<void> {
  const { agent, printLine } = deps;
  const { pools, loadBalancerClass, isDefault } = move.old;
  printLine('adopting the addresses of the Services …');
  await applyEditBy(agent, { yes: true }, (spec) =>
    withVipServices(withPools(spec, pools.map(parked)), move.services),
  );
  if (!(await agent.kubernetesStatus()).connected) {
    const { cluster } = await agent.status({ linearizable: false });
    const marksDeadPods = await runsCilium(move.kubeconfig);
    if (marksDeadPods) printLine('Cilium runs here, so --mark-dead-pods is on');
    // `addsBackends` would make the API servers that Kubernetes lists into backends of the API
    // frontend. It is turned off, because new backends could change that frontend's data path.
    await agent.connectKubernetes({
      ...(await createAccount(move.kubeconfig, cluster.id, { marksDeadPods })),
      loadBalancerClass,
      isDefault,
      addsBackends: false,
      marksDeadPods,
    });
  }
  await waitForServices(deps, move, 'adopted', () => true);
}

export async function announceServices(deps: MigrationDeps, move: ServiceMove): Promise<void> {
  const { old, routing } = move;
  deps.printLine('taking over the Services …');
  await waitForSilence(deps, await addressesOf(deps, move), old.pools);
  await applyEditBy(deps.agent, { yes: true }, (spec) =>
    withRouting(withPools(spec, old.pools), routing),
  );
  const { unannounced = [] } = poolNames(old.pools);
  await waitForServices(deps, move, 'announced', ({ state, pool }) =>
    state === 'unannounced' ? unannounced.includes(pool) : state !== 'no-holder',
  );
}

/**
 * Removes the Services' addresses from this host's interfaces, where kube-vip leaves them if it is
 * killed.
 */
export async function removeLeftovers(deps: MigrationDeps, move: ServiceMove): Promise<void> {
  const addresses = await addressesOf(deps, move);
  using table = createAddressTable(deps.clock);
  table.remove(addresses);
}

/** The Services' addresses, except for control-plane VIPs, which Holdfast already holds. */
async function addressesOf(deps: MigrationDeps, { services }: ServiceMove): Promise<string[]> {
  const vips = new Set((await currentSpec(deps)).vips.map(({ address }) => address));
  return [...new Set(services.flatMap(({ ingress }) => ingress)).difference(vips)];
}

/** Waits until no other host answers ARP or NDP for the addresses. */
export async function waitForSilence(
  { clock }: MigrationDeps,
  addresses: readonly string[],
  pools: readonly PoolSpec[],
  silentWithinMs: Millis = 5_000,
): Promise<void> {
  const links = hostLinks(clock);
  const vips = addresses.flatMap((address): VipPlacement[] => {
    const pool = pools.find((each) => poolContains(each, address));
    if (pool?.interface === nowhere || (pool?.announce !== undefined && !pool.arp)) return [];
    const [link] = [...(pool?.interfaces ?? []), pool?.interface ?? null, null]
      .map((wanted) => placeVip(address, links, { wanted }))
      .filter((placed) => 'interface' in placed);
    return link === undefined ? [] : [{ address, interface: link.interface }];
  });
  const silence = (vip: VipPlacement): Promise<void> => {
    let mac: string | null = null;
    const isSilent = async (): Promise<boolean> => {
      mac = await vipAnswers(vip, clock);
      return mac === null;
    };
    return waitUntil(clock, isSilent, {
      withinMs: silentWithinMs,
      problem: () => `${mac} still answers for ${vip.address}`,
      hint: 'run this on that host, or remove the address there',
    });
  };
  while (vips.length > 0) await Promise.all(vips.splice(0, PROBES_AT_ONCE).map(silence));
}

async function waitForServices(
  { agent, clock }: MigrationDeps,
  { services }: ServiceMove,
  verb: string,
  isReady: (vip: ServiceVipStatus) => boolean,
): Promise<void> {
  let missing: string[] = [];
  const isDone = async (): Promise<boolean> => {
    const status = await agent.status({ linearizable: false, allServices: true });
    const vips = new Map(status.services?.vips.map((vip) => [vip.address, vip]));
    missing = services.flatMap(({ key, ingress }) =>
      ingress.flatMap((address) => {
        const vip = vips.get(address);
        return vip?.services.includes(key) && isReady(vip)
          ? []
          : [`${address} of ${key} (${vip?.reason || 'not allocated'})`];
      }),
    );
    return missing.length === 0;
  };
  await waitUntil(clock, isDone, {
    withinMs: WITHIN_MS,
    everyMs: 250,
    problem: () => `Holdfast has not ${verb} ${abridged(missing)}`,
    hint: 'see `holdfast events`',
  });
}
