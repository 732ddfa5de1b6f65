/** The guide's migration of a pair verbatim, on booted hosts with Debian's units. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Typist, typedLines } from '../../packages/typed.ts';
import { ApiServer } from '../harness/api-server.ts';
import { Booted } from '../harness/booted.ts';
import { until } from '../harness/clock.ts';
import { createLab } from '../harness/lab.ts';
import { assertNeverTwo, Observer } from '../harness/observer.ts';
import { BALANCED_PORT, haproxyCfg, keepalivedConf } from './old-tools.ts';

test('a pair and a witness serve clients after the holder is unplugged', async () => {
  await using lab = await createLab();
  const pair = lab.hosts.slice(0, 2);
  await ApiServer.startAll(pair);
  const hosts = await Promise.all(lab.hosts.map((host) => Booted.boot(host)));
  for (const [at, booted] of hosts.entries()) {
    await booted.must(['hostname', `node${at + 1}`]);
    const host = pair[at];
    if (host === undefined) continue;
    const input = keepalivedConf(host, at, pair, { vip: lab.vip, prefix: '', election: 'unicast' });
    await booted.must(['tee', '/etc/keepalived/keepalived.conf'], { input });
    await booted.must(['tee', '/etc/haproxy/haproxy.cfg'], { input: haproxyCfg(pair) });
    // The hosts inherit Debian's default site from this machine, which would be a finding.
    await booted.must(['tee', '/etc/nginx/nginx.conf'], { input: 'events {}\n' });
    // HAProxy's unit mounts /dev/log.
    await booted.sh('touch /dev/log && systemctl unmask haproxy keepalived');
    await booted.sh('systemctl enable --now haproxy keepalived');
  }
  const observer = await Observer.start(lab);
  await observer.waitForHolder(lab.vip, (name) => name === 'n1');

  const lines = typedLines('docs/guides/migration.md');
  const first = lines.findIndex(({ line }) => line === 'holdfast migrate plan');
  assert.ok(first > 0);
  const typist = new Typist(hosts, '/');
  for (const line of lines.slice(first)) await typist.type(line);

  const holder = await observer.waitForHolder(lab.vip);
  await lab.switch.unplug(holder);
  await observer.waitForHolder(lab.vip, (name) => name !== holder);
  const url = `line://${lab.vip}:${BALANCED_PORT}/whoami`;
  await until(async () => (await lab.client.fetch(url)).error === null, { what: 'an answer' });
  assertNeverTwo(await observer.report(lab.vip));
});
