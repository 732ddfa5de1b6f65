/** Exceptions for clients that go on failing while a fault lasts, under rules 1 and 13. Pure. */
import { currentState, type History } from '../history.ts';
import type { Violation } from '../rules.ts';
import { isOutside } from '../scenario.ts';
import {
  candidatesOf,
  faultsDuring,
  hasQuorum,
  hasSoundCandidate,
  isBroken,
} from '../soundness.ts';
import { type Exception, failsOnlyShare, isProbed, lastHoldersOf, plansOf } from './context.ts';

export const outages: readonly Exception[] = [
  {
    // MetalLB leaves the choice of a pod to kube-proxy too. Rule 7 says where Holdfast does better.
    name: 'kube-proxy sends connections to the pod of a dead node until Kubernetes withdraws the pod',
    rules: [13],
    limit: 'docs/guides/dead-nodes.md',
    applies: failsOnlyShareOfDeadPods,
  },
  {
    name: 'A node that does not forward is not reported if the Service probe cannot compare it',
    rules: [1],
    limit: 'docs/guides/service-failover.md#nodes-that-cannot-forward',
    applies: (violation, history) =>
      unnoticedDrops(violation, history).some(({ isHolder, isSpreadTo }) => isHolder || isSpreadTo),
  },
  {
    // MetalLB has no such probe, and keeps a VIP on any node that does not forward. But it sends
    // clients only to the holder, so this is no reason for the other nodes of a spread VIP.
    name: 'A holder that does not forward keeps its VIP if the Service probe cannot compare it',
    rules: [13],
    limit: 'docs/guides/service-failover.md#nodes-that-cannot-forward',
    applies: (violation, history) =>
      unnoticedDrops(violation, history).some(({ isHolder }) => isHolder),
  },
  {
    name: 'A node that does not forward keeps its share of a spread Service that cannot be probed',
    rules: [13],
    limit:
      'docs/reference/known-issues.md#some-connections-to-a-service-fail-and-the-verdict-stays-healthy',
    applies: (violation, history) =>
      unnoticedDrops(violation, history).some(
        ({ isSpreadTo, canBeProbed }) => isSpreadTo && !canBeProbed,
      ),
  },
  {
    // The lab has no watchdog, so its agents stay frozen for longer than real ones.
    name: 'The clients on a member use the rules of its hung agent until the watchdog ends that agent',
    rules: [13],
    limit: 'docs/design/data-paths.md#when-a-member-has-no-agent',
    applies: (violation, history) => {
      const { client } = violation;
      const { clientNode } = currentState(history);
      return (
        client?.service === null &&
        !isOutside(client) &&
        faultsDuring(history, violation).some(
          ({ step, hosts }) => step.kind === 'hung-agent' && hosts.includes(clientNode),
        )
      );
    },
  },
];

/** The other pods must still serve their share, and an outside client needs a holder for that. */
function failsOnlyShareOfDeadPods(violation: Violation, history: History): boolean {
  const { client } = violation;
  if (client === undefined) return false;
  const faults = faultsDuring(history, violation);
  const hasHolder = lastHoldersOf(violation, history).size > 0;
  return plansOf(violation, history).some(([{ policy, pods }, { deadPods }]) => {
    const endpoints = pods.filter((it) => !deadPods.includes(it));
    const dead = endpoints.filter((it) => isBroken('pod', it, faults));
    return (
      (!isOutside(client) || (policy === 'Cluster' && hasHolder)) &&
      dead.length > 0 &&
      failsOnlyShare(violation, history, dead.length / endpoints.length)
    );
  });
}

interface UnnoticedDrop {
  readonly canBeProbed: boolean;
  readonly isHolder: boolean;
  /** The node gets a share of a spread Service, and the other nodes still serve theirs. */
  readonly isSpreadTo: boolean;
}

/** The nodes that drop an outside client's new connections, where the Service probe is blind. */
function unnoticedDrops(violation: Violation, history: History): readonly UnnoticedDrop[] {
  const { client } = violation;
  if (client === undefined || !isOutside(client)) return [];
  const faults = faultsDuring(history, violation);
  const dropping = faults.flatMap(({ step, hosts }) =>
    step.kind === 'no-forwarding' ? hosts : [],
  );
  const holders = lastHoldersOf(violation, history);
  if (holders.size === 0) return [];
  return plansOf(violation, history).flatMap(([service, state]) => {
    // On bridged NICs, each node reaches only its own pods. So no node answers every probe of a
    // `Cluster` Service with pods on several nodes. `status` must still report that.
    const isEveryNodeFailing =
      state.network === 'bridged-nics' && service.policy === 'Cluster' && service.pods.length > 1;
    const canCompare =
      !(violation.rule === 13 && isEveryNodeFailing) &&
      isProbed(service, state) &&
      hasQuorum(state, faults) &&
      hasSoundCandidate(service, state, faults);
    if (canCompare) return [];
    const sound = candidatesOf(service, state).filter(
      (it) => !faults.some(({ hosts }) => hosts.includes(it)),
    );
    const isSpread =
      service.policy === 'spread' &&
      failsOnlyShare(violation, history, 1 - sound.length / service.pods.length);
    return dropping.map((host) => ({
      canBeProbed: isProbed(service, state),
      isHolder: holders.has(host),
      isSpreadTo: isSpread && service.pods.includes(host),
    }));
  });
}
