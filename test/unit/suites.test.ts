/** The split between `make test` and `make test-all`. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { extendedOnly, suite } from '../suites.ts';

test('make test omits exactly the listed files, and make test-all runs each of them', () => {
  const { concurrent } = suite('default');
  const omitted = suite('all').concurrent.filter((file) => !concurrent.includes(file));
  assert.deepEqual(omitted.sort(), extendedOnly.map((name) => `test/${name}.test.ts`).sort());
});

test('make test runs the Kubernetes cluster with no other file alongside', () => {
  assert.ok(suite('default').exclusive.includes('test/kubernetes/kubeadm.test.ts'));
});
