/** Shows the agent's findings about hosts that no other check covers. Pure. */
import { catalog, type FindingCode } from '../../cluster/findings/catalog.ts';
import { type Check, warn } from './check.ts';
import type { DoctorFacts } from './facts.ts';
import { known } from './host-checks.ts';

/**
 * The findings that are skipped if they concern this host. `doctor` has checks of its own for them,
 * which also work without an agent.
 */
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

/**
 * The catalog's remedy for a code. Use it only where the remedy has no placeholders, and is the
 * same under systemd and in a pod.
 */
export function remedyOf(code: FindingCode): string {
  return catalog[code].remedy.systemd;
}

/**
 * Turns the agent's findings into checks. Each is only a warning here, because it is the job of
 * `status` to say how severe a finding is. The checks for findings of other hosts are all named
 * `other-host`. A script that selects a check by any other name thus gets only this host's result.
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
