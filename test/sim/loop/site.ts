/** Builds the cluster of a scenario, with its network and its Kubernetes. */
import { defined } from '../../../src/base/assert.ts';
import type { Spec } from '../../../src/cluster/spec/spec.ts';
import { decodeState, encodeState } from '../../../src/cluster/state/codec.ts';
import type { KubernetesConnection } from '../../../src/cluster/state/kubernetes.ts';
import { noServices } from '../../../src/cluster/state/services.ts';
import type { Snapshot, Timing } from '../../../src/raft/types.ts';
import { SimHost } from '../host.ts';
import { VIP } from '../kernel.ts';
import { Lan } from '../lan.ts';
import { LogImage } from '../log-image.ts';
import { SimNet } from '../net.ts';
import type { Options } from '../options.ts';
import { calmOptions, snapshotWithSpeakers } from '../scripted.ts';
import type { World } from '../world.ts';
import { Agent } from './agent.ts';
import { Kubernetes } from './kubernetes.ts';
import { Machine, macOn } from './machine.ts';
import { Network } from './network.ts';
import { type HostPlan, isOn, type Scenario } from './scenario.ts';

/** Heartbeats are most of a seed's work, so they are rare. A grant then lasts 4.5 s. */
const timing: Timing = { heartbeatMs: 500, promiseMs: 1_500, jitterMs: 300 };

export interface Site {
  readonly world: World;
  readonly options: Options;
  readonly net: SimNet;
  readonly lan: Lan;
  readonly machines: readonly Machine[];
  readonly network: Network;
  readonly kubernetes: Kubernetes;
}

export function buildSite(world: World, scenario: Scenario): Site {
  const named = (role: HostPlan['role']): string[] =>
    scenario.hosts.flatMap((it) => (it.role === role ? it.name : []));
  const options = {
    ...calmOptions(world, timing),
    hasStandby: false,
    speakerIds: named('speaker'),
  };
  const snapshot = connected(
    snapshotWithSpeakers(named('voter'), named('speaker'), options),
    scenario,
  );
  const [net, lan] = [new SimNet(world, options.net), new Lan(world, VIP)];
  const machines = scenario.hosts.map((plan, at) => {
    const host = new SimHost({
      world,
      options,
      net,
      lan,
      number: at + 1,
      log: new LogImage(snapshot),
      boot: (around) => {
        machine.started = new Agent(site, machine, around);
        return machine.started.brain;
      },
      admitted: () => undefined,
      answered: () => undefined,
      trace: undefined,
    });
    const machine: Machine = new Machine(world, plan, host);
    return machine;
  });
  const kubernetes = new Kubernetes(world, machines, scenario.lagMs);
  const network = new Network(world, net, machines, kubernetes);
  const site: Site = { world, options, net, lan, machines, network, kubernetes };
  const byName = new Map(machines.map((it) => [it.name, it]));
  const machineOf = (name: string): Machine => defined(byName.get(name), name);
  net.onDelivery((message) => {
    const to = machineOf(message.to);
    if (network.passes(machineOf(message.from), to)) to.host.deliver(message);
  });
  net.onSnapshotResult(({ from, to }, ok) =>
    machineOf(from).host.inProcess((brain) => brain.snapshotResult(to, ok)),
  );
  return site;
}

export function vipSpecs(addresses: readonly string[]): Spec['vips'] {
  return addresses.map((address) => ({ address, interface: 'eth0', onConflict: 'defend' }));
}

/** The first snapshot after `holdfast kubernetes connect`, without the pool of the other seeds. */
function connected(
  { meta, data }: Snapshot,
  { hosts, desired, marksDeadPods }: Scenario,
): Snapshot {
  const state = decodeState(data);
  const kubernetes: KubernetesConnection = {
    id: 'simulated',
    tokenHash: '',
    server: 'https://kubernetes',
    serverName: '',
    caCertificate: '',
    loadBalancerClass: '',
    isDefault: true,
    addsBackends: false,
    apiServers: [],
    nonMemberNodes: [],
    marksDeadPods,
  };
  const members = state.members.map((member, at) => {
    const subnets = [0, 1].filter((it) => isOn(it, defined(hosts[at], 'its host')));
    const macs = subnets.map((it) => macOn(it, member.name));
    return { ...member, macs, poolMacs: macs.slice(1) };
  });
  const spec = { timing, vips: vipSpecs(desired.vips), frontends: [] };
  return { meta, data: encodeState({ ...state, spec, members, kubernetes, services: noServices }) };
}
