/** Merges several workers' reports of one frontend. */

import type { ProxyCounters } from './ports.ts';
import type { BackendReport, FrontendReport } from './worker/protocol.ts';

/**
 * Takes the port and the backends' health from the first report, and sums the counts. Null without
 * reports.
 * @param reports of one frontend. The first is that of the lead worker, which runs the health
 *   checks.
 */
export function mergedReport(reports: readonly FrontendReport[]): FrontendReport | null {
  const [first, ...others] = reports;
  if (first === undefined || others.length === 0) return first ?? null;
  const used = others.filter(({ backends }) =>
    backends.some((each) => each.connections + each.totalConnections > 0),
  );
  return {
    ...first,
    serving: reports.some(({ serving, port }) => serving && port === first.port),
    error: reports.find(({ error }) => error !== null)?.error ?? null,
    clients: reports.reduce((sum, { clients }) => sum + clients, 0),
    counters: reports.map(({ counters }) => counters).reduce(addCounters),
    backends:
      used.length === 0 ? first.backends : first.backends.map((each) => withOthers(each, used)),
  };
}

export function addCounters(left: ProxyCounters, right: ProxyCounters): ProxyCounters {
  return {
    accepted: left.accepted + right.accepted,
    unserved: left.unserved + right.unserved,
    overLimit: left.overLimit + right.overLimit,
    connectFailures: left.connectFailures + right.connectFailures,
  };
}

function withOthers(backend: BackendReport, others: readonly FrontendReport[]): BackendReport {
  let { connections, totalConnections } = backend;
  for (const { backends } of others) {
    const same = backends.find(
      ({ name, address, port }) =>
        name === backend.name && address === backend.address && port === backend.port,
    );
    connections += same?.connections ?? 0;
    totalConnections += same?.totalConnections ?? 0;
  }
  return { ...backend, connections, totalConnections };
}
