/**
 * `migrate run`: Holdfast balances first, while the old tool still has the address. Then it takes
 * the address: in place, where this host has it, so that no other host ever answers; else by
 * winning the old tool's own election, so that it is let go there first. The old tool stops last.
 */
import { type Millis, sleep } from '../../base/clock.ts';
import { describeError, type OperatingError } from '../../base/errors.ts';
import { nowhere } from '../../base/interface-selector.ts';
import { hostOf } from '../../cluster/assign.ts';
import type { Spec } from '../../cluster/spec/spec.ts';
import type { StatusDocument } from '../../cluster/status/document.ts';
import { type MigrationRecord, writeMigration } from '../../config/migration-file.ts';
import { createAddressTable } from '../../linux/netlink/address-table.ts';
import { type Plan, withMembers } from '../../migration/plan.ts';
import { electionsOf } from '../../migration/speaker.ts';
import { placeVip } from '../../vip/placement.ts';
import { hostLinks, vipAnswers } from '../prepare/host.ts';
import { applyEditBy, prepareEdit } from '../spec-change.ts';
import { type Contest, openContest } from './contest.ts';
import type { FoundTools } from './old-tools.ts';
import {
  hasTaken,
  leadHere,
  look,
  type MigrationWorld,
  refusal,
  refuseUnlessWell,
  serve,
  waitUntil,
} from './world.ts';

/** A server that has just been asked for the first time. */
const SERVED_WITHIN_MS: Millis = 60_000;
/**
 * A keepalived that hears of a better one lets go at once; kube-vip when its time to renew has run
 * out, which are ten seconds unless somebody chose more.
 */
const LET_GO_WITHIN_MS: Millis = 30_000;
const HELD_WITHIN_MS: Millis = 10_000;
/** What a kubelet takes to end a pod. */
const ENDS_WITHIN_MS: Millis = 15_000;
/** The agent looks each second whether it is to speak. */
const AGENT_SPEAKS_WITHIN_MS: Millis = 2_000;

export interface TakeOver {
  readonly tools: FoundTools;
  readonly plan: Plan;
  /** Stops the old tool on this host. */
  readonly stop: string;
  /** By which the lease of kube-vip may be changed. */
  readonly kubeconfig: string;
}

export interface Taken {
  readonly vips: readonly string[];
  /** Whether another host had run this before. */
  readonly already: boolean;
}

export async function takeOver(world: MigrationWorld, move: TakeOver): Promise<Taken> {
  const { say, paths, clock } = world;
  const vips = move.plan.spec.vips.map(({ address }) => address);
  const status = await look(world);
  refuseUnlessWell(status);
  const record = recordOf(move, vips);
  writeMigration(paths, record);
  const already = hasTaken(status, vips);
  const contest = await openContest(world, record);
  try {
    if (!already) await take(world, move.plan, contest);
    else await contest.begin();
    say('stopping the old tool on this host …');
    await serve(move.stop);
    await clearAway(world, vips);
    writeMigration(paths, { ...record, phase: 'taken' });
    await sleep(clock, AGENT_SPEAKS_WITHIN_MS);
  } finally {
    await contest.leave().catch((error: unknown) => say(`warning: ${describeError(error)}`));
  }
  return { vips, already };
}

function recordOf({ tools, kubeconfig }: TakeOver, vips: readonly string[]): MigrationRecord {
  const { keepalived, haproxy, kubeVip, files } = tools;
  const left = haproxy?.left ?? [];
  const lease = kubeVip?.lease ?? null;
  return {
    version: 1,
    phase: 'begun',
    vips,
    left,
    elections: electionsOf(keepalived?.instances ?? []),
    lease: lease === null ? null : { ...lease, kubeconfig },
    files: { ...files, haproxy: left.length === 0 ? files.haproxy : null },
  };
}

/** A kube-vip that was ended may leave the address, which has no end of its own. */
async function clearAway(world: MigrationWorld, vips: readonly string[]): Promise<void> {
  const table = createAddressTable(world.clock);
  try {
    const isGone = async (): Promise<boolean> => {
      const { vips: held } = await look(world);
      if (held.some(({ heldHere }) => heldHere)) return true;
      const here = table.links().flatMap(({ addresses }) => addresses);
      return !here.some(({ address }) => vips.includes(address));
    };
    const otherwise = (): OperatingError => refusal('the VIP is still on this host', '');
    await waitUntil(world.clock, isGone, { withinMs: ENDS_WITHIN_MS, otherwise }).catch(() =>
      table.remove(vips),
    );
  } finally {
    table.close();
  }
}

