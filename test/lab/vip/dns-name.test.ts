/** A DNS name as the VIP, against a real dnsmasq. The cases build on each other. */
import assert from 'node:assert/strict';
import { existsSync, rmSync } from 'node:fs';
import { after, before, test } from 'node:test';
import { dnsCacheFile } from '../../../src/config/address-files.ts';
import { asUnit } from '../harness/as-unit.ts';
import { arping } from '../harness/client-view.ts';
import { until } from '../harness/clock.ts';
import { DnsServer } from '../harness/dns.ts';
import type { Host } from '../harness/host.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { untilStatus, untilWarning } from '../harness/service.ts';
import type { Outcome } from '../harness/shell.ts';

const name = 'api.example.test';
let lab: Lab;
let dns: DnsServer;
let host: Host;

before(async () => {
  lab = await createLab({ hosts: 1, ipv6: true });
  host = lab.host('n1');
  dns = await DnsServer.start(lab);
  host.agentWrapper = asUnit([host.directory]);
  dns.configure(host, '127.0.1.1 self.test');
  dns.set(name, lab.vip);
  dns.set('dual.test', '10.77.0.101', 'fd77::101');
  dns.set('many.test', '10.77.0.103', '10.77.0.104');
});
after(() => lab?.close());

/** Runs a command with the lab's resolver. */
function cli(...args: readonly string[]): Promise<Outcome> {
  return host.exec([...host.agentWrapper, host.program, ...args, '--data-dir', host.dataDir]);
}

async function answers(): Promise<void> {
  await until(async () => (await arping(lab.client, lab.vip)).length > 0, { what: 'an ARP reply' });
}

test('a name without one usable address is refused', async () => {
  for (const [given, reason] of [
    ['unknown.test', /does not resolve/],
    ['many.test', /several addresses/],
    ['self.test', /loopback/],
  ] as const) {
    assert.match((await cli('init', '--vip', given)).stderr, reason);
  }
  assert.ok(!existsSync(host.dataDir));
});

test('init and vip add store the name with its addresses', async () => {
  const { code, stderr } = await cli('init', '--vip', 'API.example.test.');
  assert.equal(code, 0, stderr);
  await host.startAgent();
  await answers();
  assert.equal((await cli('vip', 'add', 'dual.test')).code, 0);
  const { vips } = await untilStatus(host, 'the VIPs', (now) =>
    now.vips.every((it) => it.heldHere),
  );
  assert.deepEqual(
    vips.map(({ address, dnsName }) => `${address} ${dnsName}`),
    [`${lab.vip} ${name}`, '10.77.0.101 dual.test', 'fd77::101 dual.test'],
  );
});

test('a DNS outage changes nothing, even across a restart', async () => {
  await host.stopAgent();
  rmSync(dnsCacheFile(host).path, { force: true });
  using _outage = dns.hang();
  assert.match((await cli('init', '--vip', name)).stdout, /already a member/);
  await host.startAgent();
  await until(() => host.agentLog.includes('dns.failed'), { what: 'a failed lookup' });
  await answers();
  await untilStatus(host, 'no fault', ({ verdict }) => verdict === 'healthy');
});

test('a changed or deleted record is reported, and the VIP stays', async () => {
  dns.set(name, '10.77.0.120');
  dns.set('dual.test');
  await untilWarning(host, /api.example.test now resolves to 10.77.0.120; the VIP stays/);
  await untilWarning(host, /dual.test has no DNS record/);
  await answers();
});
