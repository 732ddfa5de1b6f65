/**
 * Tests whether the agent would have what it needs to steer connections if a node died now. The
 * tests change nothing.
 */
import { type Clock, type Millis, within } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import { atOnce } from '../../base/slices.ts';
import { tcpAnswer } from '../../base/tcp-probe.ts';
import { type CommonOptions, type Context, withAgent } from '../../cli-common/context.ts';
import type { MemberKubelet } from '../../cluster/avoidance.ts';
import type { Operations } from '../../cluster/operations.ts';
import type { StatusDocument } from '../../cluster/status/document.ts';
import { proxyKind } from '../../linux/avoidance/host.ts';
import { avoidScript } from '../../linux/avoidance/rules.ts';
import type { Inspected } from '../../linux/host/inspection.ts';
import { nftDryRun } from '../../linux/nftables/nft.ts';
import { parseProxySettings } from '../../services/avoidance/proxy-settings.ts';
import { httpGet, readProxyConfig } from '../../services/holder/proxy-probes.ts';
import type { DeadNodeFacts, SteeringFacts } from './facts.ts';
import { PATIENCE_MS } from './patience.ts';

/** The timeout for a test connection. It leaves time for two retransmissions of the SYN. */
const CONNECT_MS: Millis = 4_000;

/** Null without a connection to Kubernetes. Needs root and a leader. */
export async function gatherDeadNodes(
  context: Context,
  options: CommonOptions,
  document: StatusDocument,
): Promise<Inspected<DeadNodeFacts> | null> {
  const askLeader = (agent: Operations) =>
    within(context.clock, PATIENCE_MS, agent.kubernetesStatus());
  const status = await withAgent(context, options, askLeader, PATIENCE_MS);
  if (status === null) return document.services ? { unknown: 'the leader does not answer' } : null;
  if (!status.connected) return null;
  const {
    kubelets = [],
    controller,
    avoidsDeadNodes: avoids = false,
    marksDeadPods: marks = false,
  } = status;
  if (avoids && controller.server === null)
    return { unknown: 'the controller has not read the Nodes' };
  const watched = avoids ? kubelets : [];
  const self = watched.find(({ id }) => id === document.self.id);
  const isDown = ({ id }: MemberKubelet): boolean =>
    document.members.some((it) => it.id === id && it.reachable === false);
  const others = watched.filter((it) => it !== self && !it.isAssumed && !isDown(it));
  const [steering, filteredKubelets] = await Promise.all([
    self ? trySteering(self) : null,
    filteredAmong(context.clock, others),
  ]);
  const { nodesWithoutMember = [], cilium } = controller;
  const value = { avoids, marks, steering, filteredKubelets, nodesWithoutMember };
  return { value: { ...value, ...(cilium && { cilium }) } };
}

async function filteredAmong(clock: Clock, kubelets: readonly MemberKubelet[]): Promise<string[]> {
  const answers = await Promise.all(kubelets.map((it) => tcpAnswer(clock, it, CONNECT_MS)));
  return kubelets.flatMap(({ node }, at) => (answers[at] === 'accepts' ? [] : node));
}

async function trySteering(self: MemberKubelet): Promise<SteeringFacts> {
  const { kind, hasCilium } = proxyKind();
  const settings = parseProxySettings(await readProxyConfig(httpGet, self.address), self.address);
  const rulesError = await nftDryRun(sampleScript(self)).then(() => null, describeError);
  return { hasProxy: kind !== 'none', hasCilium, hasSettings: settings !== null, rulesError };
}

/** A sample nftables script for the dry run, with every kind of steering rule. */
function sampleScript(target: MemberKubelet): string {
  const addresses = [target.address];
  const steered = [
    { ...target, protocol: 'tcp', sources: addresses, mark: 1, targets: [target, target] },
  ];
  const rules = { steered, hairpins: addresses, avoided: [], resetPods: [], resetHosts: [] };
  return atOnce(avoidScript(rules, PATIENCE_MS, addresses));
}
