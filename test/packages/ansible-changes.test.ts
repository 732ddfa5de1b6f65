/** Which changes to the Ansible role's variables count as missing from the cluster's spec. */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import { test } from 'node:test';
import { root } from '../../packaging/bundle.ts';
import { distributions } from '../../src/cluster/distributions.ts';
import { defaultSpec, specBody } from '../../src/cluster/spec/document.ts';
import { must } from '../lab/harness/shell.ts';

const cwd = join(root, 'packaging/ansible/roles/holdfast/filter_plugins');
const script = `import holdfast, json, sys
print(json.dumps(holdfast.holdfast_unapplied(*json.load(sys.stdin))))`;
const vips = [
  { address: '10.0.0.100', interface: null, dnsName: 'api.example' },
  { address: 'fd00::100', interface: null },
  { address: '10.0.0.50', interface: null, dhcp: { clientId: 'api' } },
];
const frontends = [{ port: 8443, check: 'tcp' }] as const;
const spec = specBody(defaultSpec({ vips, vipPort: 6443, backendPort: 6443, frontends }));

async function unapplied(before: string, now: string): Promise<unknown> {
  const input = JSON.stringify([now.split(' '), before.split(' '), spec]);
  return JSON.parse(await must(['python3', '-B', '-c', script], { cwd, input }));
}

test('a change that the cluster lacks is named', async () => {
  const vip = '--vip 10.0.0.100';
  assert.deepEqual(await unapplied(vip, '--vip 10.0.0.101'), [
    'lacks the VIP 10.0.0.101',
    'still has the VIP 10.0.0.100',
  ]);
  assert.deepEqual(await unapplied(`${vip} --frontend 8443`, `${vip} --frontend=80:tcp`), [
    'lacks a frontend on port 80',
    'still has a frontend on port 8443',
  ]);
  assert.deepEqual(await unapplied(vip, `${vip} --vip-port 443`), [
    'lacks a frontend from port 443 to port 6443',
    'still has a frontend on port 6443',
  ]);
  for (const { name, ports } of distributions) {
    const expected = ports.map((port) => `lacks a frontend on port ${port}`);
    assert.deepEqual(await unapplied(vip, `${vip} --for ${name}`), expected);
  }
});

test('an applied change, another spelling, and a change made only in the spec pass', async () => {
  for (const [before, now] of [
    ['--vip 10.0.0.9', '--vip 10.0.0.100,dhcp:api --frontend 8443'],
    ['--vip 10.0.0.100', '--vip API.example'],
    ['--vip dhcp', '--vip 10.0.0.50'],
    ['--vip fd00::100', '--vip FD00:0::100'],
    ['--vip 10.0.0.9 --frontend 80', '--vip 10.0.0.9 --frontend 80 --frontend 8443'],
  ] as const)
    assert.deepEqual(await unapplied(before, now), [], now);
});

test("without a record of the last run, ports that init's record explains pass", async () => {
  const sinceInit = `import holdfast, json, sys
now, origin, spec = json.load(sys.stdin)
before = holdfast.holdfast_origin_arguments(origin, now)
print(json.dumps(holdfast.holdfast_unapplied(now, before, spec)))`;
  for (const [created, flags, expected] of [
    // The operator has removed a distribution's frontend on purpose.
    [{ frontends: '8132:tcp,9443:tcp' }, ['--for', 'k0s'], []],
    [{ frontends: '9345:tcp' }, ['--frontend', '9345:tcp'], []],
    // The operator ran init by hand, and uses the role only to add hosts.
    [{ frontends: '8443:tcp' }, [], []],
    [{ 'VIP port': '8443', 'backend port': '8443' }, [], []],
    [{}, ['--for', 'rke2'], ['lacks a frontend on port 9345']],
  ] as const) {
    const ports = { 'VIP port': '6443', 'backend port': '6443', frontends: 'none' };
    const origin = { vips: '10.0.0.100', ...ports, ...created };
    const input = JSON.stringify([['--vip', origin.vips, ...flags], origin, spec]);
    const output = await must(['python3', '-B', '-c', sinceInit], { cwd, input });
    assert.deepEqual(JSON.parse(output), expected, JSON.stringify(created));
  }
});
