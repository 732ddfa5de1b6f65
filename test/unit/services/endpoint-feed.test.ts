/** When the controller builds the endpoint map. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { FORMAT_VERSION } from '../../../src/cluster/state/state.ts';
import { EndpointFeed } from '../../../src/services/controller/endpoint-feed.ts';
import type { ControllerConfig } from '../../../src/services/controller/protocol.ts';
import { ManualClock } from '../lb/manual-clock.ts';
import { kubelets, pod, service, slice } from './endpoint-fixtures.ts';

/** Time also passes while the process waits for a CPU. */
class StallingClock extends ManualClock {
  stalledMs = 0;

  override now(): number {
    return super.now() + this.stalledMs;
  }
}

test('a slow build delays the next map only while all nodes are alive', async () => {
  const clock = new StallingClock();
  const suspected: string[] = [];
  const config = {
    format: FORMAT_VERSION,
    connection: {},
    members: [],
    vips: [],
    deadNodes: { kubelets, suspected },
  };
  let maps = 0;
  const feed = new EndpointFeed({
    clock,
    config: () => config as unknown as ControllerConfig,
    commit: async () => void maps++,
  });
  const slowNodes = (): [] => {
    clock.stalledMs += 600;
    return [];
  };
  feed.noteService('web', service('web'));
  void feed.run(slowNodes, () => true);
  feed.noteSlice('web', slice('web', [pod(2), pod(4)]));
  await clock.advance(5_000);
  assert.equal(maps, 1);
  suspected.push('n4');
  await clock.advance(500);
  assert.equal(maps, 2);
  feed.noteSlice('web', slice('web', [pod(2)]));
  await clock.advance(500);
  assert.equal(maps, 3);
  await clock.advance(600_000);
  assert.equal(maps, 4, 'one more when the deleted endpoint is forgotten');
});
