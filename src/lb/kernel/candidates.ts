/** Decides which kernel data paths to self-test for a frontend. Pure. */
import { type HostPaths, isKernel, kernelChoice, mayRelay } from '../data-path.ts';
import type { DataPath, DesiredFrontend, Forwarder } from '../ports.ts';
import type { BackendReport, FrontendReport } from '../worker/protocol.ts';
import type { Candidate, Target } from './self-tests.ts';

/**
 * The kernel paths that `auto` might select, or the configured one. The self-test of `nftables` and
 * `ipvs` uses NAT for every backend, so it is left out on a host that does not forward.
 */
export function pathsToTest(
  frontend: DesiredFrontend,
  active: DataPath,
  host: HostPaths,
): readonly Forwarder['kind'][] {
  const forwards = (): boolean => host.missingSysctl?.(frontend.address, frontend.backends) == null;
  if (frontend.dataPath !== 'auto') {
    return isKernel(active) && (active === 'relay' || forwards()) ? [active] : [];
  }
  const canRelay = mayRelay(frontend, host);
  if (canRelay && host.trust(frontend, 'relay').works) return ['relay'];
  const choice = kernelChoice(frontend, host);
  const rest = active === 'none' || 'problem' in choice || !forwards() ? [] : [choice.kind];
  return canRelay ? ['relay', ...rest] : rest;
}

/**
 * Whether a backend may be able to serve clients. One that is down without a sign of a fault of its
 * own, such as a refusal or a failing check, may only have been cut off by a firewall.
 */
function mayServe({
  state,
  refuses,
  failingChecks,
  resetting,
  lastResort,
}: BackendReport): boolean {
  if (lastResort === true) return true;
  if (state !== 'down') return state !== 'draining';
  return refuses !== true && resetting !== true && failingChecks === undefined;
}

export function candidateOf(
  frontend: DesiredFrontend,
  kind: Forwarder['kind'],
  backends: readonly Target[],
  report?: FrontendReport,
): Candidate {
  const { name, address: vip, port, relay } = frontend;
  const isChosen = frontend.dataPath === 'auto';
  if (kind !== 'relay' || relay === undefined || 'problem' in relay) {
    return {
      name,
      vip,
      isChosen,
      backends,
      path: { kind, port, isUdp: frontend.protocol === 'udp' },
    };
  }
  const { link, macs, awaited } = relay;
  const ready = backends.filter(({ address }) => !awaited.includes(address));
  const isSourceHash = frontend.scheduler === 'source-hash';
  return {
    name,
    vip,
    isChosen,
    isSourceHash,
    checkIntervalMs: frontend.healthCheck.intervalMs,
    backends: ready,
    ...(report && { mayServe: report.backends.filter(mayServe).map(({ address }) => address) }),
    path: { kind, port, vip, link, macs },
  };
}
