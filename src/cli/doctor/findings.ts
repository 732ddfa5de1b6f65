/** Shows the agent's findings about hosts that no other check covers. Pure. */
import { catalog, type FindingCode } from '../../cluster/findings/catalog.ts';
import { type Check, warn } from './check.ts';
import type { DoctorFacts } from './facts.ts';
import { known } from './host-checks.ts';

/** For its own host, `doctor` checks these itself, which also works without an agent. */
const checkedHere: ReadonlySet<string> = new Set<FindingCode>([
  'bgp-session',
  'cannot-hold-services',
  'conntrack-full',
  'data-path-failing',
  'fence-failed',
  'guard-missing',
  'kube-proxy-strict-arp',
  'service-bridge',
  'service-rp-filter',
  'vip-in-network-file',
  'vip-unmanaged',
]);

/** For a code whose remedy has no placeholders, and is the same in a pod. */
export function remedyOf(code: FindingCode): string {
  return catalog[code].remedy.systemd;
}

/**
 * They are warnings, because `status` gives the verdict on them. Those of other hosts share one
 * name, so that a script that selects a check by its name still gets this host's result.
 */
export function findingChecks(facts: Pick<DoctorFacts, 'status'>): readonly Check[] {
  const { findings = [], self } = known(facts.status) ?? {};
  return findings
    .filter(({ scope }) => scope === 'host')
    .filter(({ code, severity }) => severity === 'degraded' || code === 'service-address-on-host')
    .filter(({ code, host }) => host !== self?.name || !checkedHere.has(code))
    .map(({ code, host, message, remedy }) =>
      host === self?.name
        ? warn(code, message, remedy)
        : warn('other-host', `on ${host}: ${message}`, remedy),
    );
}
