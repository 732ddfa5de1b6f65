/**
 * Checks the invariants that `LocalVips` states, from outside. Unit tests and the simulator use it.
 * The agent does not, because a failed assertion would end a process that serves clients.
 */
import { nowhere } from '../../src/base/interface-selector.ts';
import { unleasedVips } from '../../src/cluster/state/lan.ts';
import type { ClusterState } from '../../src/cluster/state/state.ts';
import type { LocalVips } from '../../src/vip/agent/local-vips.ts';
import type { Hold } from '../../src/vip/ports.ts';

/**
 * Makes `vips` check its invariants at each claim, and after each `place`, `take` and `retire`.
 * The checks read no clock and call no kernel, so they do not change the course of a simulation.
 */
export function checkInvariants(vips: LocalVips, onBroken: (invariant: string) => void): void {
  const place = vips.place.bind(vips);
  const take = vips.take.bind(vips);
  const retire = vips.retire.bind(vips);
  /** Every address that has been a VIP, since one that has left the spec may still be held. */
  const known = new Set<string>();
  let forbidden: readonly string[] = [];
  let hold: Hold | null = null;
  let isRetired = false;
  const expect = (isKept: boolean, invariant: string): void => {
    if (!isKept) onBroken(invariant);
  };
  const checkHeld = (): void => {
    for (const address of known) {
      if (!vips.holds(address)) continue;
      expect(!isRetired, `${address} is held after retire()`);
      expect(!forbidden.includes(address), `${address} is held although it is forbidden`);
      if (!vips.vip.holds(address)) continue;
      const hasLease = hold !== null && vips.vip.holds(address, hold.epoch);
      expect(hasLease, `${address} is held without the lease of the duty's term`);
    }
  };
  const claimed = new Set<string>();
  vips.onChange(({ address, held }) => {
    expect(!held || !claimed.has(address), `both controllers hold ${address}`);
    if (held) claimed.add(address);
    else claimed.delete(address);
  });
  vips.place = (state) => {
    for (const { address } of state.spec.vips) known.add(address);
    forbidden = forbiddenIn(state);
    const problem = place(state);
    const placed = new Map(vips.placed().map((vip) => [vip.address, vip.interface]));
    const carried = new Set(vips.carried());
    for (const vip of vips.exclusive()) expect(carried.has(vip), `${vip.address} is not carried`);
    for (const { address, interface: name } of carried)
      expect(placed.get(address) === name, `${address} is not placed on ${name}`);
    for (const address of forbidden) expect(!placed.has(address), `${address} is forbidden`);
    return problem;
  };
  vips.take = (duty) => {
    hold = duty.hold;
    take(duty);
    checkHeld();
  };
  vips.retire = () => {
    retire();
    isRetired = true;
    checkHeld();
  };
}

function forbiddenIn(state: ClusterState): readonly string[] {
  const foreign = state.spec.vips.filter((vip) => vip.interface === nowhere);
  return [...foreign.map(({ address }) => address), ...unleasedVips(state)];
}
