/** Checks for Service VIPs: whether this host can hold them, and kube-proxy's `strictARP`. Pure. */
import { problemText } from '../../cluster/status/services.ts';
import { type Check, fail, ok, warn } from './check.ts';
import type { DoctorFacts } from './facts.ts';
import { known } from './host-checks.ts';

/** With other values of arp_ignore, the kernel answers for addresses of other interfaces. */
const strictArpIgnore: ReadonlySet<number> = new Set([1, 2, 8]);

export function serviceChecks(
  facts: Pick<DoctorFacts, 'status' | 'kubeIpvsArp'>,
): readonly Check[] {
  const status = known(facts.status);
  // Without membership this may be a worker of a cluster that has pools.
  if (status != null && status.services === undefined) return [];
  const checks = (status?.services?.problems ?? []).map((problem) =>
    warn('service-vips', problemText(problem), 'fix this unless other members should hold them'),
  );
  if (facts.kubeIpvsArp === undefined) return checks;
  const name = 'kube-proxy-strict-arp';
  const { ignore, announce } = facts.kubeIpvsArp;
  if (strictArpIgnore.has(ignore) && announce === 2) {
    return [...checks, ok(name, 'kube-proxy is in IPVS mode with strictARP')];
  }
  const message =
    'kube-proxy is in IPVS mode without strictARP, so every node answers ARP for Service VIPs';
  const hint = 'set ipvs.strictARP to true in the kube-proxy ConfigMap and restart kube-proxy';
  return [...checks, (status == null ? warn : fail)(name, message, hint)];
}
