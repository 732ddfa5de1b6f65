/** A simulated cluster with Service VIPs and no random faults, for tests that script their own. */

import { decodeState, encodeState } from '../../src/cluster/state/codec.ts';
import { isSpeaker } from '../../src/cluster/state/roles.ts';
import type { Allocation } from '../../src/cluster/state/services.ts';
import { noServices } from '../../src/cluster/state/services.ts';
import type { Member } from '../../src/cluster/state/state.ts';
import type { NodeId, Snapshot } from '../../src/raft/types.ts';
import { firstSnapshot, joinerLog, NodeBrain } from './brain.ts';
import { RaftChecker } from './checkers/raft.ts';
import { VipChecker } from './checkers/vip.ts';
import { type Checkers, SimHost } from './host.ts';
import { VIP } from './kernel.ts';
import { Lan } from './lan.ts';
import { LogImage } from './log-image.ts';
import { calmNet, SimNet } from './net.ts';
import { type Options, optionsOf } from './options.ts';
import { pool, SimServices } from './services.ts';
import type { World } from './world.ts';

export interface ScriptedCluster {
  readonly hosts: ReadonlyMap<NodeId, SimHost>;
  readonly net: SimNet;
  readonly services: SimServices;
  readonly checkers: Checkers;
}

export function calmOptions(world: World, timing: Options['timing']): Options {
  const random = optionsOf(world);
  return {
    ...random,
    timing,
    ranks: { ...random.ranks, priorities: [], witness: null },
    net: calmNet,
    disk: { syncMeanMs: 1, slowChance: 0 },
    hesitateChance: 0,
    compactAfterEntries: 200,
    pinnedPeers: true,
    hasServices: true,
  };
}

/** Only the speakers hold Service VIPs. */
export function snapshotWithSpeakers(
  voters: readonly NodeId[],
  speakers: readonly NodeId[],
  options: Options,
): Snapshot {
  const { meta, data } = firstSnapshot([...voters, ...speakers], options);
  const state = decodeState(data);
  const members = state.members.map(
    (member): Member =>
      voters.includes(member.id) ? member : { ...member, role: 'speaker', joinsAs: 'speaker' },
  );
  return {
    meta: { ...meta, config: { ...meta.config, voters, learners: speakers } },
    data: encodeState({ ...state, members, services: { ...noServices, excludedIds: voters } }),
  };
}

/** Starts every member of `snapshot`. Each of the `spares` starts when it is admitted. */
export function startCluster(
  world: World,
  options: Options,
  snapshot: Snapshot,
  spares: readonly NodeId[] = [],
): ScriptedCluster {
  const [net, lan] = [new SimNet(world, options.net), new Lan(world, VIP)];
  const { voters, learners } = snapshot.meta.config;
  const speakerIds = decodeState(snapshot.data)
    .members.filter(isSpeaker)
    .map(({ id }) => id);
  const all = [...voters, ...learners, ...spares].map((id): SimHost => {
    const host: SimHost = new SimHost({
      world,
      options,
      net,
      lan,
      number: Number(id.slice(1)),
      log: spares.includes(id) ? null : new LogImage(snapshot),
      boot: (around) =>
        new NodeBrain(
          around,
          { ...options, speakerIds },
          { grantHolder: services.holderFor(host, around.clock) },
        ),
      admitted: (joiner, members) => hosts.get(joiner)?.provision(new LogImage(joinerLog(members))),
      answered: () => undefined,
      trace: undefined,
    });
    return host;
  });
  const hosts = new Map(all.map((host) => [host.id, host]));
  const services = new SimServices(world, all);
  const checkers = {
    raft: new RaftChecker(world, hosts, () => undefined),
    vip: new VipChecker(world, all, [VIP]),
  };
  checkers.raft.foundedOn(snapshot.meta);
  lan.inhabitedBy(all);
  net.onDelivery((message) => hosts.get(message.to)?.deliver(message));
  net.onSnapshotResult(({ from, to }, ok) =>
    hosts.get(from)?.inProcess((brain) => brain.snapshotResult(to, ok)),
  );
  for (const host of all) host.watchedBy(checkers);
  for (const host of all) host.start();
  return { hosts, net, services, checkers };
}

export function allocate(leader: SimHost, addresses: readonly string[]): void {
  const put = addresses.map(
    (address): Allocation => ({
      address,
      pool: pool.name,
      services: [],
      sharingKey: '',
      localMembers: null,
    }),
  );
  leader.inProcess((brain) =>
    brain.ask({ type: 'set-allocations', put, remove: [], excludedIds: null }),
  );
}
