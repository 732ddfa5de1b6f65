/** Checks for Service VIPs: whether this host can hold and forward them, and `strictARP`. Pure. */

import { abridged } from '../../base/words.ts';
import {
  bridgeText,
  isStrictArp,
  lacksStrictArp,
  leftoverIpvsDevice,
} from '../../cluster/findings/host-settings.ts';
import { votes } from '../../cluster/state/roles.ts';
import type { MemberStatus, ServicesStatus } from '../../cluster/status/document.ts';
import { absentProxyRemedy, nodeUnit } from '../../cluster/status/proxy-words.ts';
import { addressFaults } from '../../cluster/status/service-addresses.ts';
import { impairedText, problemText, serviceFaults } from '../../cluster/status/services.ts';
import { noVipPhrase } from '../../cluster/status/words.ts';
import { type Check, fail, ok, warn } from './check.ts';
import type { DoctorFacts } from './facts.ts';
import { remedyOf } from './findings.ts';
import { known } from './host-checks.ts';

/** Takes the place of the VIP checks in a cluster without a control-plane VIP. */
export function servicesOnlyChecks(facts: Pick<DoctorFacts, 'status'>): readonly Check[] {
  const status = known(facts.status);
  if (status == null || status.verdict === 'unknown' || status.vips.length > 0) return [];
  const [name, message] = ['services', noVipPhrase(status)];
  if (status.services === undefined) {
    return [warn(name, message, 'add a pool for Services, or a VIP with `holdfast vip add`')];
  }
  const [fault] = serviceFaults(status.services);
  return [
    fault === undefined
      ? ok(name, message)
      : fail(name, `${message}: ${fault.message}`, 'run `holdfast status` for all faults'),
    ...voterChecks(status.members),
  ];
}

function voterChecks(members: readonly MemberStatus[]): readonly Check[] {
  if (members.filter(votes).length >= 3) return [];
  return [
    warn(
      'voters',
      'with fewer than three voters, changes to Services wait while any voter is down',
      'if that matters, add voters; under the chart, voters.nodeLabel selects their Nodes',
    ),
  ];
}

export function serviceChecks(
  facts: Pick<DoctorFacts, 'status' | 'kubeIpvsArp' | 'podBridge'>,
): readonly Check[] {
  const status = known(facts.status);
  // The checks are skipped if the cluster is known to serve no Services. A host that is no member
  // is still checked, because it may be a worker of a cluster that has pools.
  if (status != null && status.services === undefined) return [];
  const checks = (status?.services?.problems ?? []).map((problem) =>
    warn('service-vips', problemText(problem), remedyOf('cannot-hold-services')),
  );
  if (status?.services) {
    checks.push(
      ...forwardingChecks(status.services, status.self.name),
      ...quorumChecks(status.services),
      ...bridgeChecks(status.services, facts.podBridge),
      ...(status.services.network ?? []).map(({ message, hint }) =>
        warn('service-network', message, hint),
      ),
      ...addressFaults(status.services).map((fault) =>
        warn(
          'service-addresses',
          fault.message,
          'correct the pool, the peer or the Service with kubectl',
        ),
      ),
      ...(status.services.reversePath ?? []).map(({ message, hint }) =>
        warn('service-rp-filter', message, hint),
      ),
      ...(status.services.returnPath ?? []).map(({ message, hint }) =>
        warn('service-return-path', message, hint),
      ),
    );
  }
  if (facts.kubeIpvsArp === undefined) return checks;
  const name = 'kube-proxy-strict-arp';
  const { ignore, announce, isLeftover } = facts.kubeIpvsArp;
  const { cause, remedy } = leftoverIpvsDevice;
  if (isStrictArp(ignore, announce)) {
    const harmless = `${cause}; this node answers no ARP for its addresses`;
    return [
      ...checks,
      ok(name, isLeftover ? harmless : 'kube-proxy is in IPVS mode with strictARP'),
    ];
  }
  const report = status == null ? warn : fail;
  if (isLeftover)
    return [
      ...checks,
      report(name, `${cause}, so this node answers ARP for its addresses`, remedy),
    ];
  const message = `${lacksStrictArp}, so every node answers ARP for Service VIPs`;
  return [...checks, report(name, message, remedyOf(name))];
}

function bridgeChecks({ vips }: ServicesStatus, cause: DoctorFacts['podBridge']): readonly Check[] {
  // A bridge that drops the traffic for other nodes' pods harms only `Cluster` Services, so there
  // is no warning if all Services are `Local`. If there is no Service yet, the warning is given,
  // because `Cluster` is the default policy.
  const areAllLocal = vips.length > 0 && vips.every(({ policy }) => policy === 'Local');
  if (cause == null || areAllLocal) return [];
  return [warn('service-bridge', bridgeText(cause), remedyOf('service-bridge'))];
}

function quorumChecks({ pools }: ServicesStatus): readonly Check[] {
  const names = pools.filter((it) => it.onQuorumLoss === undefined).map(({ name }) => name);
  if (names.length === 0) return [];
  const message = `the VIPs of pool ${abridged(names)} go down whenever the quorum is lost`;
  const hint =
    'set `onQuorumLoss: keep` on the pool with `holdfast get spec` and `holdfast apply`, ' +
    'or `release` to confirm this behavior';
  return [warn('service-quorum', message, hint)];
}

function forwardingChecks(services: ServicesStatus, self: string): readonly Check[] {
  const name = 'service-forwarding';
  const hint =
    `check that node's ${nodeUnit}, service proxy, CNI and VLAN; if you have replaced the ` +
    'service proxy, run `holdfast kubernetes set` to detect that';
  const dropped = services.vips.find(({ state }) => state === 'not-forwarded');
  if (dropped !== undefined) {
    return [fail(name, `Service VIP ${dropped.address} is not forwarded: ${dropped.reason}`, hint)];
  }
  const own = services.impaired?.find((member) => member.name === self);
  if (own !== undefined) {
    return [warn(name, impairedText(own), hint)];
  }
  switch (services.proxy) {
    case 'ready':
      return [ok(name, 'the service proxy on this host is healthy and has synchronized')];
    case 'starting':
    case 'failing':
      return [warn(name, `the service proxy on ${self} is ${services.proxy}`, hint)];
    case 'absent':
      return [
        warn(
          name,
          'no service proxy answers at 127.0.0.1:10256, so this host ' +
            'may get VIPs that it cannot forward',
          absentProxyRemedy(services.serviceProxy),
        ),
      ];
    default:
      return [];
  }
}
