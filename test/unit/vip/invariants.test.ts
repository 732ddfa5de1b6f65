/** The invariants of the VIP controller and of `LocalVips`, under seeded random sequences. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { inMemoryHost } from '../../../src/agent/warm-up/in-memory-host.ts';
import { silentLogger } from '../../../src/base/log.ts';
import { prng } from '../../../src/base/prng.ts';
import { type ClusterState, emptyState } from '../../../src/cluster/state/state.ts';
import type { ClusterView } from '../../../src/cluster/view.ts';
import { LocalVips, type LocalVipsDeps } from '../../../src/vip/agent/local-vips.ts';
import { VipController } from '../../../src/vip/controller.ts';
import type { Hold, VipPlacement } from '../../../src/vip/ports.ts';
import { FakeClock, FakeKernel } from '../../conformance/fakes.ts';
import { checkInvariants } from '../../conformance/vip-invariants.ts';

const SEEDS = 8;
const STEPS = 150;
const MARGIN_MS = 60;
const LEASE_MS = 400;
/** Odd seeds use enough VIPs for claims and withdrawals to come in batches. */
const addressesOf = (seed: number): readonly string[] =>
  Array.from({ length: seed % 2 === 0 ? 4 : 90 }, (_, at) => `10.0.0.${100 + at}`);

/** Returns a function that draws a whole number below its argument. */
function dice(seed: number): (below: number) => number {
  const random = prng(seed);
  return (below) => Math.floor(random() * below);
}

/** Remembers which addresses the fence was last armed for. */
class WatchedKernel extends FakeKernel {
  fenced: ReadonlySet<string> = new Set();

  override arm(vips: readonly VipPlacement[]): void {
    super.arm(vips);
    this.fenced = new Set(vips.map(({ address }) => address));
  }

  override put(vips: readonly VipPlacement[], lifetimeSeconds: number): Map<VipPlacement, unknown> {
    for (const { address } of vips) assert.ok(this.fenced.has(address), `${address} is unfenced`);
    return super.put(vips, lifetimeSeconds);
  }
}

function host(): { clock: FakeClock; kernel: WatchedKernel } {
  const clock = new FakeClock();
  const kernel = new WatchedKernel(clock);
  kernel.plug('eth0', { addresses: [{ address: '10.0.0.1', prefixLength: 24 }] });
  kernel.plug('eth1');
  return { clock, kernel };
}

/** Returns the number of claims. */
function runController(seed: number): number {
  const [draw, addresses, { clock, kernel }] = [dice(seed), addressesOf(seed), host()];
  const ports = { clock, table: kernel, fence: kernel, link: kernel, log: silentLogger };
  const controller = new VipController({
    ...ports,
    marginMs: MARGIN_MS,
    mayLeaveLater: () => true,
  });
  const reported = new Set<string>();
  controller.onChange(({ address, held }) => {
    assert.equal(reported.has(address), !held, 'claims and withdrawals alternate');
    if (held) reported.add(address);
    else reported.delete(address);
  });
  let vips: readonly VipPlacement[] = [];
  let hold = null as Hold | null;
  let epoch = 0;
  const isLeased = (): boolean => hold !== null && clock.now() < hold.deadline - MARGIN_MS;
  kernel.before.set('send', () => assert.ok(isLeased(), 'announced without a lease'));
  const set = (): void => controller.set({ vips, hold, reason: 'test' });
  const renew = (): void => {
    if (hold === null) return;
    hold = { ...hold, deadline: clock.now() + LEASE_MS };
    controller.renew(hold.deadline);
  };
  const actions = [
    () => {
      const link = `eth${draw(2)}`;
      vips = addresses
        .slice(draw(2) === 0 ? draw(3) : -3)
        .map((address) => ({ address, interface: link }));
      set();
    },
    () => {
      hold = draw(4) === 0 ? null : { epoch: ++epoch, deadline: clock.now() + LEASE_MS };
      set();
    },
    renew,
    renew,
    () => clock.advance(draw(10)),
    () => clock.advance(draw(LEASE_MS)),
    () => {
      clock.pause(draw(2 * LEASE_MS));
      clock.advance(0);
    },
    () => kernel.steal(addresses[draw(addresses.length)] ?? ''),
    () => kernel.plug('eth1', { up: draw(2) === 0 }),
    () => kernel.removeFence(),
  ];
  controller.start();
  for (let step = 0; step < STEPS; step++) {
    actions[draw(actions.length)]?.();
    const where = `seed ${seed}, step ${step}`;
    const held = addresses.filter((address) => controller.holds(address));
    assert.deepEqual(new Set(held), reported, where);
    if (!isLeased())
      assert.deepEqual([held, kernel.ours(), kernel.fenceIsOpen()], [[], [], false], where);
    for (const address of held)
      assert.ok(controller.holds(address, epoch) && kernel.fenced.has(address), where);
  }
  return controller.counters().claims;
}

