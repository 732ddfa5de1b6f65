/**
 * Checks on the leader whether the Services that share a control-plane VIP can work. It finds out
 * kube-proxy's mode, and has other members probe those Services' ports on the VIP. It runs only
 * while the spec lets Services share such a VIP.
 */

import { type Clock, type Millis, type Timer, within } from '../../base/clock.ts';
import { portOf } from '../../base/ip.ts';
import type { ClusterNode } from '../../cluster/node/node.ts';
import type { Operations } from '../../cluster/operations.ts';
import type { VipProbe } from '../../cluster/state/controller-findings.ts';
import { votes } from '../../cluster/state/roles.ts';
import { hasVipServices } from '../../cluster/state/vip-services.ts';
import type { OpenVips } from '../controller/protocol.ts';
import { openVipsOf } from '../controller/vip-services.ts';

const ROUND_MS: Millis = 2_000;
/**
 * A port counts as failing after this many failed probes in a row. Waiting that long gives
 * kube-proxy time to set up a new Service. Two members take turns to probe, so it also means that
 * both have failed to reach the port.
 */
const MISSES_TO_FAIL = 3;
const PROBERS = 2;

export interface VipWatchDeps {
  readonly clock: Clock;
  readonly node: Pick<ClusterNode, 'view' | 'raftStatus'>;
  readonly operationsOf: (id: string) => Pick<Operations, 'probeServices'>;
  /** Whether this host's kube-proxy is in IPVS mode; null if it may not have started yet. */
  readonly isIpvsMode: () => boolean | null;
}

const keyOf = ({ address, port }: VipProbe): string => `${address} ${port}`;

export class VipWatch {
  readonly #deps: VipWatchDeps;
  readonly #onRound: () => void;
  #timer: Timer | null = null;
  #misses: ReadonlyMap<string, number> = new Map();
  #round = 0;

  constructor(deps: VipWatchDeps, onRound: () => void) {
    this.#deps = deps;
    this.#onRound = onRound;
  }

  /** Call after each change of the cluster's state, and after each round of probes. */
  update(hasController: boolean): void {
    const { clock, node } = this.#deps;
    if (hasController && hasVipServices(node.view().state.spec)) {
      this.#timer ??= clock.after(ROUND_MS, () => void this.#probe());
      return;
    }
    this.#timer?.cancel();
    this.#timer = null;
    if (this.#misses.size > 0) this.#misses = new Map();
  }

  view(): OpenVips | undefined {
    const { state, selfId } = this.#deps.node.view();
    if (!hasVipServices(state.spec)) return undefined;
    const ports = new Set(state.members.map(({ address }) => portOf(address)));
    return {
      vips: openVipsOf(state.spec, [...ports]),
      holderId: selfId,
      isIpvsMode: this.#deps.isIpvsMode(),
      failing: this.#probes()
        .filter((it) => (this.#misses.get(keyOf(it)) ?? 0) >= MISSES_TO_FAIL)
        .map(({ address, port }) => ({ address, port })),
    };
  }

  #probes(): readonly VipProbe[] {
    return this.#deps.node.view().state.services?.findings?.vipServices?.probes ?? [];
  }

  async #probe(): Promise<void> {
    const { clock, node, operationsOf } = this.#deps;
    const [timer, wanted] = [this.#timer, this.#probes()];
    const { state, selfId: target } = node.view();
    const { peers } = node.raftStatus();
    const probers = state.members
      .filter(({ id }) => id !== target && peers.some((it) => it.id === id && it.recentlyActive))
      .sort((a, b) => Number(votes(b)) - Number(votes(a)))
      .slice(0, PROBERS);
    const prober = wanted.length === 0 ? undefined : probers[this.#round++ % probers.length];
    const probes = wanted.map(({ address, port }) => ({ kind: 'syn', address, port, target }));
    const reply =
      prober && (await within(clock, ROUND_MS, operationsOf(prober.id).probeServices({ probes })));
    if (timer !== this.#timer) return;
    const before = this.#misses;
    this.#misses = new Map(
      (prober ? wanted : []).map((probe, at) => {
        const outcome = reply?.outcomes[at];
        // A refusal is a failure too. If kube-proxy has no rule for the port, the holder's own TCP
        // stack refuses the connection.
        const missed = Number(outcome === 'silent' || outcome === 'refused');
        const misses = outcome === 'answered' ? 0 : (before.get(keyOf(probe)) ?? 0) + missed;
        return [keyOf(probe), misses];
      }),
    );
    this.#timer = null;
    this.#onRound();
  }
}
