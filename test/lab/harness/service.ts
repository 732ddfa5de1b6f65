/** Waits for the cluster to serve, as `status` and as a client see it. */
import type { StatusDocument } from '../../../src/cluster/status/document.ts';
import { askStatus } from './agent-view.ts';
import { monotonicMs, until } from './clock.ts';
import type { Host } from './host.ts';
import type { Traffic } from './traffic.ts';

export function untilStatus(
  host: Host,
  what: string,
  matches: (status: StatusDocument) => boolean,
): Promise<StatusDocument> {
  let last: StatusDocument | undefined;
  return until(
    async () => {
      last = await askStatus(host);
      return matches(last) && last;
    },
    { everyMs: 200, what: `${what} on ${host.name}`, saw: () => [last?.cluster, last?.warnings] },
  );
}

export async function untilHealthy(hosts: readonly Host[]): Promise<void> {
  for (const host of hosts) {
    await untilStatus(host, 'HEALTHY', (now) => now.verdict === 'healthy' && !now.waitingFor);
  }
}

export function untilWarning(host: Host, pattern: RegExp): Promise<StatusDocument> {
  return untilStatus(host, `the warning ${pattern}`, ({ warnings }) =>
    warnings.some((line) => pattern.test(line)),
  );
}

const STREAK = 50;

/** Waits for an unbroken run of new connections that are answered by exactly these servers. */
export async function untilServedBy(traffic: Traffic, servers: readonly string[]): Promise<void> {
  const since = monotonicMs();
  let seen = '';
  await until(
    async () => {
      const { successes, failures, openSince, until: now } = await traffic.report();
      const attempts = [
        ...successes,
        ...failures.map(({ started, reason }) => ({ started, server: reason })),
        ...openSince.map((started) => ({ started, server: 'unanswered' })),
      ];
      const latest = attempts
        .filter(({ started }) => started > since && started < now - 100)
        .sort((a, b) => a.started - b.started)
        .slice(-STREAK);
      seen = [...new Set(latest.map(({ server }) => server))].sort().join();
      return latest.length === STREAK && seen === servers.toSorted().join();
    },
    { everyMs: 200, what: `answers from ${servers.join(', ')}`, saw: () => seen },
  );
}
