/** The load for UDP frontends: dnsperf queries dnsmasq, which answers from memory. */
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Host } from '../../test/lab/harness/host.ts';
import { failure } from '../../test/lab/harness/shell.ts';

export const DNS_PORT = 53;

export interface Queries {
  readonly perSecond: number;
  /** Queries without a reply within a second. */
  readonly lost: number;
}

/** Serves the name `bench.test`, and has no upstream server to ask for others. */
export function startDnsServer(host: Host): void {
  const options = [
    ...['--keep-in-foreground', '--conf-file=/dev/null', '--pid-file=', '--user=root'],
    ...['--no-resolv', '--no-hosts', '--host-record=bench.test,192.0.2.1'],
  ];
  host.spawn(['dnsmasq', ...options, `--port=${DNS_PORT}`], { log: 'dnsmasq' });
}

/** dnsperf with 64 sockets, which keep their ports, and 64 queries outstanding. */
export async function queries(from: Host, address: string, seconds: number): Promise<Queries> {
  const file = join(from.directory, 'queries');
  writeFileSync(file, 'bench.test A\n');
  const outcome = await from.exec(
    [
      ...['dnsperf', '-s', address, '-p', `${DNS_PORT}`, '-d', file],
      ...['-c', '64', '-q', '64', '-t', '1', '-l', `${seconds}`],
    ],
    { timeoutMs: seconds * 1_000 + 60_000 },
  );
  if (outcome.code !== 0) throw new Error(failure(outcome));
  const text = outcome.stdout;
  const answered = Number(/NOERROR (\d+)/.exec(text)?.[1] ?? 0);
  if (answered === 0) throw new Error(`dnsperf had no answer: ${text}`);
  return { perSecond: answered / seconds, lost: Number(/Queries lost:\s+(\d+)/.exec(text)?.[1]) };
}
