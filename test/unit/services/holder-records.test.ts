/** The invariants of the holder's pure parts, under random input: peers, entries and rings. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import fc from 'fast-check';
import { MAX_FORMER_OWNERS } from '../../../src/cluster/state/former-owners.ts';
import type { Allocation } from '../../../src/cluster/state/services.ts';
import type { Member } from '../../../src/cluster/state/state.ts';
import { Peer, SILENT_MS } from '../../../src/services/holder/peer.ts';
import { type RingFacts, ringOf } from '../../../src/services/holder/ring.ts';
import { Entry, VipEntries } from '../../../src/services/holder/vip-entries.ts';
import type { VipEvent } from '../../../src/services/holder/vip-state.ts';

const MAC = '02:00:00:00:01:02';
const newPeer = (): Peer => new Peer({ macs: [MAC] } as unknown as Member);

function verdictsOf(peer: Peer): readonly boolean[] {
  return [peer.isSilent(SILENT_MS), peer.silence.isGone(), peer.silence.isLost()];
}

test('a host that loses power is silent, gone, lost, and may be booting until its beacon', () => {
  const peer = newPeer();
  peer.hear(MAC, -200);
  peer.noteBeacon(MAC, -200);
  const after = (now: number): readonly boolean[] => {
    peer.miss(now, false, () => false);
    return [...verdictsOf(peer), peer.mayBeBooting, peer.hasFailed];
  };
  assert.deepEqual(after(0), [false, false, false, false, false]);
  assert.deepEqual(after(100), [true, false, false, false, false]);
  assert.deepEqual(after(2_500), [true, false, false, true, false]);
  assert.deepEqual(after(3_500), [true, false, false, true, true]);
  assert.deepEqual(after(5_500), [true, true, false, true, true]);
  assert.deepEqual(after(6_500), [true, true, true, true, true]);
  peer.hear(MAC, 20_000);
  assert.deepEqual([peer.mayBeBooting, peer.hasFailed], [true, true]);
  peer.noteBeacon(MAC, 30_000);
  assert.deepEqual([peer.mayBeBooting, peer.hasFailed], [false, false]);
});

test("a peer's verdicts imply each other, and its flags need a beacon", () => {
  const step = fc.record({
    kind: fc.constantFrom('beacon', 'reply', 'miss', 'miss', 'miss', 'stall'),
    afterMs: fc.integer({ min: 0, max: 5_000 }),
    areAllSilent: fc.boolean(),
  });
  fc.assert(
    fc.property(fc.array(step, { maxLength: 30, size: 'max' }), (steps) => {
      const peer = newPeer();
      let [now, hasBeacon] = [0, false];
      for (const { kind, afterMs, areAllSilent } of steps) {
        now += afterMs;
        const isHeard = kind === 'beacon' || kind === 'reply';
        if (isHeard) peer.hear(MAC, now);
        else peer.miss(now, kind === 'stall', () => areAllSilent);
        if (kind === 'beacon') peer.noteBeacon(MAC, now);
        hasBeacon ||= kind === 'beacon';
        const [isSilent, isGone, isLost] = verdictsOf(peer);
        assert.ok((!isLost || isGone) && (!isGone || isSilent) && !(isHeard && isSilent));
        assert.ok(hasBeacon || !(peer.mayBeBooting || peer.hasFailed));
      }
    }),
  );
});

test('an entry is listed exactly under its current address, phase and basis', () => {
  const phases = ['unplaced', 'probing', 'preparing', 'standing-by', 'held'] as const;
  const others = ['refused', 'rechecking', 'granted', 'kept', 'adopted', 'revoked'] as const;
  const event = fc.constantFrom<VipEvent>(
    ...(['granted', 'ungranted', 'adopted', 'revoked', 'freed', 'placed', 'moved'] as const),
    ...(['refused', 'probe-passed', 'other-cluster', 'ready'] as const),
  );
  fc.assert(
    fc.property(fc.array(event, { maxLength: 100, size: 'max' }), (events) => {
      const entries = new VipEntries();
      const entry = new Entry({ address: '10.0.0.200' } as Allocation);
      for (const each of events) {
        const state = entries.apply(entry, each);
        const listed = [...phases, ...others].filter((name) => entries.in(name).includes(entry));
        assert.deepEqual(listed, state === null ? [] : [state.phase, state.basis]);
        assert.equal(entries.get(entry.address), state === null ? undefined : entry);
      }
    }),
  );
});

const moved = {
  owner: 'n3',
  formers: ['n2', 'n1'],
  isOwnerLost: false,
  hasAdopted: false,
  unrecordedAt: -1,
};

test('a ring leads from the owner through the former owners, and back', () => {
  const common = { order: ['n3', 'n2', 'n1'], second: undefined };
  assert.deepEqual(
    ['n3', 'n2', 'n1', 'n4'].map((selfId) => ringOf({ ...moved, selfId })),
    [
      { ...common, others: ['n2', 'n1'], isLast: false },
      { ...common, others: ['n1', 'n3'], isLast: false },
      { ...common, others: ['n3', 'n2'], isLast: true },
      null,
    ],
  );
});

test('an adopter comes before the owner, and skips it once it is lost', () => {
  const adopted = { ...moved, selfId: 'n4', formers: ['n4', 'n2', 'n1'], hasAdopted: true };
  assert.deepEqual(ringOf(adopted)?.others, ['n3', 'n2', 'n1']);
  assert.deepEqual(ringOf({ ...adopted, isOwnerLost: true })?.others, ['n2', 'n1']);
  assert.equal(ringOf({ ...adopted, formers: ['n4'], isOwnerLost: true }), null);
});

test('a ring is short, visits no host twice, and never leads to this host', () => {
  const id = fc.constantFrom('n1', 'n2', 'n3', 'n4', 'n5', 'n6');
  const facts = fc.record<RingFacts>({
    selfId: id,
    owner: fc.option(id),
    formers: fc.array(id),
    isOwnerLost: fc.boolean(),
    hasAdopted: fc.boolean(),
    unrecordedAt: fc.integer({ min: -1, max: 3 }),
  });
  fc.assert(
    fc.property(facts, (it) => {
      const ids = [it.selfId, ...(ringOf(it)?.others ?? [])];
      assert.equal(new Set(ids).size, ids.length);
      assert.ok(ids.length <= MAX_FORMER_OWNERS);
    }),
  );
});
