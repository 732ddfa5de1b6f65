/** Which members a holder searches when two pools share a link, and a filter affects one member. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { type LinkPaths, linkPaths } from '../../../src/cluster/state/link-test.ts';
import { Segment } from './segment.ts';

const [VIP, OTHER_VIP] = ['10.0.1.1', '10.0.1.2'];

/** How n0 treats n1, n2 and n3. `VIP` is in the pool `p`, and `OTHER_VIP` in the pool `q`. */
async function peerStates(paths: readonly LinkPaths[]): Promise<readonly (string | undefined)[]> {
  const segment = new Segment();
  const cluster = segment.addCluster(4, { vips: [VIP, OTHER_VIP], isSpread: true });
  const [holder, ...others] = cluster.hosts;
  assert.ok(holder?.agent);
  const assign = holder.agent.assign.bind(holder.agent);
  holder.agent.assign = (own, state) => {
    assert.ok(state.services);
    const allocations = new Map(
      [...state.services.allocations].map(([at, vip]) => [
        at,
        at === OTHER_VIP ? { ...vip, pool: 'q' } : vip,
      ]),
    );
    const pools = state.spec.pools?.flatMap((pool) => [pool, { ...pool, name: 'q' }]) ?? [];
    const services = { ...state.services, allocations };
    assign(own, { ...state, paths, spec: { ...state.spec, pools }, services });
  };
  cluster.move(VIP, holder);
  await segment.run(3_000);
  const { peers } = holder.responder.spreads;
  return others.map(({ mac }) => peers.find((it) => it.mac === mac)?.state);
}

const filtered = linkPaths(['q/IPv4'], ['n0', 'n2'], () => 'source');

test("a filter in one pool does not cut off another pool's node", async () => {
  const states = await peerStates([linkPaths(['p/IPv4'], ['n0', 'n1'], () => 'passed'), filtered]);
  assert.deepEqual(states, ['active', 'unheard', 'active']);
});

test('if the filter stops both pools, the untested member is skipped', async () => {
  const states = await peerStates([linkPaths(['p/IPv4'], ['n0', 'n1'], () => 'source'), filtered]);
  assert.deepEqual(states, ['unheard', 'unheard', 'unheard']);
});
