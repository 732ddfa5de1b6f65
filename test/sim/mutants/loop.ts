/** Faults that the Service control loop has had, and promises that it must keep. See hunt.ts. */
import { FIRST_LOOP_SEED } from '../options.ts';
import type { Mutant } from './hunt.ts';

const within = (seeds: number): Mutant['by'] => ({ seeds, after: FIRST_LOOP_SEED });

export const loop: readonly Mutant[] = [
  {
    name: 'loop: a drain takes a Local Service down',
    stands: 'a fault of 0.13.0',
    by: within(200),
    patches: [
      {
        file: 'src/cluster/grants/candidates.ts',
        find: "if (answer !== 'last') return answer === '-';",
        replace: "if (Math.abs(1) > 0) return answer === '-';",
      },
    ],
  },
  {
    name: 'loop: a drained member probes a link that it lacks',
    stands: 'a fault of 0.13.0',
    by: within(3_000),
    patches: [
      {
        file: 'src/services/probe/groups.ts',
        find: 'hosts.get(id)?.refuses.has(pool) === false)',
        replace: 'hosts.get(id)?.isDrained || hosts.get(id)?.refuses.has(pool) === false)',
      },
    ],
  },
  {
    name: 'loop: an address is kept on a link that it has left',
    stands: 'a fault of 0.14.0',
    by: within(300),
    patches: [
      {
        file: 'src/services/holder/alarms.ts',
        find: ' ...offNetworkAlarms(facts),',
        replace: '',
      },
    ],
  },
  {
    name: "loop: no condition shows an address off its pool's network",
    stands: 'a fault of 0.14.0',
    by: within(500),
    patches: [
      {
        file: 'src/services/controller/conditions.ts',
        find: "fault?.state === 'unusable'",
        replace: "fault?.state === 'retained'",
      },
    ],
  },
  {
    name: 'loop: a conflict on one VIP blocks the others',
    stands: 'a fault of 0.14.0',
    by: within(1_000),
    patches: [
      {
        file: 'src/vip/agent/local-vips.ts',
        find: 'return this.#claimants.heldBack(address) !== null;',
        replace:
          'return this.#exclusive.some((it) => this.#claimants.heldBack(it.address) !== null);',
      },
    ],
  },
  {
    name: 'loop: a stray device blocks the failover of its VIP',
    stands: 'a fault of 0.14.0',
    by: within(1_000),
    patches: [
      {
        file: 'src/vip/agent/claimants.ts',
        find: 'return this.recent.has(address) &&',
        replace: 'return Math.abs(0) > 1 &&',
      },
    ],
  },
  {
    name: 'loop: an address is reserved for ten minutes',
    stands: 'a fault of 0.14.0',
    by: within(200),
    patches: [
      {
        file: 'src/cluster/state/former-addresses.ts',
        find: 'RESERVATION_MS = 30_000;',
        replace: 'RESERVATION_MS = 600_000;',
      },
    ],
  },
  {
    name: 'loop: Service VIPs end with the quorum',
    stands: 'rule K1',
    by: within(500),
    patches: [
      {
        file: 'src/services/holder/keeper.ts',
        find: "onQuorumLoss === 'keep') ?? [];",
        replace: 'onQuorumLoss === null) ?? [];',
      },
    ],
  },
  {
    name: 'loop: no Service VIP fails over without a quorum',
    stands: 'rule K3',
    by: within(3_000),
    patches: [
      {
        file: 'src/services/holder/adoption.ts',
        find: 'return orphans.map(({ address }) => address);',
        replace: 'return [];',
      },
    ],
  },
];
