/** When the controller builds the endpoint map, and which pods it lists for resets. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { FORMAT_VERSION } from '../../../src/cluster/state/state.ts';
import { decodeMap } from '../../../src/services/avoidance/map-codec.ts';
import { planDeadPods, summarizePodSlice } from '../../../src/services/controller/dead-pod-plan.ts';
import { EndpointFeed } from '../../../src/services/controller/endpoint-feed.ts';
import type { Change, ControllerConfig } from '../../../src/services/controller/protocol.ts';
import { ManualClock } from '../lb/manual-clock.ts';
import { kubelets, mapOf, pod, service, slice } from './endpoint-fixtures.ts';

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
  await clock.advance(1_000);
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

test('after a build on a starved host, the next map follows within 2 s', async () => {
  const clock = new StallingClock();
  const deadNodes = { kubelets, suspected: [] };
  const config = { connection: {}, members: [], vips: [], deadNodes };
  let maps = 0;
  const feed = new EndpointFeed({
    clock,
    config: () => config as unknown as ControllerConfig,
    commit: async () => void maps++,
  });
  const starvedNodes = (): [] => {
    clock.stalledMs += 1_500;
    return [];
  };
  feed.noteService('web', service('web'));
  void feed.run(starvedNodes, () => true);
  feed.noteSlice('web', slice('web', [pod(2), pod(4)]));
  await clock.advance(2_000);
  assert.equal(maps, 2);
});

test('with marks, the map lists for resets exactly the pods that are marked', async () => {
  const clock = new ManualClock();
  const deadNodes = { kubelets, suspected: [], confirmed: [] as string[] };
  const config = { connection: { marksDeadPods: true }, members: [], vips: [], deadNodes };
  const changes: Change[] = [];
  const feed = new EndpointFeed({
    clock,
    config: () => config as unknown as ControllerConfig,
    commit: async (change) => void changes.push(change),
  });
  const on = (at: number, uid: string, address: string): ReturnType<typeof pod> =>
    pod(at, { addresses: [address], targetRef: { kind: 'Pod', name: uid, uid } });
  const slices = [
    slice('web', [on(2, 'web2', '10.244.2.1'), on(4, 'web4', '10.244.4.1')]),
    slice('pair', [on(3, 'pair3', '10.244.3.2'), on(4, 'pair4', '10.244.4.2')]),
    slice('db', [on(4, 'db', '10.244.4.3')]),
    slice('dual', [on(2, 'web2', 'fd00:2::1'), on(4, 'db', 'fd00:4::3')], { addressType: 'IPv6' }),
  ];
  for (const [at, it] of slices.entries()) feed.noteSlice(`${at}`, it);
  void feed.run(
    () => [],
    () => true,
  );
  for (const [confirmed, expected] of [
    [['n4'], ['web4', 'pair4']],
    [['n3', 'n4'], ['web4']],
  ] as const) {
    deadNodes.confirmed = [...confirmed];
    feed.wake();
    await clock.advance(1_000);
    const last = changes.at(-1);
    assert.ok(last?.type === 'endpoint-map' && last.map !== null);
    const map = decodeMap(Buffer.from(last.map, 'base64'));
    const reset = map.nodes
      .flatMap(({ node, pods }) => (deadNodes.confirmed.includes(node) ? pods : []))
      .map((address) => map.pods?.find((it) => it.address === address)?.id);
    const summaries = slices.flatMap((it) => summarizePodSlice(it) ?? []);
    const marked = planDeadPods(new Set(confirmed), 5, summaries).pods.map(({ uid }) => uid);
    assert.deepEqual({ reset, marked }, { reset: expected, marked: expected });
  }
});

test("a hostNetwork pod that is a Service's last does not leave other clients hanging", () => {
  const onHost = (at: number): ReturnType<typeof pod> => pod(at, { addresses: [`10.0.0.${at}`] });
  const slices = [
    slice('default/kubernetes', [onHost(1), onHost(2), onHost(3)]),
    slice('operator', [onHost(3)]),
    slice('db', [onHost(4)]),
  ];
  const { nodes } = decodeMap(mapOf([], slices));
  const spared = nodes.filter((it) => it.sparesHosts).map(({ node }) => node);
  assert.deepEqual(spared, ['n4']);
});
