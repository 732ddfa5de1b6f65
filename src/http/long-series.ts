/**
 * Renders Holdfast's own metrics, in short steps. There can be over 100,000 series of frontends and
 * VIPs. prom-client is not used for them, because it would keep them all in memory, and would block
 * the event loop until it had rendered them all.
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

/**
 * Yields copies of `facts` that each contain only one frontend or VIP, so that the caller can pause
 * between them. Any other metric gets all of `facts` at once.
 */
function* partsOf({ labels, isOfServices }: Metric, facts: HttpFacts): Generator<HttpFacts> {
  if (labels.includes('frontend'))
    for (const it of facts.frontends) yield { ...facts, frontends: [it] };
  else if (labels.includes('vip') && !isOfServices)
    for (const it of facts.vips) yield { ...facts, vips: [it] };
  else yield facts;
}

export function* renderMetric(prefix: string, metric: Metric, facts: HttpFacts): Work<Buffer[]> {
  const name = prefix + metric.name;
  const type = name.endsWith('_total') ? 'counter' : 'gauge';
  const chunks: Buffer[] = [];
  let lines = [`# HELP ${name} ${metric.help}\n# TYPE ${name} ${type}\n`];
  let cost = 0;
  for (const part of partsOf(metric, facts)) {
    const samples = metric.samples(part);
    // A guard with several faults yields its series several times, but it may appear only once.
    const series = new Map<string, number>();
    for (const { labels, value } of samples) {
      // Label values have no control characters, so JSON escapes them as Prometheus does.
      const pairs = metric.labels.map((label) => `${label}=${JSON.stringify(labels[label])}`);
      series.set(pairs.length === 0 ? name : `${name}{${pairs.join()}}`, value);
    }
    for (const [each, value] of series) lines.push(`${each} ${value}\n`);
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
