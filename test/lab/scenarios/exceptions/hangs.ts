/** Exceptions to rule 12: where a lost connection may hang instead of being reset. Pure. */
import {
  type History,
  holdersDuring,
  type Period,
  periodsDuring,
  stateAt,
  within,
} from '../history.ts';
import type { Violation } from '../rules.ts';
import { isOutside, type ServicePlan } from '../scenario.ts';
import {
  acceptorsOf,
  type Exception,
  faultsOfAcceptor,
  grantMs,
  MOVE_SEEN_MS,
  plansOf,
} from './context.ts';

export const hangs: readonly Exception[] = [
  {
    name: 'Connections through a live holder to the pod of a dead node wait for Kubernetes',
    rules: [12],
    limit: 'docs/guides/dead-nodes.md#open-connections',
    applies: (violation, history) =>
      faultsOfServer(violation, history).length > 0 &&
      plansOf(violation, history).some(([{ policy }]) => policy === 'Cluster') &&
      !acceptorsOf(violation, history).has(violation.server ?? ''),
  },
  {
    name: "While a spread node's interface is missing, its connections hang",
    rules: [12],
    limit: 'docs/design/connections.md#a-host-that-gets-connections-that-it-cannot-serve',
    applies: (violation, history) =>
      plansOf(violation, history).some(([{ policy }]) => policy === 'spread') &&
      faultsOfServer(violation, history).some(({ step }) => step?.kind === 'recreated-link'),
  },
  {
    name: 'If a former holder reboots after a planned move, its old connections hang until its agent runs',
    rules: [12],
    limit: 'docs/design/connections.md#a-host-that-gets-connections-that-it-cannot-serve',
    applies: (violation, history) =>
      violation.client?.service != null &&
      faultsOfAcceptor(violation, history).some(({ step, hosts: [host = ''], from }) => {
        const before = { since: from - MOVE_SEEN_MS, at: from };
        const wasHolder = holdersDuring(history, violation.client?.vip ?? '', before).has(host);
        return step?.kind === 'quick-reboot' && !wasHolder;
      }),
  },
  {
    name: 'If the Service probe takes a VIP from a holder that is rebooting, its old connections hang',
    rules: [12],
    limit: 'docs/design/connections.md#a-host-that-gets-connections-that-it-cannot-serve',
    applies: (violation, history) =>
      violation.client?.service != null &&
      faultsOfAcceptor(violation, history).some(({ step, hosts: [host = ''], from }) => {
        const blame = `${host} cannot forward Service traffic: it does not answer probes`;
        const duringGrant = { since: from, at: from + grantMs(history) };
        const isBlamed = within(history.samples, duringGrant).some(({ warnings }) =>
          warnings.some((it) => it.startsWith(blame)),
        );
        return step?.kind === 'quick-reboot' && isBlamed;
      }),
  },
  {
    name: 'The connections of a failed holder hang if they are passed on to a former holder without a pod',
    rules: [12],
    limit: 'docs/design/connections.md#a-host-that-gets-connections-that-it-cannot-serve',
    applies: (violation, history) =>
      faultsOfAcceptor(violation, history).length > 0 && hasHolderWithoutPod(violation, history),
  },
  {
    name: 'A lost connection hangs if the next holder still tracks an earlier one from the same port',
    rules: [12],
    limit: 'docs/design/connections.md#a-client-port-that-is-used-again',
    applies: isTakenForEarlierConnection,
  },
  {
    name: 'In a pool with `release`, the fence of a hung agent stops its connections',
    rules: [12],
    limit: 'docs/design/connections.md#an-agent-that-is-not-running',
    applies: (violation, history) =>
      violation.client?.service != null &&
      stateAt(history, violation.at).onQuorumLoss === 'release' &&
      faultsOfAcceptor(violation, history).some(({ step }) => step?.kind === 'hung-agent'),
  },
];

/** Whether the VIP has returned to a host that got an earlier SYN from the connection's port. */
function isTakenForEarlierConnection(violation: Violation, history: History): boolean {
  const { client, port, since, at } = violation;
  if (client?.service == null) return false;
  // While no host answers for the VIP, the client sends to the MAC of the last one that did.
  const receiversAt = (time: number): readonly string[] =>
    history.answers.findLast((it) => it.vip === client.vip && it.at <= time && it.hosts.length > 0)
      ?.hosts ?? [];
  return history.handshakes
    .filter((it) => it.client === client && it.port === port && it.at < since)
    .flatMap((it) => receiversAt(it.at))
    .some((host) => receiversAt(at).includes(host) && !receiversAt(since).includes(host));
}

/**
 * Whether a host has held the VIP under `Cluster`, and has no pod now that it is `Local`. The
 * clients never close their long connections, so it has them until they break.
 */
function hasHolderWithoutPod(violation: Violation, history: History): boolean {
  const { client, since, at } = violation;
  if (client === undefined || !isOutside(client)) return false;
  const { from } =
    periodsDuring(history, { since: 0, at: since }).findLast(
      ({ step }) => step?.kind === 'set-policy' && step.service === client.service,
    ) ?? {};
  if (from === undefined) return false;
  const planAt = (time: number): ServicePlan | undefined =>
    stateAt(history, time).services.find(({ name }) => name === client.service);
  const plan = planAt(at);
  const holders = [...holdersDuring(history, client.vip, { since: 0, at: from })];
  const hasLostConnections = within(history.breaks, { since: from, at: since }).some(
    (it) => it.client === client && it.openedAt < from,
  );
  return (
    planAt(from - 1)?.policy === 'Cluster' &&
    plan?.policy === 'Local' &&
    holders.some((it) => !plan.pods.includes(it)) &&
    !hasLostConnections
  );
}

function faultsOfServer({ server, at }: Violation, history: History): Period[] {
  return periodsDuring(history, { since: at, at }).filter(({ hosts }) =>
    hosts.includes(server ?? ''),
  );
}
