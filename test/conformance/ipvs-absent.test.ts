/**
 * IPVS forwarding on a kernel that may lack it: no plans succeed, and any plan reports what is
 * missing. Needs root.
 */
import assert from 'node:assert/strict';
import { existsSync } from 'node:fs';
import { test } from 'node:test';
import type { ForwardPlan } from '../../src/lb/ports.ts';
import { IpvsForwarder } from '../../src/linux/ipvs/forwarder.ts';
import { enterFreshNamespace, run } from './netns.ts';

enterFreshNamespace();

const plan: ForwardPlan = {
  name: 'api',
  address: '10.78.0.100',
  port: 6443,
  protocol: 'tcp',
  scheduler: 'round-robin',
  backends: [],
};

test('an empty set of plans succeeds with or without IPVS', async () => {
  const forwarder = new IpvsForwarder();
  await forwarder.set([]);
  assert.equal(await forwarder.release(plan.address), 0);
  await forwarder.clear();
  assert.doesNotMatch(run('nft list tables'), /holdfast_ipvs/);
});

test('without IPVS, a plan is rejected with a remedy', async () => {
  const forwarder = new IpvsForwarder();
  if (existsSync('/proc/net/ip_vs')) {
    await forwarder.set([plan]);
    assert.match(run('nft list tables'), /holdfast_ipvs/);
    await forwarder.clear();
    return;
  }
  assert.match(forwarder.unavailable() ?? '', /run modprobe ip_vs/);
  await assert.rejects(forwarder.set([plan]), /the kernel has no IPVS/);
});
