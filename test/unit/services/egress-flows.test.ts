/** Which conntrack entries a change of the egress rules deletes. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { type Flow, outdatedFlows } from '../../../src/linux/responder/egress-flows.ts';
import type { EgressRule } from '../../../src/vip/responder.ts';

const [VIP, NODE, POD, PARTNER] = ['10.0.0.200', '10.0.0.1', '10.1.1.2', '192.0.2.1'];
const rule: EgressRule = {
  address: VIP,
  pods: [POD],
  interfaces: ['eth0'],
  hosts: [NODE, '10.0.0.2'],
  networks: ['198.51.100.0/24'],
  ports: [{ protocol: 'udp', port: 5060 }],
};

function flow(source: string, server: string, to = server, port = 40_000): Flow {
  return {
    client: { address: POD, port: 5060 },
    to: { address: to, port: 9 },
    answers: { address: server, port: 9 },
    returnsTo: { address: source, port },
  };
}

const flows = {
  masqueraded: flow(NODE, PARTNER),
  routed: flow(POD, PARTNER),
  'through a Service': flow(NODE, PARTNER, '10.96.0.9'),
  'to a pod of a Service': flow(POD, '10.9.9.9', '10.96.0.10'),
  'to a node': flow(NODE, '10.0.0.2'),
  excepted: flow(NODE, '198.51.100.1'),
  translated: flow(VIP, PARTNER),
  'with its port': flow(VIP, PARTNER, PARTNER, 5060),
};

function deleted(before: EgressRule[] | null, rules: EgressRule[], protocol = 'udp'): string[] {
  const fits = outdatedFlows(before, rules, new Set([VIP]));
  return Object.entries(flows).flatMap(([name, it]) => (fits?.(it, protocol) ? name : []));
}

test('a new rule moves the UDP flows that leave the cluster, and no TCP connection', () => {
  for (const before of [[], null, [{ ...rule, pods: ['10.1.1.3'] }]]) {
    assert.deepEqual(deleted(before, [rule]), ['masqueraded', 'routed', 'through a Service']);
    assert.deepEqual(deleted(before, [rule], 'tcp'), []);
  }
  assert.ok(deleted([rule], [{ ...rule, networks: [] }]).includes('excepted'));
  assert.ok(deleted([rule], [{ ...rule, gatewaySlot: 0 }]).includes('masqueraded'));
});

test('a pod that is left alone on its node gets its port', () => {
  const moved = deleted([rule], [{ ...rule, singlePods: [POD] }]);
  assert.deepEqual([moved.includes('translated'), moved.includes('with its port')], [true, false]);
  assert.deepEqual(
    deleted([{ ...rule, singlePods: [POD] }], [rule]).includes('with its port'),
    false,
  );
});

test('the translations of a pod or a VIP that has gone end', () => {
  for (const rules of [[], [{ ...rule, pods: ['10.1.1.3'] }]])
    assert.deepEqual(deleted([rule], rules, 'tcp'), ['translated', 'with its port']);
});

test('a UDP flow that the partner began ends with the VIP, and no sooner', () => {
  const partner = { address: PARTNER, port: 9 };
  const [to, answers] = [VIP, POD].map((address) => ({ address, port: 5060 }));
  const inbound = { client: partner, to, answers, returnsTo: partner } as Flow;
  const ends = (rules: EgressRule[], it = inbound, protocol = 'udp'): boolean =>
    outdatedFlows(null, rules, new Set([VIP]))?.(it, protocol) === true;
  assert.equal(ends([]), true);
  assert.equal(ends([rule]), false);
  assert.equal(ends([], inbound, 'tcp'), false);
  assert.equal(ends([], { ...inbound, returnsTo: { address: NODE, port: 9 } }), false);
});

test('a refresh or a new node lists no connections', () => {
  const grown = {
    ...rule,
    hosts: [...rule.hosts, '10.0.0.3'],
    networks: [...rule.networks, '10.1.3.0/24'],
  };
  for (const next of [rule, grown])
    assert.equal(outdatedFlows([rule], [next], new Set([VIP])), null);
});
