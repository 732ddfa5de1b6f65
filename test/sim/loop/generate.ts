/** Draws a scenario from a seed. Pure. */
import { intBetween, type Prng, pick } from '../../../src/base/prng.ts';
import { type Author, controlPlaneVips, edits, newPool, newService } from './edits.ts';
import {
  addressesOf,
  type Desired,
  damage,
  type Fault,
  type HostPlan,
  namespaces,
  type Operation,
  type PoolPlan,
  type Scenario,
  SERVICE_WITHOUT_QUORUM,
} from './scenario.ts';

/** Most steps follow as soon as the clients are served. Some outlast the slower safeguards. */
const WAITS_MS = [0, 0, 1_000, 1_000, 1_000, 1_000, 3_000, 3_000, 12_000];
const LONG_WAIT_MS = 50_000;

const faultKinds = Object.keys(damage) as Fault['kind'][];
/** Only the Service probe can notice a node that does not forward, so that fault is frequent. */
const weightedFaults = [...faultKinds, 'no-forwarding', 'no-forwarding'] as const;
const editNames = Object.keys(edits) as (keyof typeof edits)[];

/** The operations of an administrator, each as the steps that it takes on a host. */
const routines = {
  drain: (host) => [{ kind: 'drain', host }],
  'drain-and-reboot': (host) => [
    { kind: 'drain', host },
    { kind: 'shutdown', target: 'same-host', lastsSteps: 0 },
    { kind: 'undrain' },
  ],
  'cordon-and-reboot': (host) => [
    { kind: 'cordon', host },
    { kind: 'shutdown', target: 'same-host', lastsSteps: 0 },
    { kind: 'uncordon', host: 'same-host' },
  ],
  'restart-agent': (host) => [{ kind: 'restart-agent', host }],
  transfer: () => [{ kind: 'transfer' }],
  rebalance: () => [{ kind: 'rebalance' }],
} satisfies Record<string, (host: string) => (Operation | Fault)[]>;

const routineNames = Object.keys(routines) as (keyof typeof routines)[];

/** What a long run of seeds must have done at least once. */
export const stepNames: readonly string[] = [
  ...editNames,
  'revert',
  ...faultKinds,
  SERVICE_WITHOUT_QUORUM,
  ...new Set(routineNames.flatMap((name) => routines[name]('').map(({ kind }) => kind))),
].filter((name, at, all) => all.indexOf(name) === at);

export function generate(random: Prng): Scenario {
  let names = 0;
  const hosts = someHosts(random);
  const author: Author = { random, hosts, newName: () => `x${++names}` };
  const first = firstDesired(author);
  // As in ../options.ts, a seed draws from a few kinds only, so that those meet each other often.
  const some = <T>(all: readonly T[], count: number): T[] =>
    Array.from({ length: count }, () => pick(random, all));
  const [ownFaults, ownRoutines] = [some(weightedFaults, 2), some(routineNames, 2)];
  const steps: (Operation | Fault)[] = [];
  // An earlier maintenance may have left a member drained.
  if (random() < 0.25) steps.push({ kind: 'drain', host: pick(random, hosts).name });
  let now = first;
  const commit = (title: string, desired: Desired): void => {
    steps.push({ kind: 'commit', title, desired });
    now = desired;
  };
  for (const length = steps.length + intBetween(random, 3, 6); steps.length < length; ) {
    const host = pick(random, ['holder', 'holder', 'leader', pick(random, hosts).name]);
    const what = pick(random, ['edit', 'edit', 'fault', 'fault', 'routine']);
    if (what === 'routine') steps.push(...routines[pick(random, ownRoutines)](host));
    else if (what === 'fault') steps.push(someFault(random, pick(random, ownFaults), host, now));
    else {
      const [title, before] = [pick(random, editNames), now];
      const draft = { now, service: pick(random, now.services), pool: pick(random, now.pools) };
      const commits = edits[title]({ ...author, ...draft });
      for (const desired of commits) commit(title, desired);
      if (now !== before && random() < 0.2) commit('revert', before);
    }
  }
  const isLong = (): boolean => random() < 0.02;
  return {
    hosts,
    marksDeadPods: random() < 0.4,
    lagMs: pick(random, [5, 200, 2_000]),
    desired: first,
    steps: steps.map((it) => ({ ...it, waitMs: isLong() ? LONG_WAIT_MS : pick(random, WAITS_MS) })),
    quietMs: isLong() ? LONG_WAIT_MS : 4_000,
    takenVip: random() < 0.1 ? first.vips.at(-1) : undefined,
  };
}

function someHosts(random: Prng): HostPlan[] {
  const [voters, count] = pick(random, [
    [1, 2],
    [1, 3],
    [3, 3],
    [3, 3],
    [3, 4],
    [3, 5],
  ] as const);
  const secondLink = pick(random, ['none', 'none', 'all', 'speakers', 'some', 'some']);
  const areVotersNodes = count - voters < 2 || random() < 0.7;
  return Array.from({ length: count }, (_, at): HostPlan => {
    const isVoter = at < voters;
    const hasSecondLink = { all: true, speakers: !isVoter, some: random() < 0.6 }[secondLink];
    return {
      name: `n${at + 1}`,
      role: isVoter ? 'voter' : 'speaker',
      isNode: areVotersNodes || !isVoter,
      hasSecondLink: hasSecondLink === true,
    };
  });
}

function firstDesired(author: Author): Desired {
  const { random } = author;
  const pools: PoolPlan[] = [];
  for (let left = pick(random, [1, 1, 2]); left > 0; left--) pools.push(newPool(author, pools));
  const count = intBetween(random, 1, 3);
  const services = Array.from({ length: count }, () => newService(author, { pools }));
  const vips = controlPlaneVips.slice(0, intBetween(random, 0, 2));
  return { pools, services, labeled: namespaces, vips };
}

function someFault(random: Prng, kind: Fault['kind'], host: string, now: Desired): Fault {
  if (kind !== 'stray-device')
    return { kind, target: host, lastsSteps: pick(random, [0, 0, 1, 2]) };
  const inUse = now.services.flatMap(({ address }) => address ?? []);
  const firsts = now.pools.flatMap((pool) => addressesOf(pool).slice(0, 2));
  const target = pick(random, pick(random, [controlPlaneVips, [...inUse, ...firsts]]));
  return { kind, target, lastsSteps: pick(random, [1, 2, 4]) };
}
