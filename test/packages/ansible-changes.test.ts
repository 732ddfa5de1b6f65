/** The Ansible role on a cluster in use, which it has created with the previous release. */
import assert from 'node:assert/strict';
import { cpSync, globSync, mkdirSync } from 'node:fs';
import { basename, join } from 'node:path';
import { after, before, test } from 'node:test';
import { version } from '../../src/config/version.ts';
import { ApiServer, apiServerPort } from '../lab/harness/api-server.ts';
import type { Booted } from '../lab/harness/booted.ts';
import { until } from '../lab/harness/clock.ts';
import { createLab, type Lab } from '../lab/harness/lab.ts';
import { latestRelease } from '../lab/harness/released-build.ts';
import { Traffic } from '../lab/harness/traffic.ts';
import { Ansible, type Play } from './ansible.ts';
import { bootAll, holderAmong, packages, statusOn } from './debian.ts';
import { packagesOf } from './released.ts';

const STREAMS = 6;
/** Ansible's exit status if a host was unreachable. */
const UNREACHABLE = 4;
const otherVip = '10.77.0.101';

let lab: Lab;
let hosts: readonly [Booted, Booted, Booted];
let ansible: Ansible;
/** The tests change these as a team would in Git. */
const variables: Record<string, unknown> = {};

before(async () => {
  lab = await createLab({ hosts: 3 });
  hosts = (await bootAll(lab)) as typeof hosts;
  await ApiServer.startAll(lab.hosts);
  ansible = await Ansible.prepare(lab, hosts);
  const directory = join(lab.directory, 'packages');
  mkdirSync(directory);
  for (const path of globSync([packages, packagesOf(latestRelease)].map((it) => `${it}/*.deb`)))
    cpSync(path, join(directory, basename(path)));
  Object.assign(variables, {
    holdfast_vips: lab.vip,
    holdfast_packages: directory,
    holdfast_version: latestRelease.version,
  });
});
after(() => lab?.close());

function play(once: object = {}, ...flags: readonly string[]): Play {
  return { groups: { holdfast: lab.hosts }, variables: { ...variables, ...once }, flags };
}

function onAll(line: string): Promise<string[]> {
  return Promise.all(hosts.map(async (host) => (await host.sh(line)).trim()));
}

async function runningVersions(): Promise<string[]> {
  return (await Promise.all(hosts.map(statusOn))).map(({ self }) => self.version);
}

/** No established connection to the VIP ends during `action`, and no new one is refused. */
async function withoutHarm(action: () => Promise<unknown>): Promise<void> {
  await holderAmong(hosts, 3);
  const isRelayed = async (): Promise<boolean> =>
    (await Promise.all(hosts.map(statusOn))).every((it) => it.frontends[0]?.dataPath === 'relay');
  await until(isRelayed, { everyMs: 500, what: 'the relay' });
  const target = { address: lab.vip, port: apiServerPort, everyMs: 100, streams: STREAMS };
  const traffic = await Traffic.start(lab.client, target);
  await until(async () => (await traffic.report()).openStreams === STREAMS, { what: 'streams' });
  await action();
  const { failures, streamEnds } = await traffic.stop();
  // A SYN that meets a handover is retransmitted.
  assert.deepEqual([...failures.filter(({ reason }) => reason !== 'lost'), ...streamEnds], []);
}

test('no cluster is created while a host is unknown', async () => {
  await hosts[2].powerOff();
  const { code, output } = await ansible.run(play({}, '--limit', 'n1'));
  await hosts[2].powerOn();
  assert.notEqual(code, 0);
  assert.match(output, /no cluster is created, because one may exist already on n3/);
  await hosts[0].sh('! test -e /etc/holdfast/agent.yaml');
});

test('holdfast_version chooses the version of a new cluster', async () => {
  await ansible.must(play());
  await holderAmong(hosts, 3);
  assert.deepEqual(new Set(await runningVersions()), new Set([latestRelease.version]));
  await hosts[0].sh('holdfast frontend add by-hand --port 81');
});

