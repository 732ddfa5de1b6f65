/** The split between `make test` and `make test-all`. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { extendedOnly, type Suite, suite } from '../suites.ts';

test('make test omits exactly the listed files, and make test-all runs each of them', () => {
  const filesOf = ({ concurrent, exclusive }: Suite): string[] => [...concurrent, ...exclusive];
  const usual = filesOf(suite('default'));
  const omitted = filesOf(suite('all')).filter((file) => !usual.includes(file));
  assert.deepEqual(omitted.sort(), extendedOnly.map((name) => `test/${name}.test.ts`).sort());
});

test('make test runs the Kubernetes cluster with no other file alongside', () => {
  assert.ok(suite('default').exclusive.includes('test/kubernetes/kubeadm.test.ts'));
});
