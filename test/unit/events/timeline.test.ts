/** Several members' records merge into one ordered timeline without duplicates. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import fc from 'fast-check';
import { inOneOrder, type MemberLog } from '../../../src/events/order.ts';
import {
  decodeRecord,
  decodeRecords,
  type EventRecord,
  encodeRecord,
  type Facts,
} from '../../../src/events/record.ts';
import { Timeline, type TimelineEntry } from '../../../src/events/timeline.ts';

const noon = Date.UTC(2026, 0, 1, 12);
const vip = '10.0.0.100';

function at(ms: number, event: string, term: number, facts: Facts = {}): EventRecord {
  return { atWallMs: noon + ms, event, term, facts };
}

function elected(ms: number, term: number, leader: string, facts: Facts = {}): EventRecord {
  return at(ms, 'leader.elected', term, { leader, ...facts });
}

function timeline(logs: readonly MemberLog[]): readonly TimelineEntry[] {
  const merger = new Timeline();
  for (const seen of inOneOrder(logs)) merger.add(seen);
  return merger.flush();
}

const handOver = (aheadMs: number): MemberLog[] => {
  const former = { former: 'n1', handedOver: true, silentMs: null };
  return [
    {
      member: 'n1',
      aheadMs: 0,
      records: [
        elected(-90_000, 7, 'n1'),
        at(-90_000, 'vip.claimed', 7, { address: vip, reason: 'leads' }),
        at(0, 'vip.withdrawn', 7, { address: vip, heldMs: 90_000, reason: 'handed over' }),
        at(1, 'node.hands-over', 7, { to: 'n2', why: 'its agent is stopping' }),
        elected(15, 8, 'n2', { former: 'n1' }),
      ],
    },
    {
      member: 'n2',
      aheadMs: 0,
      records: [
        elected(12 + aheadMs, 8, 'n2', former),
        at(17 + aheadMs, 'vip.claimed', 8, { address: vip, reason: 'leads' }),
      ],
    },
    { member: 'n3', aheadMs: 0, records: [elected(14, 8, 'n2', former)] },
  ];
};

test('a handover is shown once with its reason, for any number of observers', () => {
  const entries = timeline(handOver(0));

  assert.deepEqual(
    entries.map(({ message }) => message),
    [
      'n1 became leader in term 7',
      'n1 holds 10.0.0.100',
      'n1 released 10.0.0.100: handed over',
      'n2 became leader in term 8: n1 handed over, because its agent is stopping',
      '10.0.0.100 moved from n1 to n2, after 17 ms without a holder',
    ],
  );
  assert.deepEqual(entries[3]?.seenBy, ['n2', 'n3', 'n1']);
});

for (const aheadMs of [-60_000, -20, 500, 60_000]) {
  test(`a handover stays in order with a clock that is off by ${aheadMs} ms`, () => {
    assert.deepEqual(
      timeline(handOver(aheadMs)).map(({ event }) => event),
      ['leader.elected', 'vip.claimed', 'vip.withdrawn', 'leader.elected', 'vip.moved'],
    );
  });
}

test('a known clock offset is corrected', () => {
  const [first, second] = [at(0, 'node.disk-trouble', 1), at(3_600_000, 'node.disk-well', 1)];
  const entries = timeline([
    { member: 'n1', aheadMs: 3_600_500, records: [second] },
    { member: 'n2', aheadMs: 0, records: [first] },
  ]);

  assert.deepEqual(
    entries.map(({ at: time, seenBy }) => [time, seenBy]),
    [
      ['2026-01-01T11:59:59.500Z', ['n1']],
      ['2026-01-01T12:00:00.000Z', ['n2']],
    ],
  );
});

test("a clock step corrects the same process's earlier events, and no others", () => {
  const hour = 3_600_000;
  const entries = timeline([
    {
      member: 'n1',
      aheadMs: 0,
      records: [
        at(-2 * hour, 'agent.stopped', 1),
        at(-hour, 'agent.started', 1, { version: '1' }),
        at(-hour + 1_000, 'node.disk-trouble', 1),
        at(2_000, 'clock.set', 1, { byMs: hour }),
      ],
    },
  ]);

  assert.deepEqual(
    entries.map(({ at: time }) => Date.parse(time) - noon),
    [-2 * hour, 0, 1_000, 2_000],
  );
});

test('an event with a duration is placed at its start', () => {
  const entries = timeline([
    {
      member: 'n1',
      aheadMs: 0,
      records: [
        at(0, 'node.disk-trouble', 3),
        at(100, 'node.disk-well', 4),
        at(50, 'vip.unanswered', 4, { address: vip, forMs: 60, laterMs: 60 }),
      ],
    },
    { member: 'n2', aheadMs: 0, records: [elected(80, 4, 'n2')] },
  ]);

  assert.deepEqual(
    entries.map(({ event }) => event),
    ['node.disk-trouble', 'vip.unanswered', 'leader.elected', 'node.disk-well'],
  );
});

test('restarted terms do not mix a previous cluster into the current one', () => {
  const day = 24 * 3_600_000;
  const entries = timeline([
    { member: 'n1', aheadMs: 0, records: [at(-day, 'node.disk-trouble', 50)] },
    { member: 'n2', aheadMs: 0, records: [elected(0, 2, 'n2')] },
  ]);

  assert.deepEqual(
    entries.map(({ seenBy }) => seenBy[0]),
    ['n1', 'n2'],
  );
});

test('any records come out in each member’s own order, all of them', () => {
  const record = fc.record({
    atWallMs: fc.integer({ min: noon, max: noon + 5_000 }),
    event: fc.constantFrom('leader.elected', 'vip.withdrawn', 'agent.started', 'clock.set'),
    term: fc.option(fc.integer({ min: 1, max: 5 })),
    facts: fc.record({ leader: fc.constantFrom('a', 'b', 'c'), byMs: fc.integer() }),
  });
  fc.assert(
    fc.property(fc.tuple(...['a', 'b', 'c'].map(() => fc.array(record))), (records) => {
      const logs = records.map((each, index) => {
        return { member: 'abc'.charAt(index), aheadMs: 0, records: each };
      });
      const ordered = inOneOrder(logs);
      for (const { member, records: own } of logs) {
        const seen = ordered.filter((each) => each.member === member);
        assert.deepEqual(
          seen.map((each) => each.record),
          own,
        );
      }
    }),
  );
});

test('a backend failure seen by three members is shown once per failure', () => {
  const down = (ms: number) => {
    return at(ms, 'backend.down', 3, { frontend: 'api', backend: 'n3', reason: 'refused' });
  };
  const entries = timeline([
    { member: 'n1', aheadMs: 0, records: [down(0), down(9_000)] },
    { member: 'n2', aheadMs: 0, records: [down(1_500)] },
    { member: 'n3', aheadMs: 0, records: [down(700)] },
  ]);

  assert.deepEqual(
    entries.map(({ seenBy }) => seenBy),
    [['n1', 'n3', 'n2'], ['n1']],
  );
  assert.equal(entries[0]?.message, 'n3 of api is down: refused');
});

for (const [gone, back, facts] of [
  ['member.unreachable', 'member.back', { name: 'n2' }],
  ['backend.down', 'backend.up', { frontend: 'api', backend: 'n2' }],
] as const) {
  test(`a second ${gone} is not merged into an outage that its first witness missed`, () => {
    const outage = (from: number, to: number): EventRecord[] => [
      at(from, gone, 2, facts),
      at(to, back, 2, facts),
    ];

    const entries = timeline([
      { member: 'n1', aheadMs: 0, records: [...outage(0, 1_000), ...outage(8_100, 28_100)] },
      { member: 'n3', aheadMs: 0, records: outage(8_000, 28_000) },
    ]);

    assert.deepEqual(
      entries.map(({ event, seenBy }) => `${event} ${seenBy}`),
      [`${gone} n1`, `${back} n1`, `${gone} n3,n1`, `${back} n3,n1`],
    );
  });
}

test('an event with its own ID is shown once, even if recorded again', () => {
  const joined = (ms: number) => at(ms, 'member.joined', 3, { id: 'x', name: 'n4', role: 'voter' });
  const entries = timeline([
    { member: 'n1', aheadMs: 0, records: [joined(0), joined(3_600_000)] },
    { member: 'n2', aheadMs: 0, records: [joined(7_200_000)] },
  ]);

  assert.deepEqual(
    entries.map(({ seenBy }) => seenBy),
    [['n1', 'n2']],
  );
});

test('VIPs that move together are shown together', () => {
  const claims = [1, 2, 3, 4, 5].map((last) => {
    return at(last, 'vip.claimed', 3, { address: `10.0.0.${last}`, reason: 'leads' });
  });
  const [one, ...others] = timeline([{ member: 'n1', aheadMs: 0, records: claims }]);

  assert.deepEqual(others, []);
  assert.equal(one?.message, 'n1 holds 10.0.0.1, 10.0.0.2, 10.0.0.3 and 2 more');
  assert.deepEqual(one?.addresses, ['10.0.0.1', '10.0.0.2', '10.0.0.3', '10.0.0.4', '10.0.0.5']);
});

test('a followed timeline repeats nothing, however late an observer is', () => {
  const merger = new Timeline();
  const [first, second] = [at(0, 'member.unreachable', 3, { name: 'n3' }), at(900, 'x.y', 3)];
  merger.add({ member: 'n1', atWallMs: noon, record: first });
  merger.add({ member: 'n1', atWallMs: noon + 900, record: second });

  assert.deepEqual(
    merger.flush(noon + 500).map(({ event }) => event),
    ['member.unreachable'],
  );
  merger.add({ member: 'n2', atWallMs: noon + 950, record: first });
  assert.deepEqual(
    merger.flush().map(({ event }) => event),
    ['x.y'],
  );
});

test('a record round-trips, and invalid input is rejected', () => {
  const record = at(5, 'vip.claimed', 3, { address: vip, heldMs: 5, counts: false, from: null });
  assert.deepEqual(decodeRecord(encodeRecord(record).trim()), record);
  fc.assert(
    fc.property(fc.oneof(fc.string(), fc.json()), (text) => {
      const decoded = decodeRecord(text);
      if (decoded !== null) assert.match(decoded.event, /^[a-z]/);
    }),
  );
  const odd = '{"at":"2026-01-01T00:00:00Z","event":"a","why":"\\u001b[2J","message":"no"}';
  const lines = `x\n${odd}\n{"at"`;
  assert.deepEqual(decodeRecords(Buffer.from(lines))[0]?.facts, { why: ' [2J' });
});
