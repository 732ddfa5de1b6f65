/** The check at an agent's start that this is the machine which last ran the member. */
import assert from 'node:assert/strict';
import { mkdtempDisposableSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { setImmediate as turn } from 'node:timers/promises';
import { silentLogger } from '../../../src/base/log.ts';
import { refuseCopies } from '../../../src/clone-check/copy-check.ts';
import { type ClusterState, emptyState } from '../../../src/cluster/state/state.ts';
import { asideReason } from '../../../src/storage/aside.ts';
import { FakeClock } from '../../conformance/fakes.ts';

const [ONBOARD, BRIDGE] = ['02:00:00:00:00:01', '02:00:00:00:00:02'];

test("the wait for a confirmation ends when the VIP's interface appears late", async () => {
  using directory = mkdtempDisposableSync(join(tmpdir(), 'holdfast-'));
  const clock = new FakeClock();
  const self = { id: 'n1', name: 'n1', address: '10.0.0.1:7443', macs: [BRIDGE] };
  const macs = [ONBOARD];
  let hasPassed = false;
  void refuseCopies({
    clock,
    log: silentLogger,
    nodeId: self.id,
    state: { ...emptyState, members: [self] } as unknown as ClusterState,
    macs: () => ({ all: new Set(macs), stable: new Set(macs) }),
    addresses: new Set(['10.0.0.1']),
    dataDir: directory.path,
    suffix: '',
    connect: () => assert.fail('there is no other member'),
    claimants: async () => [],
  }).then(() => {
    hasPassed = true;
  });
  await turn();
  assert.match(asideReason(directory.path) ?? '', /last used on another machine/);

  macs.push(BRIDGE);
  clock.advance(1_000);
  await turn();

  assert.deepEqual([hasPassed, asideReason(directory.path)], [true, null]);
});