test('a VIP is held only behind the fence, under the current hold, and before its deadline', () => {
  for (let seed = 1; seed <= SEEDS; seed++) assert.ok(runController(seed) > 0, `seed ${seed}`);
});

/** Returns in how many steps a VIP was held under the lease, and in how many as an ECMP VIP. */
function runLocalVips(seed: number): { exclusive: number; ecmp: number } {
  const [draw, addresses, clock] = [dice(seed), addressesOf(seed), new FakeClock()];
  const table = new FakeKernel(clock);
  table.plug('eth0', { addresses: [{ address: '10.0.0.1', prefixLength: 24 }] });
  const members = [{ id: 'a', name: 'n1', role: 'voter', macs: [] }];
  let state = { ...emptyState, members } as unknown as ClusterState;
  const routing = { announcer: () => undefined, update: () => undefined, problem: () => null };
  const vips = new LocalVips({
    ...inMemoryHost('10.0.0.1'),
    table,
    clock,
    log: silentLogger,
    routing: routing as unknown as NonNullable<LocalVipsDeps['routing']>,
    view: () => ({ term: 1, state, selfId: 'a' }) as unknown as ClusterView,
    promiseMs: () => LEASE_MS,
    placeLater: () => undefined,
    onChange: () => undefined,
  });
  checkInvariants(vips, (invariant) => assert.fail(`seed ${seed}: ${invariant}`));
  vips.start();
  const counts = { exclusive: 0, ecmp: 0 };
  let epoch = 1;
  for (let step = 0; step < STEPS; step++) {
    if (draw(3) === 0) {
      const [foreign, firstEcmp] = [draw(3 * addresses.length), draw(addresses.length)];
      const specs = addresses
        .map((address, at) => ({
          address,
          interface: at === foreign ? 'none' : null,
          ecmp: at >= firstEcmp,
        }))
        .slice(draw(3));
      state = { ...state, spec: { vips: specs } } as unknown as ClusterState;
    }
    if (step === STEPS - 10) vips.retire();
    if (draw(10) === 0) epoch++;
    const deadline = clock.now() + LEASE_MS;
    vips.place(state);
    vips.take({ vips: [], hold: epoch % 3 === 0 ? null : { epoch, deadline }, reason: 'test' });
    vips.extendGrant(deadline);
    clock.advance(draw(20));
    if (vips.vip.holding()) counts.exclusive++;
    if (addresses.some((address) => vips.holds(address) && !vips.vip.holds(address))) counts.ecmp++;
  }
  return counts;
}

test('no change of the spec or the duty breaks an invariant of LocalVips', () => {
  for (let seed = 1; seed <= SEEDS; seed++) {
    const { exclusive, ecmp } = runLocalVips(seed);
    assert.ok(exclusive > 0 && ecmp > 0, `seed ${seed} held ${exclusive} and ${ecmp} times`);
  }
});
