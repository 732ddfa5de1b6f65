// A claim waits for the first look at who answers for the VIP, and for nothing after it.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { LocalVips } from '../../../src/agent/vips/local-vips.ts';
import { inMemoryHost } from '../../../src/agent/warm-up/in-memory-host.ts';
import { silentLogger } from '../../../src/base/log.ts';
import type { ClusterState } from '../../../src/cluster/state/state.ts';
import { emptyState } from '../../../src/cluster/state/state.ts';
import type { ClusterView } from '../../../src/cluster/view.ts';
import { FakeClock } from '../../conformance/fakes.ts';

const VIP = '10.0.0.100';
const DUTY = { vips: [], hold: { epoch: 3, deadline: 400 }, reason: 'leads' };

function stage(link: string | null = null) {
  const state = {
    ...emptyState,
    spec: { vips: [{ address: VIP, interface: link, onConflict: 'defend' }] },
  } as unknown as ClusterState;
  let looked: (() => void) | undefined;
  let changes = 0;
  const localVips = new LocalVips({
    ...inMemoryHost('10.0.0.1'),
    ...(link === null ? {} : { config: { interface: 'eth0', interfaces: {} } }),
    clock: new FakeClock(),
    log: silentLogger,
    link: {
      send: () => ({ ok: true }),
      probe: (_name, { onLooked }) => {
        looked = onLooked;
        return new Promise(() => undefined);
      },
    },
    view: () => ({ term: 3, state, selfId: 'a' }) as unknown as ClusterView,
    placeLater: () => undefined,
    onChange: () => {
      changes++;
    },
  });
  localVips.start();
  assert.equal(localVips.place(state), null);
  return { localVips, look: () => looked?.(), changes: () => changes };
}

test('a claim waits until those who answer at once were heard, and is asked for again then', () => {
  const { localVips, look, changes } = stage();
  localVips.lookForRivals();

  localVips.take(DUTY);
  assert.equal(localVips.vip.holds(VIP), false);
  assert.match(localVips.vip.view()[0]?.reason ?? '', /probing for address conflicts/);

  look();
  assert.equal(changes(), 1);
  localVips.take(DUTY);
  assert.equal(localVips.vip.holds(VIP), true);
});

test('nobody is asked to look again where no claim waited', () => {
  const { localVips, look, changes } = stage();
  localVips.lookForRivals();

  look();
  assert.equal(changes(), 0);
  localVips.take(DUTY);
  assert.equal(localVips.vip.holds(VIP), true);
});

test('a VIP that another tool has is not held, and its future carrier is known', () => {
  const { localVips } = stage('none');

  localVips.take(DUTY);
  assert.equal(localVips.vip.holding(), false);
  assert.deepEqual(localVips.placed(), []);
  assert.equal(localVips.macs().length, 1);
});
