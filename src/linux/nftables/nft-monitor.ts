/**
 * Finds out whether the `nft` program works on this host. It can stop working at any time, because
 * another program that brings a newer nft may add a set that makes the host's nft crash (sets.ts).
 * nft counts as broken only if a dry run of a fixed test script fails. A crash on one of our real
 * scripts is not enough, because nft may still work for our other tables.
 */
import type { Alarm } from '../../base/alarm.ts';
import type { Clock, Millis } from '../../base/clock.ts';
import type { OperatingError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { runTool } from '../process/tool.ts';
import {
  type FaultMonitor,
  nftDryRun,
  querySocket,
  removeTable,
  rulesetNumber,
  setFaultMonitor,
} from './nft.ts';
import { isNftFault, nftCrashed } from './nft-errors.ts';

const CHECK_MS: Millis = 30_000;
const checked = 'holdfast_check';
/**
 * The test script. Each of its commands makes some version of nft read the sets of all tables,
 * which is where nft crashes.
 */
const dryRun = `${removeTable('inet', checked)}add table inet ${checked}
add chain inet ${checked} rules
add rule inet ${checked} rules accept
`;

export const lostWithoutNft =
  'this host cannot set up the nftables fence, kernel data paths, UDP frontends, ' +
  'dead-node avoidance, egress or gateways';

/** Why nft does not work at all, or null. */
export async function diagnoseNft(): Promise<OperatingError | null> {
  try {
    await nftDryRun(dryRun);
    return null;
  } catch (error) {
    if (!isNftFault(error)) return null;
    if (error.code === 'nft-missing') return error;
    const banner = await runTool('nft', ['--version']).catch(() => '');
    const version = /v(\d[\d.]*)/.exec(banner)?.[1];
    return version === undefined ? error : nftCrashed(String(error.facts.signal), `nft ${version}`);
  }
}

export interface NftMonitorDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly isPod?: boolean | undefined;
  /** Called when {@link NftMonitor.fault} changes, except for the first check in `start`. */
  readonly onChange: () => void;
}

export class NftMonitor implements FaultMonitor {
  fault: OperatingError | null = null;
  readonly #deps: NftMonitorDeps;
  #state: 'stopped' | 'idle' | 'checking' = 'stopped';
  #checkedAt: Millis = 0;
  #checkedRuleset: number | null = null;

  constructor(deps: NftMonitorDeps) {
    this.#deps = deps;
  }

  /** Resolves after the first check. */
  async start(): Promise<void> {
    setFaultMonitor(this);
    await this.#check();
  }

  stop(): void {
    this.#state = 'stopped';
  }

  /**
   * Call this every few seconds. It repeats the dry run at most every 30 s. While nft works, it
   * does so only if the ruleset has also changed since the last check.
   */
  poll(): void {
    if (this.#state !== 'idle' || this.#deps.clock.now() < this.#checkedAt + CHECK_MS) return;
    if (this.fault !== null || currentRuleset() !== this.#checkedRuleset) this.suspect();
  }

  suspect(): void {
    if (this.#state !== 'idle') return;
    void this.#check().then((isChanged) => {
      if (isChanged) this.#deps.onChange();
    });
  }

  alarms(): readonly Alarm<'nft-unusable'>[] {
    if (this.fault === null) return [];
    const { message, hint, podHint = hint } = this.fault;
    const remedy = this.#deps.isPod ? podHint : hint;
    return [{ code: 'nft-unusable', message: `${message}, so ${lostWithoutNft}`, remedy }];
  }

  /** Resolves with whether the fault has changed. */
  async #check(): Promise<boolean> {
    const { clock, log } = this.#deps;
    this.#state = 'checking';
    this.#checkedAt = clock.now();
    this.#checkedRuleset = currentRuleset();
    const fault = await diagnoseNft();
    if (this.#state !== 'checking') return false;
    this.#state = 'idle';
    if (fault?.message === this.fault?.message) return false;
    this.fault = fault;
    if (fault === null) log.info('agent.nft-usable');
    else log.warn('agent.nft-unusable', { why: fault.line });
    return true;
  }
}

/**
 * The ruleset's generation number, which changes with every nftables transaction. Null on a kernel
 * without nftables.
 */
export function currentRuleset(): number | null {
  try {
    return rulesetNumber(querySocket());
  } catch {
    return null;
  }
}
