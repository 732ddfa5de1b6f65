/** Which members the holder of a spread VIP asks for a connection, by the link self-test. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  linkPaths,
  maySearch,
  type PathResult,
  subjectOf,
} from '../../../src/cluster/state/link-test.ts';

const VIP = { address: '10.0.0.200', pool: 'main' };

/** Whether n1 searches n2, n3, and the voter n4, which is not in the pool. */
function searched(toN2: PathResult, toN3: PathResult): readonly boolean[] {
  const fromN1: Readonly<Record<string, PathResult>> = { n2: toN2, n3: toN3 };
  const link = linkPaths([subjectOf(VIP)], ['n1', 'n2', 'n3'], (from, to) =>
    from === 'n1' ? (fromN1[to] ?? 'untested') : 'passed',
  );
  return ['n2', 'n3', 'n4'].map((member) => maySearch([link], VIP, 'n1', member));
}

test('behind an anti-spoofing filter, a search skips the untested members too', () => {
  assert.deepEqual(searched('source', 'untested'), [false, false, false]);
});

test('an untested member is searched unless the filter stops all that was tested', () => {
  assert.deepEqual(searched('passed', 'untested'), [true, true, true]);
  assert.deepEqual(searched('source', 'passed'), [false, true, true]);
  assert.deepEqual(searched('silent', 'untested'), [false, true, true]);
  assert.equal(maySearch(undefined, VIP, 'n1', 'n2'), true);
});
