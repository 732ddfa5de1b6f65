/**
 * Tracks this host's *guards*: the mechanisms that keep a VIP safe and working, such as the fences,
 * real-time priority and the systemd watchdog. `status` and `doctor` show which are missing. A
 * *gap* is a missing guard with its remedy.
 */
import type { Logger } from '../base/log.ts';
import type { GuardStatus } from '../cluster/status/document.ts';
import type { Steering } from '../lb/ports.ts';
import type { Fd } from '../lb/tcp/sockets.ts';
import { type ChosenSteering, createSteering } from '../linux/create-steering.ts';
import { type ChosenFence, createFence } from '../linux/fence/create-fence.ts';
import { type Gap, type GuardName, gapOf, realTimeGap } from '../linux/fence/guard-gap.ts';
import type { HostFence } from '../linux/fence/host-fence.ts';
import type { Granted } from '../linux/process/priority.ts';

export interface Equipment {
  readonly chosenFence: Pick<ChosenFence, 'fence' | 'gate' | 'gap'>;
  readonly chosenSteering: Pick<ChosenSteering, 'steering' | 'listeners' | 'gap'>;
}

export interface GuardDeps extends Equipment {
  /** The systemd watchdog interval, or null if the watchdog is off. */
  readonly watchdogMs: number | null;
  /** Why the last attempt to fence the VIPs failed, or null. */
  readonly unfenced: () => string | null;
}

const everyGuard: readonly GuardName[] = [
  'fence',
  'fence-ebpf',
  'fence-nft',
  'fence-arp',
  'arp-announce',
  'steering',
  'real-time',
  'fence-watchdog',
];

/** Creates the strongest guards that this host supports, and logs the choice. */
export function equip(log: Logger): Equipment & { readonly chosenFence: ChosenFence } {
  const chosenFence = createFence();
  const { kind } = chosenFence.fence;
  log[chosenFence.gap === null ? 'info' : 'warn']('agent.fence', {
    kind,
    reason: chosenFence.reason,
  });
  const chosenSteering = createSteering();
  const { reason } = chosenSteering;
  log[chosenSteering.gap() === null ? 'info' : 'warn']('agent.steering', { reason });
  return { chosenFence, chosenSteering };
}

export class Guards {
  readonly fence: HostFence;
  readonly gate: ChosenFence['gate'];
  readonly steering: Steering;
  /**
   * The eBPF map in which the load balancer's proxy processes register their listening sockets, so
   * that the kernel can pass connections to them. Null if the kernel finds those sockets by their
   * port instead.
   */
  readonly listeners: Fd | null;
  readonly #deps: GuardDeps;
  /**
   * Whether real-time priority was granted. The agent requests it only late in its startup, and
   * until then assumes that it will get it.
   */
  #realTime: Granted = { ok: true };

  constructor(deps: GuardDeps) {
    this.#deps = deps;
    this.fence = deps.chosenFence.fence;
    this.gate = deps.chosenFence.gate;
    this.steering = deps.chosenSteering.steering;
    this.listeners = deps.chosenSteering.listeners;
  }

  /** Records the result of requesting real-time priority. */
  noteRealTime(granted: Granted): void {
    this.#realTime = granted;
  }

  list(): readonly GuardStatus[] {
    const gaps = this.#gaps();
    return everyGuard.flatMap((name): readonly GuardStatus[] => {
      const own = gaps.filter(({ guard }) => guard === name);
      if (own.length === 0) return [{ name, problem: null, cure: null }];
      return own.map(({ problem, remedy }) => ({ name, problem, cure: remedy }));
    });
  }

  #gaps(): readonly Gap[] {
    const { chosenFence, chosenSteering, watchdogMs, unfenced } = this.#deps;
    const problem = unfenced();
    const found = [
      problem === null
        ? null
        : gapOf('fence', 'this host cannot hold a VIP', problem, UNFENCED_REMEDY),
      chosenFence.gap,
      ...this.fence.gaps(),
      chosenSteering.gap(),
      this.#realTime.ok ? null : realTimeGap(this.#realTime.reason, this.#realTime.remedy),
      watchdogMs === null ? UNWATCHED : null,
    ];
    return found.filter((gap) => gap !== null);
  }
}

const UNFENCED_REMEDY =
  'fix the cause, or move the VIP to another member with `holdfast member drain NAME`';

const UNWATCHED: Gap = {
  guard: 'fence-watchdog',
  problem: 'the systemd watchdog is off, so a hung agent is not restarted',
  remedy: 'start the agent with the packaged unit, which sets WatchdogSec',
};
