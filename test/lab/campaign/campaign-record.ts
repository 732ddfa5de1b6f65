/**
 * The record of each campaign run, and the page generated from the records. Keeping them lets an
 * interrupted campaign resume.
 */
import { quantile } from '../harness/gaps.ts';

/** The clusters on which faults are injected. */
export const settings = [
  { name: 'three nodes', hosts: 3, bpf: true, ownClocks: false },
  { name: 'five nodes', hosts: 5, bpf: true, ownClocks: false },
  { name: 'three nodes, eBPF unavailable', hosts: 3, bpf: false, ownClocks: false },
  { name: 'three nodes, wall-clock jumps', hosts: 3, bpf: true, ownClocks: true },
  { name: 'three nodes, Service VIPs', hosts: 3, bpf: true, ownClocks: false, services: true },
  { name: 'three nodes, spread Service', hosts: 3, bpf: true, ownClocks: false, spread: true },
] as const;

export type Setting = (typeof settings)[number];

export interface RunRecord {
  /** The tested build. Runs of other builds do not count as done. */
  readonly build: string;
  readonly setting: string;
  readonly fault: string;
  readonly run: number;
  readonly seed: number;
  /** The total time with two holders. Zero-length overlaps count as 0.001. */
  readonly overlapMs: number;
  /** Longest time without a holder. */
  readonly silentMs: number;
  /** Additional measurements by name, in ms. */
  readonly figures: Readonly<Record<string, readonly number[]>>;
  /** Why the run did not come to its end; null if it did. */
  readonly failure: string | null;
}

/** Deterministic, so that a run can be repeated with the same random choices. */
export function seedOf(setting: string, fault: string, run: number): number {
  let hash = 0x811c9dc5;
  for (const byte of Buffer.from(`${setting}/${fault}/${run}`)) {
    hash = Math.imul(hash ^ byte, 0x01000193) >>> 0;
  }
  return hash;
}

export function isDone(records: readonly RunRecord[], run: Partial<RunRecord>): boolean {
  return records.some(
    (record) =>
      record.build === run.build &&
      record.setting === run.setting &&
      record.fault === run.fault &&
      record.run === run.run,
  );
}

const intro = `# Fault campaign

The campaign tries to make two hosts answer for one VIP. \`make campaign RUNS=N\` starts real agents
in network namespaces, injects each fault at least N times, and generates this page.

An observer in the switch finds out who holds each VIP. It asks by ARP and NDP every 5 ms. A client
with an old ARP entry would not ask, so the observer also sends packets for the VIP straight to
each host's MAC address: an echo request every 10 ms, and a TCP segment every 20 ms. A host that
replies to any of these counts as a holder at that instant.

In the results, *downtime* is the longest time in which no host replied. *Fenced after* is the time
from a SIGSTOP or SIGKILL of the agent to its host's last reply, for the IPv4 or the IPv6 VIP.
An *unfinished* run is one that timed out.

The faults are repeated in several *settings*, which are listed under the results. The setting with
Service VIPs has two pools of six VIPs each. The VIPs of the \`release\` pool count toward "two
holders" and downtime, like the control-plane VIP. Those of the \`keep\` pool do not, because that
pool allows two holders during a partition. After each run, all twelve must have exactly one holder.

Do not read the downtimes as failover times; the
[benchmarks](../reference/benchmarks.md#failover) measure those on an idle machine. Here, the CPUs
are saturated, because the guarantee must hold under load too. \`timing: auto\` responds with
[longer leases](../design/lease.md#starved-hosts) and grants, so the fence closes later, and a
Service VIP can be down for 7 s or more. In the fault that kills all nodes, downtime spans three
rounds of starting agents.

The wall-clock jumps affect only the agents, through a preloaded library. The
[test VM](testing.md#the-test-vm) changes the clock of a whole machine.

Each run's seed is derived from its setting, its fault and its number. An interrupted campaign
resumes if the build is unchanged. It writes a table for each setting to \`.cache/campaign.md\`, and
every run with its seed to \`.cache/campaign.jsonl\`.
`;

function newest(records: readonly RunRecord[]): readonly RunRecord[] {
  return settings.flatMap(({ name }) => {
    const all = records.filter(({ setting }) => setting === name);
    return all.filter(({ build }) => build === all.at(-1)?.build);
  });
}

/** The manual's page: a summary by fault, of each setting's newest build. */
export function campaignPage(records: readonly RunRecord[]): string {
  const shown = newest(records);
  const lines = [...Map.groupBy(shown, ({ build }) => build)].map(([build, runs]) => {
    const counts = [...Map.groupBy(runs, ({ setting }) => setting)].map(
      ([name, mine]) => `- ${capital(name)}: ${mine.length} runs.\n`,
    );
    return `Version ${build}:\n\n${counts.join('')}`;
  });
  const failures = shown
    .filter(({ failure, overlapMs }) => failure !== null || overlapMs > 0)
    .map(
      ({ setting, fault, run, seed, overlapMs, failure }) =>
        `- ${setting}, ${fault}, run ${run}, seed ${seed.toString(16)}: ` +
        (overlapMs > 0 ? `two holders for ${overlapMs.toFixed(3)} ms` : shortened(failure ?? '')),
    );
  const failed = failures.length === 0 ? '' : `\n## Failed runs\n\n${failures.join('\n')}\n`;
  return `${intro}\n## Results\n\n${lines.join('\n')}\n${faultTable(shown)}${failed}`;
}

/** One table for each setting. */
export function campaignDetails(records: readonly RunRecord[]): string {
  return [...Map.groupBy(newest(records), ({ setting }) => setting)]
    .map(([name, mine]) => `## ${capital(name)}\n\n${faultTable(mine)}`)
    .join('\n');
}

function faultTable(records: readonly RunRecord[]): string {
  const rows = [...Map.groupBy(records, ({ fault }) => fault)].map(([fault, mine]) => {
    const silences = mine.map(({ silentMs }) => silentMs);
    const fenced = mine.flatMap(({ figures }) => figures['fenced after'] ?? []);
    return [
      fault,
      String(mine.length),
      String(mine.filter(({ overlapMs }) => overlapMs > 0).length),
      String(mine.filter(({ failure }) => failure !== null).length),
      `${ms(quantile(silences, 0.5))} / ${ms(Math.max(...silences))}`,
      fenced.length === 0 ? '' : ms(Math.max(...fenced)),
    ];
  });
  const head = [
    'Fault',
    'Runs',
    'Two holders',
    'Unfinished',
    'Downtime, median / max',
    'Fenced after, max',
  ];
  const lines = [head, head.map(() => '---'), ...rows];
  return `${lines.map((cells) => `| ${cells.join(' | ')} |`).join('\n')}\n`;
}

function ms(value: number): string {
  return `${value.toFixed(0)} ms`;
}

/** The full message stays in the campaign's records. */
function shortened(failure: string): string {
  return failure.length > 120 ? `${failure.slice(0, 120)}…` : failure;
}

function capital(text: string): string {
  return text.charAt(0).toUpperCase() + text.slice(1);
}
