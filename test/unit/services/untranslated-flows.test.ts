/** When a member deletes the conntrack entries that preceded kube-proxy's rule. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { silentLogger } from '../../../src/base/log.ts';
import { type Allocation, noServices } from '../../../src/cluster/state/services.ts';
import { type ClusterState, emptyState } from '../../../src/cluster/state/state.ts';
import { UntranslatedFlows } from '../../../src/services/holder/untranslated-flows.ts';
import { ManualClock } from '../lb/manual-clock.ts';

const address = '10.0.0.200';
const MINUTE_MS = 60_000;
const series = [1, 3, 7, 15, 31];

function vipWith(port: number, more: Partial<Allocation> = {}, uid = 'a'): Allocation {
  const services = [{ key: 'default/syslog', uid, ports: [{ protocol: 'udp', port }] }];
  return { address, pool: 'main', services, sharingKey: '', localMembers: null, ...more };
}

function stateWith(vip: Allocation): ClusterState {
  return { ...emptyState, services: { ...noServices, allocations: new Map([[address, vip]]) } };
}

class Member {
  readonly clock = new ManualClock();
  usesConntrack = true;
  /** What each sweep finds. */
  find = (): number => 0;
  #sweptAt: number[] = [];
  readonly flows = new UntranslatedFlows({
    clock: this.clock,
    log: silentLogger,
    selfId: 'n1',
    usesConntrack: () => this.usesConntrack,
    endUntranslated: async (ports) => {
      assert.deepEqual([...ports.keys()], [address]);
      this.#sweptAt.push(this.clock.now());
      return this.find();
    },
  });

  claim(): this {
    this.flows.follow(stateWith(vipWith(514)));
    this.flows.noteTransition({ address, held: true });
    return this;
  }

  /** The seconds from now at which sweeps run. */
  async sweeps(withinMs = 10 * MINUTE_MS): Promise<number[]> {
    const start = this.clock.now();
    this.#sweptAt = [];
    await this.clock.advance(withinMs);
    return this.#sweptAt.map((at) => (at - start) / 1_000);
  }

  sweepsAfter(vip: Allocation): Promise<number[]> {
    this.flows.follow(stateWith(vip));
    return this.sweeps();
  }
}

test('a claim, a new port and a Service that is made again each start one series', async () => {
  const member = new Member().claim();
  assert.deepEqual(await member.sweeps(), series);
  assert.deepEqual(await member.sweepsAfter(vipWith(514, { localMembers: ['n1'] })), []);
  assert.deepEqual(await member.sweepsAfter(vipWith(515)), series);
  assert.deepEqual(await member.sweepsAfter(vipWith(515, {}, 'b')), series);
  member.flows.noteTransition({ address, held: false });
  assert.deepEqual(await member.sweepsAfter(vipWith(516)), []);
});

test('a member sweeps a VIP that it does not hold only if the VIP is spread to it', async () => {
  const spreadTo = (...ids: string[]): Partial<Allocation> => ({
    spread: { nodes: ids.map((id) => ({ id, endpoints: 1 })), hasAffinity: false },
  });
  const member = new Member();
  assert.deepEqual(await member.sweepsAfter(vipWith(514, spreadTo('n2'))), []);
  assert.deepEqual(await member.sweepsAfter(vipWith(514, spreadTo('n1', 'n2'))), series);
  assert.deepEqual(await member.sweepsAfter(vipWith(514, spreadTo('n1'))), []);
  assert.deepEqual(await member.sweepsAfter(vipWith(515, spreadTo('n1'))), series);
});

test('sweeps go on each second for as long as the rule is missing', async () => {
  const member = new Member().claim();
  member.find = () => 1;
  assert.equal((await member.sweeps(MINUTE_MS)).length, 60);
  member.find = () => 0;
  assert.deepEqual(await member.sweeps(), series);
});

test('a stream of changes does not postpone the sweeps', async () => {
  const member = new Member().claim();
  let count = 0;
  for (let port = 1; port <= 50; port++) {
    member.flows.follow(stateWith(vipWith(port)));
    count += (await member.sweeps(100)).length;
  }
  assert.equal(count, 5);
});

test('nothing is deleted under another service proxy, or after a stop', async () => {
  const other = new Member().claim();
  other.usesConntrack = false;
  const stopped = new Member().claim();
  stopped.flows.stop();
  assert.deepEqual([await other.sweeps(), await stopped.sweeps()], [[], []]);
});

test('an error of conntrack does not end the series', async () => {
  const member = new Member().claim();
  member.find = () => assert.fail('conntrack cannot be read');
  assert.deepEqual(await member.sweeps(), series);
});
