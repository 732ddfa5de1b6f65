/** Derives the verdict and the warnings from findings. No other code sets either. Pure. */
import { abridged } from '../../base/words.ts';
import type { Severity } from './definition.ts';
import { type Finding, lineOf } from './finding.ts';

export interface Judgement {
  readonly verdict: 'healthy' | 'degraded' | 'down' | 'unknown';
  readonly findings: readonly Finding[];
  readonly warnings: readonly string[];
}

const WORST_FIRST = ['down', 'unknown', 'degraded'] as const satisfies readonly Severity[];

/**
 * The verdict is the worst severity. Faults come before advice, and otherwise keep their order.
 *
 * @param all may contain the same finding from several members; the first one is kept
 * @param self the name of the member that shows the result
 */
export function judge(all: readonly Finding[], self: string): Judgement {
  const isAdvice = ({ severity }: Finding): boolean => severity === 'advice';
  const shown = all.filter((it) => !isExplained(it, all));
  const findings = distinct([...shown.filter((it) => !isAdvice(it)), ...shown.filter(isAdvice)]);
  const worst = WORST_FIRST.find((severity) => all.some((it) => it.severity === severity));
  return { verdict: worst ?? 'healthy', findings, warnings: warningsOf(findings, self) };
}

/**
 * Whether this finding can be left out, because another one gives its cause. There are two such
 * cases:
 * - A holder reports that a second host answers for its Service VIP, and the second host reports
 *   why it does, which is that its kube-proxy runs without strictARP.
 * - A new cluster waits for its first API server, but an agent may not connect to any.
 */
function isExplained({ code, subject }: Finding, all: readonly Finding[]): boolean {
  if (code === 'first-api-server') return all.some((it) => it.code === 'connections-denied');
  return (
    code === 'service-vip-answered-twice' &&
    all.some((it) => it.code === 'kube-proxy-strict-arp' && it.host === subject)
  );
}

function distinct(findings: readonly Finding[]): Finding[] {
  const keyOf = ({ code, subject, scope, host }: Finding): string =>
    `${code} ${scope === 'host' ? host : ''} ${subject}`;
  return [...Map.groupBy(findings, keyOf).values()].flatMap((same) => same.slice(0, 1));
}

/**
 * One line per finding, or per group of hosts that report the same: "on n2, n3: ...".
 *
 * @param self the host whose own findings need no name; null to name every host
 */
export function warningsOf(findings: readonly Finding[], self: string | null): string[] {
  return [...Map.groupBy(findings, lineOf)].map(([line, same]) => {
    const hosts = [...new Set(same.flatMap((it) => (it.scope === 'host' ? it.host : [])))].sort();
    const words = same[0]?.message.split(/[\s,:;()]+/) ?? [];
    const isClear = hosts.every((host) => host === self || words.includes(host));
    return isClear ? line : `on ${abridged(hosts)}: ${line}`;
  });
}
