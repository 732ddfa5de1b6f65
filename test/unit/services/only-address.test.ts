/** Another load balancer has given a Service a node's own address, which must stay on the node. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { AddressReply } from '../../../src/cluster/service-probes.ts';
import type { Member } from '../../../src/cluster/state/state.ts';
import type { ForeignAddress } from '../../../src/services/controller/foreign-addresses.ts';
import type { Service } from '../../../src/services/controller/service.ts';
import { answeredProblem } from '../../../src/services/controller/wait-problems.ts';
import { Answerers } from '../../../src/services/probe/answerers.ts';
import { ConfiguredAddresses } from '../../../src/services/probe/configured.ts';
import { link } from '../lan/fixtures.ts';
import { ManualClock } from '../lb/manual-clock.ts';

const [address, mac] = ['10.0.0.200', '02:00:00:00:00:02'];

/** The node's own remedy, and the Service's, when the node's link has these addresses. */
async function remedies(...own: readonly string[]): Promise<readonly string[]> {
  const clock = new ManualClock();
  const addresses = own.map((each) => ({ address: each, prefixLength: 24 }));
  const node = new ConfiguredAddresses({ clock, links: () => [{ ...link, addresses }] });
  const probeServices = async () => ({ outcomes: [], details: node.find([address], () => true) });
  const replies = new Map<string, AddressReply>([[address, { mac }]]);
  const member = { id: 'a2', name: 'n2', macs: [mac] } as unknown as Member;
  await new Answerers({ clock, operationsOf: () => ({ probeServices }) }).identify(replies, [
    member,
  ]);
  const answer = replies.get(address);
  assert.ok(typeof answer === 'object');
  const foreign = { address, pool: 'lan', balancer: 'kube-vip' } as ForeignAddress;
  const { message } = answeredProblem({} as Service, foreign, answer, 'holdfast');
  return [node.alarms()[0]?.remedy ?? '', message];
}

test("the remedies delete a left-over address, but never an interface's only one", async () => {
  for (const remedy of await remedies('10.0.0.12', address))
    assert.match(remedy, /ip address del 10\.0\.0\.200\/24/);
  for (const remedy of await remedies(address)) {
    assert.doesNotMatch(remedy, /ip address del/);
    assert.match(remedy, /only/);
  }
});
