/**
 * Derives a scenario from a seed. Pure. Add new shapes in `withLaterShapes`, so that the seeds of
 * rediscovery.test.ts keep their scenarios.
 */
import { intBetween, type Prng, pick, prng } from '../../../src/base/prng.ts';
import {
  backendFaults,
  type Configuration,
  type Fault,
  type HostPlan,
  membersOf,
  type Network,
  networks,
  type Operation,
  type Scenario,
  type ServicePlan,
  type Step,
  type Target,
} from './scenario.ts';

const policies = ['Cluster', 'Local', 'spread'] as const;
/** Seeds take turns, so that a short run covers every network. */
const rotation: readonly Network[] = [...networks, 'plain', 'stateful-firewall', 'plain'];
/** Up to this one, seeds have only the shapes of 0.6.0. */
const LAST_FROZEN_SEED = 200;

export function generate(seed: number): Scenario {
  const random = prng(seed);
  const network = rotation[seed % rotation.length] as Network;
  const configuration = configurationOf(random);
  // The latest release does not serve every client on the other networks.
  const upgrades = network === 'plain' && random() < 0.25;
  const scenario = {
    seed,
    network,
    configuration,
    steps: stepsOf(random, configuration, upgrades),
  };
  return seed <= LAST_FROZEN_SEED ? scenario : withLaterShapes(random, scenario);
}

function withLaterShapes(random: Prng, scenario: Scenario): Scenario {
  const shapes = [
    withShortGrants,
    withDeletedNode,
    withSecondLink,
    withStrictArp,
    withEgress,
    withHostRestart,
    withAllowedStop,
    withSilence,
    withTurnRequest,
    withHungHost,
    withStaleAnnouncement,
    withFailingServer,
    withHistory,
    withLoad,
  ];
  return shapes.reduce((it, shape) => shape(random, it), scenario);
}

function withShortGrants(random: Prng, scenario: Scenario): Scenario {
  if (random() >= 0.25) return scenario;
  return { ...scenario, configuration: { ...scenario.configuration, timing: 'lan' } };
}

function withDeletedNode(random: Prng, scenario: Scenario): Scenario {
  const { configuration, steps } = scenario;
  if (random() >= 0.2) return scenario;
  const host = pick(random, ['holder', pick(random, nodesOf(configuration.hosts))]);
  return { ...scenario, steps: [...steps, { kind: 'deleted-node', host, overlaps: false }] };
}

/** The other networks are features of the first link, and the latest release has no gateway. */
function withSecondLink(random: Prng, scenario: Scenario): Scenario {
  const { network, configuration, steps } = scenario;
  const fits = ['plain', 'strict-rp-filter', 'small-path-mtu'].includes(network);
  if (random() >= 0.5 || !fits || steps.some(({ kind }) => kind === 'upgrade')) return scenario;
  const secondLink = pick(random, ['with-addresses', 'without-addresses'] as const);
  const services = configuration.services.map((it) => ({ ...it, isOnSecondLink: true as const }));
  const fault: Fault = {
    kind: 'recreated-link',
    host: targetOf(random, configuration),
    overlaps: false,
  };
  const at = intBetween(random, 0, steps.length);
  return {
    ...scenario,
    configuration: { ...configuration, secondLink, services },
    steps: random() < 0.5 ? steps.toSpliced(at, 0, fault) : steps,
  };
}

function withStrictArp(random: Prng, scenario: Scenario): Scenario {
  if (random() >= (scenario.configuration.secondLink ? 0.6 : 0.15)) return scenario;
  return { ...scenario, configuration: { ...scenario.configuration, strictArp: true } };
}

/** For the first Service, because a pod has one source. The latest release loses it on restart. */
function withEgress(random: Prng, scenario: Scenario): Scenario {
  const { configuration, steps } = scenario;
  if (random() >= 0.35 || steps.some(({ kind }) => kind === 'upgrade')) return scenario;
  const services = configuration.services.map((it, at): ServicePlan => {
    if (at > 0) return it;
    return {
      ...it,
      policy: 'Local',
      egress: true,
      pods: it.pods.slice(0, pick(random, [1, 1, 4])),
    };
  });
  return { ...scenario, configuration: { ...configuration, services } };
}

/** As the last step, so that a seed still begins with the steps that it had without this shape. */
function withHostRestart(random: Prng, scenario: Scenario): Scenario {
  const { configuration, steps } = scenario;
  if (random() >= 0.3) return scenario;
  const kind = pick(random, ['shutdown', 'quick-reboot'] as const);
  const host = targetOf(random, configuration);
  return { ...scenario, steps: [...steps, { kind, host, overlaps: false }] };
}

