/** The generated scenarios can fail: they find faults that earlier releases are known to have. */
import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { releases } from '../harness/released-build.ts';
import { generate } from './generate.ts';
import { Lane } from './lane.ts';
import type { Violation } from './rules.ts';

function laneOf(release: string): Lane {
  return new Lane(releases.find(({ version }) => version === release) ?? assert.fail(release));
}

const lane = laneOf('0.5.0');
after(() => lane[Symbol.asyncDispose]());

const knownFaults = [
  {
    seed: 28,
    fault: 'API connections hang behind a stateful firewall',
    finding: /^1 client (link|router) tcp fd77::100 fails for 10 s, and n\d says HEALTHY$/m,
  },
  {
    seed: 52,
    fault: 'connections to a spread Service hang behind an anti-spoofing filter',
    finding: /^1 client (link|router) tcp 10\.77\.0\.20\d fails for 10 s, and n\d says HEALTHY$/m,
  },
  {
    seed: 55,
    fault: 'the pods of a dead node get connections',
    finding: /^7 client \w+ \w+ \S+20\d still fails 6 s after n\d has died$/m,
  },
  {
    seed: 50,
    fault: 'a lost quorum is DOWN while every Service is served',
    finding: /^2 all clients are served, and n\d says DOWN$/m,
  },
];

for (const { seed, fault, finding } of knownFaults) {
  test(`seed ${seed} finds in 0.5.0: ${fault}`, async () => {
    const { findings, error, timeline } = await lane.play(generate(seed));
    assert.equal(error, null);
    const found = findings.map(({ rule, message }) => `${rule} ${message}`).join('\n');
    assert.match(found, finding, timeline);
  });
}

test('a pulled cable finds in 0.8.0: a redirected connection outlives the fault', async () => {
  await lane[Symbol.asyncDispose]();
  await using newer = laneOf('0.8.0');
  const scenario = generate(55);
  const { hosts, clientNode } = scenario.configuration;
  const victim = hosts.findLast((it) => it.isNode && it.role !== null && it.name !== clientNode);
  const steps = [{ kind: 'cable', host: victim?.name ?? '', overlaps: false }] as const;
  const { findings, error, timeline } = await newer.play({ ...scenario, steps });
  assert.equal(error, null);
  assert.deepEqual(new Set(findings.map(({ rule }) => rule)), new Set([9]), timeline);
});

test('a read-only disk finds in 0.8.0: the VIP is down after a yes from can-stop', async () => {
  await using newer = laneOf('0.8.0');
  const scenario = generate(28);
  const steps = [
    { kind: 'read-only-disk', host: 'follower', overlaps: true },
    { kind: 'allowed-stop', host: 'leader', overlaps: false },
  ] as const;
  const { findings, error, timeline } = await newer.play({ ...scenario, network: 'plain', steps });
  assert.equal(error, null);
  assert.ok(
    findings.some(({ rule }) => rule === 10),
    timeline,
  );
});

test('a quick reboot finds in 0.10.0: idle connections hang', async () => {
  await using newer = laneOf('0.10.0');
  const steps = [{ kind: 'quick-reboot', host: 'holder', overlaps: false }] as const;
  const { findings, error, timeline } = await newer.play({
    ...generate(891),
    network: 'plain',
    steps,
  });
  assert.equal(error, null);
  assert.deepEqual(new Set(findings.map(({ rule }) => rule)), new Set([12]), timeline);
});

test('a stopped agent finds in 0.12.0: its unready server keeps getting connections', async () => {
  await using newer = laneOf('0.12.0');
  const steps = [
    { kind: 'stopped-agent', host: 'follower', overlaps: true },
    { kind: 'unready-backend', host: 'same-host', overlaps: false },
  ] as const;
  const scenario = generate(28);
  const { findings, error, timeline } = await newer.play({ ...scenario, network: 'plain', steps });
  assert.equal(error, null);
  assert.match(
    findings.map(({ rule, message }) => `${rule} ${message}`).join('\n'),
    /^13 client \w+ tcp fd77::100 still fails .* of stopped-agent (n\d) and unready-backend \1$/m,
    timeline,
  );
});

// A restarted 0.13.0 does the damage only if it acts on its snapshot before the leader has told it
// what is committed. A scenario ends at its first finding, so further restarts rarely cost time.
const restarts = Array.from({ length: 5 }, () => ({ kind: 'restart-agent', host: 'n1' }) as const);

for (const history of ['uncompacted', 'compacted'] as const) {
  test(`an edited spec (${history}) finds in 0.13.0: a restart hangs watches`, async () => {
    await using newer = laneOf('0.13.0');
    const scenario = generate(28);
    const { findings, error, timeline } = await newer.play({
      ...scenario,
      network: 'plain',
      configuration: { ...scenario.configuration, history, awaitsRelay: true },
      steps: restarts,
    });
    assert.equal(error, null);
    const isLost = ({ rule, client, server }: Violation): boolean =>
      rule === 3 && client?.service === null && server === 'n1';
    assert.ok(findings.some(isLost), timeline);
  });
}

test('a large conntrack table finds in 0.13.0: a VIP that returns resets connections', async () => {
  await using newer = laneOf('0.13.0');
  const scenario = generate(16_487);
  const steps = scenario.steps.slice(-3);
  assert.equal(steps[0]?.kind, 'closed-connections');
  const { findings, error, timeline } = await newer.play({ ...scenario, steps });
  assert.equal(error, null);
  const isReset = (it: Violation): boolean => it.rule === 3 && it.error === 'ECONNRESET';
  assert.ok(findings.some(isReset), timeline);
});