test('an upgrade that a missing host has held back fails, and is finished later', async () => {
  variables.holdfast_version = version;
  await hosts[2].powerOff();
  // Each package waits two minutes for its turn. Installed by the role, they would do so in a row.
  const install = ['sh', '-c', `dpkg -i ${packages}/holdfast_*.deb`];
  const said = await Promise.all(
    hosts.slice(0, 2).map((host) => host.must(install, { timeoutMs: 300_000 })),
  );
  const { findings } = await statusOn(hosts[0]);
  const refused = await ansible.run(play({ holdfast_restart_timeout: '1s' }, '--limit', 'n1'));
  await hosts[2].powerOn();
  await withoutHarm(() => ansible.must(play()));

  assert.deepEqual(await runningVersions(), [version, version, version]);
  for (const text of said) assert.match(text, /still running the old version/);
  assert.ok(findings.some(({ code }) => code === 'agent-outdated'));
  assert.notEqual(refused.code, 0);
  assert.match(refused.output, /\[n1\].*the agent was not restarted: .*n3/);
});

test('changed settings restart the agents in turn, and print no secret', async () => {
  const secret = 'hunter2';
  variables.holdfast_join_args = ['--http-listen', '0.0.0.0:7444'];
  variables.holdfast_agent = { hooks: { acquire: { command: ['/bin/true', secret] } } };
  await withoutHarm(async () => {
    const { output } = await ansible.must(play({}, '--diff', '-vvv'));
    assert.match(output, /~ http.listen: 127.0.0.1:7444 → 0.0.0.0:7444/);
    assert.ok(!output.includes(secret));
  });
  await onAll(`ss -Hltn | grep -F 0.0.0.0:7444 && grep ${secret} /etc/holdfast/agent.yaml`);
  await onAll(`journalctl | grep 'Invoked with' && ! journalctl | grep ${secret}`);
});

test('another interface needs --yes, and a port that is taken is not kept', async () => {
  const [host] = hosts;
  const former = await host.sh('cat /etc/holdfast/agent.yaml');
  const errorOf = async (agent: object): Promise<string> => {
    const input = JSON.stringify({ agent });
    return (await host.exec(['holdfast', 'reconcile', 'host', '-f', '-'], { input })).stderr;
  };
  assert.match(await errorOf({ interface: 'bond0' }), /interrupted by changing interface.*--yes/s);
  assert.match(await errorOf({ http: { listen: '0.0.0.0:22' } }), /the former settings are back/);
  assert.equal(await host.sh('cat /etc/holdfast/agent.yaml'), former);
  await holderAmong(hosts, 3);
});

test('while the first host is off, the others get new VIPs, frontends and pools', async () => {
  variables.holdfast_vips = `${lab.vip},${otherVip}`;
  variables.holdfast_init_args = ['--frontend', 8443];
  variables.holdfast_spec = { pools: [{ name: 'main', addresses: ['10.77.0.200'] }] };
  await hosts[0].powerOff();
  const spec = (): Promise<string> => hosts[1].sh('holdfast get spec --local');
  const former = await spec();
  const checked = await ansible.run(play({}, '--check', '--diff', '--limit', 'n2'));
  const afterCheck = await spec();
  const applied = await ansible.run(play());
  await hosts[0].powerOn();

  assert.equal(checked.code, 0, checked.output);
  assert.match(checked.output, /n1 did not answer/);
  assert.match(checked.output, /^\+ pools\[main\]\.addresses/m);
  assert.equal(afterCheck, former);
  assert.equal(applied.code, UNREACHABLE, applied.output);
  assert.match(applied.output, /^n2 .* unreachable=0 +failed=0.*\nn3 .* unreachable=0 +failed=0/m);
  const now = await spec();
  for (const part of [otherVip, 'port: 8443', 'name: main', 'name: by-hand'])
    assert.ok(now.includes(part), part);
});

test('a change that interrupts clients needs holdfast_allow_interruption', async () => {
  // n1 has missed the run that added this VIP.
  variables.holdfast_vips = lab.vip;
  await holderAmong(hosts, 3);
  const refused = await ansible.run(play({}, '--limit', 'n1'));
  assert.match(refused.output, /the VIP 10.77.0.101 would be removed.*holdfast_allow_interruption/);
  assert.equal((await statusOn(hosts[0])).vips.length, 2);
  await ansible.must(play({ holdfast_allow_interruption: true }));
  assert.equal((await statusOn(hosts[0])).vips.length, 1);
});

test('a second run changes nothing', async () => {
  assert.deepEqual((await ansible.must(play())).changes, [0, 0, 0]);
});

test('a lower holdfast_version takes the cluster back to the previous release', async () => {
  variables.holdfast_version = latestRelease.version;
  await withoutHarm(() => ansible.must(play()));
  assert.deepEqual(new Set(await runningVersions()), new Set([latestRelease.version]));
});
