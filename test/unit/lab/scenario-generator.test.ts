/** The scenario generator and the shrinker. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { generate } from '../../lab/scenarios/generate.ts';
import {
  clientsOf,
  describeStep,
  faultKinds,
  isFault,
  membersOf,
  networks,
  places,
  type Scenario,
} from '../../lab/scenarios/scenario.ts';
import { shrink } from '../../lab/scenarios/shrink.ts';

const scenarios = Array.from({ length: 150 }, (_, at) => generate(at + 201));

function seen<T>(values: (scenario: Scenario) => T | readonly T[]): Set<T> {
  return new Set(scenarios.flatMap(values));
}

test('a seed always gives the same scenario, which survives JSON', () => {
  for (const scenario of scenarios) {
    assert.deepEqual(JSON.parse(JSON.stringify(generate(scenario.seed))), scenario);
  }
  const distinct = seen(({ configuration, steps }) => JSON.stringify([configuration, steps]));
  assert.equal(distinct.size, scenarios.length);
});

test('150 seeds cover every network, configuration, client, operation and fault', () => {
  const expect = <T>(actual: Set<T>, ...expected: readonly T[]): void =>
    assert.deepEqual(actual, new Set(expected));
  const ofServices = (key: 'policy' | 'families' | 'protocols' | 'sourceRanges'): Set<string> =>
    seen(({ configuration }) => configuration.services.map((service) => `${service[key]}`));
  const roles = seen((it) => it.configuration.hosts.map(({ role, isNode }) => `${role} ${isNode}`));
  const voters = seen((it) => it.configuration.hosts.filter(({ role }) => role === 'voter').length);
  expect(
    seen((it) => it.network),
    ...networks,
  );
  expect(roles, 'voter true', 'voter false', 'speaker true', 'null true');
  expect(voters, 1, 3);
  expect(
    seen((it) => it.configuration.controlPlane),
    null,
    4,
    6,
  );
  expect(
    seen((it) => it.configuration.onQuorumLoss),
    'keep',
    'release',
  );
  expect(
    seen(({ configuration: it }) => `${it.secondLink ?? 'none'} ${it.strictArp === true}`),
    ...['none', 'with-addresses', 'without-addresses'].flatMap((it) => [
      `${it} true`,
      `${it} false`,
    ]),
  );
  expect(
    seen((it) => it.configuration.history ?? 'none'),
    'none',
    'uncompacted',
    'compacted',
  );
  expect(ofServices('policy'), 'Cluster', 'Local', 'spread');
  expect(ofServices('families'), '4', '6', '4,6');
  expect(ofServices('protocols'), 'tcp', 'udp', 'tcp,udp');
  expect(ofServices('sourceRanges'), 'none', 'all-clients', 'router');
  expect(
    seen((it) => clientsOf(it.configuration).map(({ place }) => place)),
    ...places,
  );
  expect<string>(
    seen((it) => it.steps.map(({ kind }) => kind)),
    ...faultKinds,
    'silence',
    'stale-announcement',
    'closed-connections',
    ...['drain', 'undrain', 'upgrade', 'restart-agent', 'restart-agents', 'restart-kube-proxy'],
    ...['scale', 'edit-pool', 'set-policy', 'add-port', 'promote', 'rebalance', 'transfer'],
  );
  expect(
    seen((it) => it.steps.filter(isFault).map(({ overlaps }) => overlaps)),
    true,
    false,
  );
});

test('any 60 seeds put two faults on one host many times, some of them on a backend', () => {
  const pairs = scenarios.map(({ steps }) => {
    const at = steps.findIndex((step) => isFault(step) && step.host === 'same-host');
    return at < 0 ? [] : steps.slice(at - 1, at + 1).filter(isFault);
  });
  for (const pair of pairs.filter(({ length }) => length > 0)) {
    assert.deepEqual(
      pair.map(({ overlaps }) => overlaps),
      [true, false],
    );
  }
  for (let first = 0; first + 60 <= pairs.length; first++) {
    const kinds = pairs.slice(first, first + 60).flatMap((pair) => pair.map(({ kind }) => kind));
    assert.ok(kinds.filter((kind) => kind.endsWith('-agent')).length >= 20, `from ${first}`);
    assert.ok(kinds.filter((kind) => kind.endsWith('-backend')).length >= 4, `from ${first}`);
  }
});

test('pods and clients run on Nodes, and agents are only stopped on members', () => {
  for (const { seed, configuration, steps, network } of scenarios) {
    const nodes = configuration.hosts.filter(({ isNode }) => isNode).map(({ name }) => name);
    const scaled = steps.filter((step) => step.kind === 'scale');
    for (const { pods } of [...configuration.services, ...scaled]) {
      assert.ok(pods.length > 0 && pods.every((name) => nodes.includes(name)), `seed ${seed}`);
    }
    assert.ok(nodes.includes(configuration.clientNode), `seed ${seed}`);
    for (const [at, step] of steps.entries()) {
      const what = `seed ${seed}: ${describeStep(step)}`;
      if (step.kind === 'upgrade') assert.deepEqual([at, network], [0, 'plain'], what);
      if (!('host' in step)) continue;
      const needsNode = ['dead-pod', 'deleted-node', 'restart-kube-proxy'].includes(step.kind);
      const valid = [
        'holder',
        'leader',
        'follower',
        'same-host',
        ...(needsNode ? nodes : membersOf(configuration)),
      ];
      assert.ok(valid.includes(step.host), what);
    }
  }
});

test('shrinking keeps what the failure needs, and replays nothing twice', async () => {
  const { configuration } = scenarios.find(
    (it) => it.configuration.services.length === 3 && it.configuration.controlPlane !== null,
  ) as Scenario;
  const power = { kind: 'power', host: 'holder', overlaps: true } as const;
  const drain = { kind: 'drain', host: 'n1' } as const;
  const steps = [{ kind: 'transfer' }, power, { kind: 'add-port', service: 'web' }, drain] as const;
  const replayed: string[] = [];
  const shrunk = await shrink(
    { seed: 1, network: 'bridged-nics', configuration, steps },
    async (it) => {
      replayed.push(JSON.stringify(it));
      const kinds = it.steps.map(({ kind }) => kind);
      const hasDns = it.configuration.services.some(({ name }) => name === 'dns');
      return hasDns && kinds.includes('power') && kinds.includes('drain');
    },
  );
  assert.deepEqual(shrunk.steps, [{ ...power, overlaps: false }, drain]);
  assert.equal(shrunk.network, 'plain');
  assert.equal(shrunk.configuration.controlPlane, null);
  assert.deepEqual(
    shrunk.configuration.services.map((it) => [it.name, it.families.length, it.protocols.length]),
    [['dns', 1, 1]],
  );
  assert.equal(new Set(replayed).size, replayed.length);
});

test('shrinking leaves a client, and no step that edits a missing Service', async () => {
  for (const scenario of scenarios) {
    await shrink(scenario, async ({ configuration, steps }) => {
      assert.ok(clientsOf(configuration).length > 0);
      const names = configuration.services.map(({ name }) => name);
      assert.ok(steps.every((step) => !('service' in step) || names.includes(step.service)));
      return steps.length === scenario.steps.length;
    });
  }
});
