/** The results of interleaved contenders, each relative to HAProxy in the same round. */
import { quantile } from '../../test/lab/harness/gaps.ts';
import { table } from '../../test/lab/harness/story.ts';
import type { Headline } from '../brief.ts';
import type { Load } from './load.ts';

export interface Measurement extends Load {
  readonly contender: string;
  readonly round: number;
}

export type Figure<M = Measurement> = readonly [
  head: string,
  of: (it: M) => number,
  digits: number,
];

/** The figures whose ratio to HAProxy is meaningful. */
export const compared: readonly Figure[] = [
  ['keep-alive k/s', (it) => it.keepAlive.perSecond / 1e3, 1],
  ['p50 ms', (it) => it.keepAlive.p50Ms, 2],
  ['p99 ms', (it) => it.keepAlive.p99Ms, 2],
  ['connections k/s', (it) => it.anew.perSecond / 1e3, 1],
  ['p99 ms', (it) => it.anew.p99Ms, 1],
  ['1 stream GB/s', (it) => it.oneStream / 1e9, 2],
  ['8 streams GB/s', (it) => it.eightStreams / 1e9, 2],
];

export const cpu: Figure = ['cpu s/100k', (it) => it.keepAlive.cpuPer100k, 2];
export const errors: Figure = ['errors', (it) => it.keepAlive.errors + it.anew.errors, 0];

/** The median, followed by the minimum and maximum. */
export function spread(values: readonly number[], digits: number): string {
  const known = values.filter((value) => !Number.isNaN(value));
  if (known.length === 0) return '';
  const [low, middle, high] = [0, 0.5, 1].map((q) => quantile(known, q).toFixed(digits));
  return `${middle} (${low}–${high})`;
}

const quantity = ([head]: Figure): string => head.replace(/ [^ ]*$/, '');

export class Comparison<M extends Measurement> {
  readonly #entries: readonly M[];
  readonly #names: readonly string[];

  constructor(entries: readonly M[], names: readonly string[]) {
    this.#entries = entries;
    this.#names = names;
  }

  medians(figures: readonly Figure<M>[]): string {
    const rows = this.#names.map((name) => [
      name,
      ...figures.map(([, of, digits]) => spread(this.#all(name).map(of), digits)),
    ]);
    return table([['who', ...figures.map(([head]) => head)], ...rows]);
  }

  shares(): string {
    const rows = this.#names.map((name) => [
      name,
      ...compared.map((figure) => spread(this.#shares(name, figure), 2)),
      spread(this.#addedCpu(name), 2),
    ]);
    return table([['who', ...compared.map(quantity), 'added cpu'], ...rows]);
  }

  /** The same for a picture. */
  panels(): { title: string; series: { label: string; values: number[] }[] }[] {
    return compared.map((figure) => ({
      title: quantity(figure),
      series: this.#names.map((name) => ({ label: name, values: this.#shares(name, figure) })),
    }));
  }

  /** One contender's rows in the summary table. */
  headlines(name: string, who: string): readonly Headline[] {
    const [requests, , p99, connections, , oneStream] = compared;
    const chosen = [
      ['requests a second', 'more', requests],
      ['99th percentile of their time', 'less', p99],
      ['new connections a second', 'more', connections],
      ['bytes a second in one stream', 'more', oneStream],
    ] as const;
    return chosen.flatMap(([what, better, figure]) => {
      if (figure === undefined) return [];
      return { what, who, peer: 'HAProxy', better, shares: this.#shares(name, figure) };
    });
  }

  #all(name: string): M[] {
    return this.#entries.filter((it) => it.contender === name);
  }

  /** Each measurement relative to HAProxy's in the same round. */
  #shares(name: string, [, of]: Figure): number[] {
    return this.#all(name).map((it) => of(it) / this.#beside(it, 'haproxy', of));
  }

  /** The machine's CPU time above that without a balancer, relative to HAProxy's. */
  #addedCpu(name: string): number[] {
    const [, of] = cpu;
    return this.#all(name).map((it) => {
      const bare = this.#beside(it, 'direct', of);
      return (of(it) - bare) / (this.#beside(it, 'haproxy', of) - bare);
    });
  }

  /** The same figure of another contender in the same round. */
  #beside({ round }: M, name: string, of: Figure[1]): number {
    const other = this.#all(name).find((it) => it.round === round);
    return other === undefined ? Number.NaN : of(other);
  }
}
