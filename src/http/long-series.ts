/**
 * Renders the metrics that have series per frontend or VIP, in short steps. There can be over
 * 100,000 such series. prom-client is not used for them, because it would keep them all in memory,
 * and would block the event loop until it had rendered them all.
 */
import type { Work } from '../base/slices.ts';
import type { HttpFacts } from './facts.ts';

export interface Sample {
  readonly labels: Readonly<Record<string, string>>;
  readonly value: number;
}

export interface Metric {
  /**
   * The metric's name without the prefix that all metrics share. A counter's name ends in `_total`.
   */
  readonly name: string;
  readonly help: string;
  readonly labels: readonly string[];
  /**
   * Set if the metric's `vip` label names Service VIPs. `HttpFacts.vips` does not list those, so
   * such a metric cannot be rendered one VIP at a time.
   */
  readonly isOfServices?: true;
  readonly samples: (facts: HttpFacts) => readonly Sample[];
}

const SAMPLES_PER_CHUNK = 512;

export function isLong({ labels }: Metric): boolean {
  return labels.includes('frontend') || labels.includes('vip');
}

/**
 * Yields copies of `facts` that each contain only one frontend or VIP, so that the caller can pause
 * between them. A metric about Service VIPs gets all of `facts` at once.
 */
function* partsOf({ labels, isOfServices }: Metric, facts: HttpFacts): Generator<HttpFacts> {
  if (isOfServices) yield facts;
  else if (labels.includes('vip')) for (const vip of facts.vips) yield { ...facts, vips: [vip] };
  else for (const frontend of facts.frontends) yield { ...facts, frontends: [frontend] };
}

export function* renderLong(prefix: string, metric: Metric, facts: HttpFacts): Work<Buffer[]> {
  const name = prefix + metric.name;
  const type = name.endsWith('_total') ? 'counter' : 'gauge';
  const chunks: Buffer[] = [];
  let lines = [`# HELP ${name} ${metric.help}\n# TYPE ${name} ${type}\n`];
  let cost = 0;
  for (const part of partsOf(metric, facts)) {
    const samples = metric.samples(part);
    for (const { labels, value } of samples) {
      // Label values have no control characters, so JSON escapes them as Prometheus does.
      const pairs = metric.labels.map((label) => `${label}=${JSON.stringify(labels[label])}`);
      lines.push(`${name}{${pairs.join()}} ${value}\n`);
    }
    cost += 2 + samples.length;
    if (cost < SAMPLES_PER_CHUNK) continue;
    chunks.push(Buffer.from(lines.join('')));
    [lines, cost] = [[], 0];
    yield;
  }
  return [...chunks, Buffer.from(lines.join(''))];
}

/**
 * Joins the chunks as `Buffer.concat` does, but pauses after each one. `Buffer.concat` would block
 * the event loop while the kernel faults in ten megabytes of new memory.
 */
export function* join(chunks: readonly Buffer[]): Work<Buffer> {
  const whole = Buffer.allocUnsafe(chunks.reduce((bytes, { length }) => bytes + length, 0));
  let at = 0;
  for (const chunk of chunks) {
    at += chunk.copy(whole, at);
    yield;
  }
  return whole;
}