/** Mostly while a disk has failed, which an idle agent does not notice by itself. */
function withAllowedStop(random: Prng, scenario: Scenario): Scenario {
  const { configuration, steps } = scenario;
  const hasFollowers = configuration.hosts.filter(({ role }) => role === 'voter').length > 1;
  if (random() >= 0.7 || !hasFollowers || configuration.controlPlane === null) return scenario;
  const kind = pick(random, [
    'full-disk',
    'full-disk',
    'read-only-disk',
    'read-only-disk',
    null,
  ] as const);
  const faulty = pick(random, ['follower', 'follower', 'leader']);
  const disk: Fault[] = kind === null ? [] : [{ kind, host: faulty, overlaps: true }];
  const host = pick(random, ['leader', 'leader', 'follower']);
  return {
    ...scenario,
    steps: [...steps, ...disk, { kind: 'allowed-stop', host, overlaps: false }],
  };
}

function withSilence(random: Prng, scenario: Scenario): Scenario {
  if (random() >= 0.5) return scenario;
  const host = targetOf(random, scenario.configuration);
  const forMs = pick(random, [1_000, 1_500, 2_000, 2_400]);
  return { ...scenario, steps: [...scenario.steps, { kind: 'silence', host, forMs }] };
}

/** As the last step, because a member that has the turn is expected to stop. */
function withTurnRequest(random: Prng, scenario: Scenario): Scenario {
  if (random() >= 0.2) return scenario;
  const host = targetOf(random, scenario.configuration);
  return {
    ...scenario,
    steps: [...scenario.steps, { kind: 'switched-off', host, overlaps: false }],
  };
}

function withHungHost(random: Prng, scenario: Scenario): Scenario {
  if (random() >= 0.2) return scenario;
  const host = targetOf(random, scenario.configuration);
  return withLateStep(scenario, { kind: 'hung-host', host, overlaps: false });
}

function withStaleAnnouncement(random: Prng, scenario: Scenario): Scenario {
  return random() < 0.3 ? withLateStep(scenario, { kind: 'stale-announcement' }) : scenario;
}

/**
 * A host stops serving although its kernel answers. Mostly its agent is away too, and so cannot
 * tell the other members.
 */
function withFailingServer(random: Prng, scenario: Scenario): Scenario {
  if (random() >= 0.8) return scenario;
  const { configuration } = scenario;
  const server = serverFaultOf(random, configuration);
  const kind = pick(random, ['stopped-agent', 'stopped-agent', 'hung-agent'] as const);
  const agent: Fault = { ...server, kind };
  const together = (first: Fault, second: Fault, host = 'same-host'): Fault[] => [
    { ...first, overlaps: true },
    { ...second, host },
  ];
  const { clientNode } = configuration;
  // Without their agent, the clients on a member depend on the holder's server.
  const isApart = server.kind.endsWith('-backend') && membersOf(configuration).includes(clientNode);
  const faults = pick(random, [
    together(agent, server),
    together(agent, server),
    together(agent, server),
    together(server, agent),
    isApart ? together({ ...agent, host: clientNode }, server, 'leader') : together(server, agent),
    [server],
    [pick(random, [server, { ...agent, kind: 'stopped-agent' as const }])],
  ]);
  return withLateStep(scenario, ...faults);
}

/** Mostly where another backend or pod remains, and where the holder passes clients on. */
function serverFaultOf(random: Prng, configuration: Configuration): Fault {
  const { hosts, controlPlane, services } = configuration;
  const hasFollowers = hosts.filter(({ role }) => role === 'voter').length > 1;
  if (controlPlane !== null && random() < (hasFollowers ? 0.85 : 0.15)) {
    const host = pick(random, ['follower', 'follower', 'leader']);
    return { kind: pick(random, backendFaults), host, overlaps: false };
  }
  const spread = services.find(({ policy }) => policy === 'spread');
  const members = membersOf(configuration);
  const pods = (spread ?? pick(random, services)).pods.filter((it) => members.includes(it));
  if (pods.length === 0 || (spread === undefined && random() < 0.6))
    return { kind: 'no-forwarding', host: 'holder', overlaps: false };
  const kind = pick(random, ['no-forwarding', 'no-forwarding', 'dead-pod'] as const);
  return { kind, host: pick(random, pods), overlaps: false };
}

/** n1 has run `init`, so only its uncompacted log starts from a snapshot with a spec. */
function withHistory(random: Prng, scenario: Scenario): Scenario {
  if (random() >= 0.5 || scenario.configuration.controlPlane === null) return scenario;
  const history = pick(random, ['uncompacted', 'uncompacted', 'compacted'] as const);
  const host = history === 'compacted' ? targetOf(random, scenario.configuration) : 'n1';
  const configuration = { ...scenario.configuration, history };
  return withLateStep({ ...scenario, configuration }, { kind: 'restart-agent', host });
}

/** The VIP leaves a busy holder, and returns with the connections that have begun meanwhile. */
function withLoad(random: Prng, scenario: Scenario): Scenario {
  const [first] = scenario.configuration.services;
  if (random() >= 0.15 || first?.protocols.includes('tcp') !== true) return scenario;
  const restart = { kind: 'restart-agent', host: 'holder' } as const;
  return withLateStep(scenario, { kind: 'closed-connections', host: 'holder' }, restart, restart);
}

