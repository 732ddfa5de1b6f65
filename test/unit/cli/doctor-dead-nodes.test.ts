/** The row of `doctor` about dead nodes. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { deadNodeChecks } from '../../../src/cli/doctor/dead-nodes.ts';
import type { DeadNodeFacts, SteeringFacts } from '../../../src/cli/doctor/facts.ts';

function row(own: Partial<SteeringFacts>, more: Partial<DeadNodeFacts> = {}): string {
  const steering = {
    hasProxy: true,
    hasCilium: false,
    hasSettings: true,
    rulesError: null,
    ...own,
  };
  const value = {
    avoids: true,
    marks: false,
    steering,
    filteredKubelets: [],
    nodesWithoutMember: [],
    ...more,
  };
  return deadNodeChecks({ deadNodes: { value } })
    .map((it) => `${it.status} ${it.message}: ${it.hint}`)
    .join();
}

test('each reason why a node could not steer has its remedy', () => {
  assert.match(row({}), /^ok this node could steer/);
  assert.match(row({ hasSettings: false }), /^warn .*configz.*metricsBindAddress/);
  assert.match(row({ hasCilium: true }), /^warn .*Cilium.*--mark-dead-pods/);
  assert.match(row({ hasProxy: false }), /^warn .*no iptables.*--mark-dead-pods/);
  assert.match(row({ rulesError: 'no numgen' }, { marks: true }), /^warn .*not load .no numgen/);
  assert.match(row({}, { steering: null, nodesWithoutMember: ['w1'] }), /^warn .*w1.*speaker/);
});

test("an operator's choice is no warning", () => {
  assert.match(row({ hasCilium: true }, { marks: true }), /^ok this node relies on marks/);
  assert.match(row({ hasSettings: false }, { avoids: false }), /^ok .*turned off/);
  assert.deepEqual(deadNodeChecks({ deadNodes: null }), []);
});