async function take(world: MigrationWorld, plan: Plan, contest: Contest): Promise<void> {
  const { say, agent } = world;
  const vips = new Set(plan.spec.vips.map(({ address }) => address));
  const wanted = withMembers(plan.spec, membersOf(await look(world)));
  const change = (link: string | null) =>
    prepareEdit(agent, { yes: true }, (spec) => joined(spec, wanted, link));
  say('starting load balancing alongside the old tool …');
  await (await change(nowhere))();
  try {
    await served(world, wanted);
    await leadHere(world);
    const claim = await change(null);
    say('taking over the VIP …');
    await contest.begin();
    await letGoElsewhere(world, [...vips], contest);
    await claim();
    // Another member will do as well: this one may be busy, and have handed it over.
    await waitUntil(world.clock, async () => isHeld(await look(world), vips), {
      withinMs: HELD_WITHIN_MS,
      otherwise: () => refusal('no member could hold the VIP', 'see `holdfast status`'),
    });
  } catch (error) {
    say('rolling back …');
    await applyEditBy(agent, { yes: true }, (spec) => without(spec, vips));
    throw error;
  }
}

/** The spec with what was planned in the place of what it had of these VIPs. */
function joined(spec: Spec, planned: Spec, link: string | null): Spec {
  const others = without(spec, new Set(planned.vips.map(({ address }) => address)));
  const names = new Set(others.frontends.map(({ name }) => name));
  return {
    ...spec,
    vips: [...others.vips, ...planned.vips.map((vip) => ({ ...vip, interface: link }))],
    frontends: [
      ...others.frontends,
      ...planned.frontends.map((frontend) =>
        names.has(frontend.name) ? { ...frontend, name: `old-${frontend.name}` } : frontend,
      ),
    ],
  };
}

export function without(spec: Spec, vips: ReadonlySet<string>): Spec {
  return {
    ...spec,
    vips: spec.vips.filter(({ address }) => !vips.has(address)),
    frontends: spec.frontends.filter(({ vip }) => !vips.has(vip)),
  };
}

function membersOf({ members }: StatusDocument): ReadonlySet<string> {
  const serving = members.filter(({ role }) => role !== 'witness' && role !== 'speaker');
  return new Set(serving.map(({ address }) => hostOf(address)));
}

/** Each frontend has somebody who serves, as this host sees it. */
async function served(world: MigrationWorld, wanted: Spec): Promise<void> {
  const ports = new Set(wanted.frontends.map(({ vip, port }) => `${vip} ${port}`));
  let missing = '';
  const isServed = async (): Promise<boolean> => {
    const all = (await look(world)).frontends;
    const ours = all.filter(({ address, port }) => ports.has(`${address} ${port}`));
    const bad = ours.find(({ backends }) => !backends.some(({ state }) => state === 'up'));
    missing = bad === undefined ? 'a frontend' : `${bad.name} (${bad.backends[0]?.reason ?? ''})`;
    return ours.length === ports.size && bad === undefined;
  };
  await waitUntil(world.clock, isServed, {
    withinMs: SERVED_WITHIN_MS,
    otherwise: () =>
      refusal(
        `no backend of ${missing} is healthy`,
        'fix the backends, or their health check in the old configuration',
      ),
  });
}

const isHeld = ({ vips }: StatusDocument, wanted: ReadonlySet<string>): boolean =>
  vips.filter(({ address, holder }) => holder !== null && wanted.has(address)).length ===
  wanted.size;

/** Nobody but this host answers any more: what it has itself, it takes over in place. */
async function letGoElsewhere(
  world: MigrationWorld,
  vips: readonly string[],
  contest: Contest,
): Promise<void> {
  const { clock } = world;
  const links = hostLinks(clock);
  let mac = '';
  const isSilent = async (): Promise<boolean> => {
    for (const address of vips) {
      const place = placeVip(address, links);
      if ('refused' in place)
        throw refusal(place.refused, 'see docs/guides/vips.md for --interface');
      const answer = await vipAnswers({ address, interface: place.interface }, clock);
      if (answer === null) continue;
      mac = answer;
      return false;
    }
    return true;
  };
  await waitUntil(clock, isSilent, {
    withinMs: LET_GO_WITHIN_MS,
    everyMs: 1,
    otherwise: () =>
      refusal(
        `${mac} still holds the VIP${contest.problem === null ? '' : ` (${contest.problem})`}`,
        'run this on the host that holds the VIP',
      ),
  });
}
