/**
 * Reports a VIP that has no frontend although an API server listens behind it. Without a frontend,
 * all clients reach the holder's own API server. That seems to work, but when this one server
 * stops, its clients are not sent to another.
 */
import { nowhere } from '../../base/interface-selector.ts';
import { ipFamily } from '../../base/ip.ts';
import { abridged } from '../../base/words.ts';
import type { Detection } from '../../cluster/findings/finding.ts';
import { frontendCommands, servesApi } from '../../cluster/spec/api-frontend.ts';
import { KUBERNETES_PORT } from '../../cluster/spec/defaults.ts';
import type { Spec } from '../../cluster/spec/spec.ts';

/** Whether a socket of this host listens at that address. */
type Listens = (address: string, port: number) => Promise<boolean>;

interface Group {
  /**
   * VIPs without a frontend. They are of one address family, so a server that listens on all
   * addresses is behind all of them or none, and one check covers the group.
   */
  readonly vips: readonly string[];
  /**
   * Whether an API server was found listening behind these VIPs. The value stays `seen` even if
   * that server stops, because clients fail just then, and the finding explains why.
   */
  listener: 'none' | 'checking' | 'seen';
}

export class BareVips {
  readonly #listens: Listens;
  #spec: Spec | null = null;
  #groups: readonly Group[] = [];

  constructor(listens: Listens) {
    this.#listens = listens;
  }

  /** Returns the findings from earlier checks, and starts another check for listeners. */
  alarms(spec: Spec): Detection[] {
    if (spec !== this.#spec) this.#regroup(spec);
    for (const group of this.#groups) void this.#check(group);
    const vips = this.#groups.flatMap((group) => (group.listener === 'seen' ? group.vips : []));
    const [first] = vips;
    if (first === undefined) return [];
    return [
      {
        code: 'vip-without-frontend',
        // If another VIP already has a frontend for the API, the VIP without a frontend may be
        // meant for something else, so the finding is only a warning.
        severity: spec.frontends.some(servesApi) ? 'advice' : 'degraded',
        message:
          `no frontend serves ${abridged(vips)}, ` +
          "so API clients there reach only the holder's own server",
        remedy:
          `run \`${frontendCommands(spec, [first])[0]}\`, ` +
          'with `--data-path none` if your own load balancer listens on that port',
      },
    ];
  }

  #regroup(spec: Spec): void {
    const served = new Set(spec.frontends.map(({ vip }) => vip));
    const bare = spec.vips
      .filter((vip) => vip.interface !== nowhere && !served.has(vip.address))
      .map(({ address }) => address);
    const seen = new Set(this.#groups.flatMap((it) => (it.listener === 'seen' ? it.vips : [])));
    this.#spec = spec;
    this.#groups = [...Map.groupBy(bare, (vip) => ipFamily(vip)).values()].map((vips) => ({
      vips,
      listener: vips.some((vip) => seen.has(vip)) ? 'seen' : 'none',
    }));
  }

  async #check(group: Group): Promise<void> {
    if (group.listener !== 'none') return;
    group.listener = 'checking';
    group.listener = (await this.#listens(group.vips[0] ?? '', KUBERNETES_PORT)) ? 'seen' : 'none';
  }
}