/** A turn request stays last. */
function withLateStep(scenario: Scenario, ...late: readonly Step[]): Scenario {
  const { steps } = scenario;
  const at = steps.at(-1)?.kind === 'switched-off' ? -1 : steps.length;
  return { ...scenario, steps: steps.toSpliced(at, 0, ...late) };
}

function configurationOf(random: Prng): Configuration {
  const hosts = hostsOf(random);
  const nodes = nodesOf(hosts);
  const names = ['web', 'dns', 'shop'].slice(0, pick(random, [1, 2, 2, 3]));
  return {
    hosts,
    controlPlane: pick(random, [4, 4, 6, null, null] as const),
    proxyMode: pick(random, ['iptables', 'nftables'] as const),
    onQuorumLoss: pick(random, ['keep', 'keep', 'release'] as const),
    probe: random() < 0.85,
    services: names.map((name, number) => ({
      name,
      number,
      policy: pick(random, policies),
      families: pick(random, [[4], [4], [6], [4, 6]] as const),
      protocols: pick(random, [['tcp'], ['tcp'], ['udp'], ['tcp', 'udp']] as const),
      sourceRanges: pick(random, ['none', 'none', 'none', 'all-clients', 'router'] as const),
      pods: podsOf(random, nodes),
    })),
    clientNode: pick(random, nodes),
  };
}

function hostsOf(random: Prng): readonly HostPlan[] {
  const voters = pick(random, [1, 3]);
  const votersAreNodes = random() < 0.8;
  const needsWorker = voters === 3 && !votersAreNodes;
  const last = pick(random, ['speaker', 'speaker', null] as const);
  return ['n1', 'n2', 'n3', 'n4']
    .slice(0, needsWorker || random() < 0.6 ? 4 : 3)
    .map((name, at) => {
      if (at < voters) return { name, role: 'voter', isNode: votersAreNodes };
      return { name, role: name === 'n4' ? last : 'speaker', isNode: true };
    });
}

function nodesOf(hosts: readonly HostPlan[]): readonly string[] {
  return hosts.filter(({ isNode }) => isNode).map(({ name }) => name);
}

function podsOf(random: Prng, nodes: readonly string[]): ServicePlan['pods'] {
  const certain = pick(random, nodes);
  return nodes.filter((name) => name === certain || random() < 0.55);
}

/** Few steps, because each takes seconds: one or two operations, and up to two faults. */
function stepsOf(random: Prng, configuration: Configuration, upgrades: boolean): readonly Step[] {
  const steps: Step[] = Array.from({ length: intBetween(random, 1, 2) - Number(upgrades) }, () =>
    operationOf(random, configuration),
  );
  for (let left = pick(random, [0, 1, 1, 1, 1, 2]); left > 0; left--) {
    const at = intBetween(random, 0, steps.length);
    const overlaps = at < steps.length && random() < 0.3;
    steps.splice(at, 0, { ...faultOf(random, configuration), overlaps });
  }
  if (steps.some(({ kind }) => kind === 'drain') && random() < 0.4) steps.push({ kind: 'undrain' });
  return upgrades ? [{ kind: 'upgrade' }, ...steps] : steps;
}

function targetOf(random: Prng, configuration: Configuration): Target {
  return pick(random, ['holder', 'holder', 'leader', pick(random, membersOf(configuration))]);
}

function operationOf(random: Prng, configuration: Configuration): Operation {
  const { hosts, services } = configuration;
  const host = targetOf(random, configuration);
  const { name: service, policy } = pick(random, services);
  const otherPolicies = policies.filter((it) => it !== policy);
  const speakers = hosts.filter(({ role }) => role === 'speaker');
  const voters = hosts.filter(({ role }) => role === 'voter');
  const common: readonly Operation[] = [
    { kind: 'drain', host },
    { kind: 'restart-agent', host },
    { kind: 'scale', service, pods: podsOf(random, nodesOf(hosts)) },
  ];
  return pick<Operation>(random, [
    ...common,
    ...common,
    { kind: 'restart-kube-proxy', host: random() < 0.7 ? 'holder' : pick(random, nodesOf(hosts)) },
    { kind: 'restart-agents' },
    { kind: 'rebalance' },
    { kind: 'edit-pool', field: pick(random, ['addresses', 'onQuorumLoss', 'probe'] as const) },
    { kind: 'set-policy', service, to: pick(random, otherPolicies) },
    { kind: 'add-port', service },
    ...(speakers.length > 0 ? [{ kind: 'promote' } as const] : []),
    ...(voters.length > 1 ? [{ kind: 'transfer' } as const] : []),
  ]);
}

function faultOf(random: Prng, configuration: Configuration): Omit<Fault, 'overlaps'> {
  const kinds = ['power', 'power', 'cable', 'hung-agent', 'lost-quorum', 'dead-pod'] as const;
  const kind = pick(random, kinds);
  const pods = configuration.services.flatMap((service) => service.pods);
  return { kind, host: kind === 'dead-pod' ? pick(random, pods) : targetOf(random, configuration) };
}
