/** What keeps a redirect and its connections from outliving their cause, on a manual clock. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { silentLogger as log } from '../../../src/base/log.ts';
import { Enforcer } from '../../../src/services/avoidance/enforcer.ts';
import { Orphans } from '../../../src/services/avoidance/orphans.ts';
import { ManualClock } from '../lb/manual-clock.ts';
import { mapOf, pod, service, slice } from './endpoint-fixtures.ts';

test("only translations from a pod's address are orphans, also of a later pod", async () => {
  const clock = new ManualClock();
  const at = (address: string) => ({ address, port: 80 });
  const open = new Set(['10.96.0.9', '10.0.0.1', '10.244.3.2', '10.244.4.2']);
  let dumps = 0;
  const orphans = new Orphans({
    clock,
    log,
    endTranslated: async (matches) => {
      dumps++;
      for (const to of open) {
        if (matches({ client: at('10.244.1.2'), to: at(to), answers: at('10.244.2.2') }))
          open.delete(to);
      }
    },
  });
  const check = async (...nodes: number[]): Promise<unknown[]> => {
    orphans.check(
      mapOf(
        [service('web')],
        [
          slice(
            'web',
            nodes.map((node) => pod(node)),
          ),
        ],
      ),
      'n1',
    );
    await clock.advance(1_000);
    return [dumps, ...open];
  };
  assert.deepEqual(await check(1, 2, 3), [1, '10.96.0.9', '10.0.0.1', '10.244.4.2']);
  assert.deepEqual(await check(1, 2), [1, '10.96.0.9', '10.0.0.1', '10.244.4.2']);
  assert.deepEqual(await check(1, 2, 4), [2, '10.96.0.9', '10.0.0.1']);
  assert.deepEqual(await check(1, 2, 3, 4), [2, '10.96.0.9', '10.0.0.1']);
});

test('rules that expired in a hang are not revived at once, and a failed removal is repeated', async (t) => {
  const clock = new ManualClock();
  const calls: string[] = [];
  const kernel = {
    apply: async () => void calls.push('apply'),
    remove: async () => {
      if (calls.push('remove') === 3) throw new Error('busy');
    },
  };
  const enforcer = new Enforcer({ clock, log, kernel: async () => kernel });
  const rules = { steered: [], hairpins: [], avoided: [], resetPods: [], resetHosts: [] };
  enforcer.set({ nodes: ['n3'], rules });
  await clock.advance(1_000);
  const now = clock.now.bind(clock);
  t.mock.method(clock, 'now', () => now() + 30_000);
  await clock.advance(2_000);
  assert.deepEqual(calls, ['apply']);
  await clock.advance(2_000);
  enforcer.set(null);
  await clock.advance(10_000);
  assert.deepEqual(calls, ['apply', 'apply', 'remove', 'remove']);
});
