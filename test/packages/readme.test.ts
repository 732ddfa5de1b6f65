/**
 * The README verbatim, on three fresh Debian hosts without Node.js: packages, a cluster, and what
 * hosts go through afterwards. In the end a host is what it was before.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { ApiServer, apiServerPort } from '../lab/harness/api-server.ts';
import type { Booted } from '../lab/harness/booted.ts';
import { until } from '../lab/harness/clock.ts';
import { createLab, type Lab } from '../lab/harness/lab.ts';
import { assertNeverTwo, Observer } from '../lab/harness/observer.ts';
import { bootAll, holderAmong, packages, statusOn } from './debian.ts';
import { Typist, typedLines } from './typed.ts';

let lab: Lab;
let hosts: readonly Booted[];
let observer: Observer;
let pristine: string;

/** The package managers' own records, which do not count as leftovers. */
const managers = ['dpkg', 'apt', 'systemd'].map((name) => `-path /var/lib/${name} -prune -o`);
const looks = [
  `find /usr /etc /var/lib -xdev ${managers.join(' ')} -print | sort`,
  'ls -d /var/cache/holdfast',
  'nft list ruleset',
  'tc qdisc show dev eth0; tc filter show dev eth0 ingress; tc filter show dev eth0 egress',
  'ip -o address | sed "s/valid_lft.*//"',
]
  .join('; ')
  .concat('; true');

before(async () => {
  lab = await createLab({ hosts: 3 });
  hosts = await bootAll(lab);
  await ApiServer.startAll(lab.hosts);
  observer = await Observer.start(lab);
  await until(async () => (await host('n3').sh('ip -o address show tentative')) === '', {
    what: 'duplicate address detection to end',
  });
  pristine = await host('n3').sh(looks);
});
after(() => lab?.close());

function host(name: string): Booted {
  const found = hosts[lab.hosts.findIndex((each) => each.name === name)];
  if (found === undefined) throw new Error(`no host ${name}`);
  return found;
}

async function answered(): Promise<void> {
  const url = `line://${lab.vip}:${apiServerPort}/whoami`;
  await until(async () => (await lab.client.fetch(url)).error === null, {
    what: `an answer from ${lab.vip}`,
  });
}

test('its commands form a cluster of three, and the VIP responds', async (t) => {
  const typist = new Typist(hosts, packages);
  const lines = typedLines('README.md');
  const begun = performance.now();
  assert.ok(lines.some(({ line }) => line.startsWith('apt install ./holdfast')));
  for (const each of lines.filter(({ host: on }) => on === 'node1')) await typist.type(each);
  // "On each further host, where Holdfast is installed as well".
  const install = lines.filter(({ line }) => line.startsWith('apt install'));
  const further = lines.filter(({ host: on }) => on === 'node2');
  assert.equal(further.length, 1);
  for (const on of ['node2', 'node3']) {
    for (const { line } of [...install, ...further]) await typist.type({ host: on, line });
  }

  await holderAmong(hosts, 3);
  await answered();
  const installed = await host('n1').sh('cat /usr/lib/systemd/system/holdfast.service');
  assert.equal(await host('n1').sh('holdfast unit'), installed, 'it outlives an upgrade');
  t.diagnostic(`${((performance.now() - begun) / 1000).toFixed(0)} s from the first command on`);
});

test('a holder whose agent is killed is succeeded, and comes back', async () => {
  const holder = await holderAmong(hosts, 3);
  const kill = 'systemctl kill --kill-who=main --signal=KILL holdfast';
  await host(holder).sh(kill);

  await observer.waitForHolder(lab.vip, (name) => name !== holder);
  await holderAmong(hosts, 3);
  await answered();
});

test('restarting or rebooting the holder does not interrupt the VIP', async () => {
  await host(await holderAmong(hosts, 3)).sh('systemctl restart holdfast');
  await holderAmong(hosts, 3);
  const holder = await holderAmong(hosts, 3);
  await host(holder).reboot();

  const next = await holderAmong(hosts, 3);
  assert.notEqual(next, holder);
  await answered();
});

test('reinstalling the same version hands over first, and then resumes', async () => {
  const holder = await holderAmong(hosts, 3);
  const said = await host(holder).sh(`cd ${packages} && apt install --reinstall ./holdfast_*.deb`);

  assert.match(said, /is now the leader; restarting this host's agent/);
  assert.notEqual(await holderAmong(hosts, 3), holder);
  assert.equal(await host(holder).sh('ls /usr/lib/holdfast/versions | wc -l'), '1\n');
});

test('an upgrade leaves the agent running if the new version would refuse agent.yaml', async () => {
  const upgraded = host(await holderAmong(hosts, 3));
  const agentPid = (): Promise<string> => upgraded.sh('systemctl show -p MainPID holdfast');
  const before = await agentPid();
  await upgraded.sh(`printf '\\302\\240\\n' >> /etc/holdfast/agent.yaml`);
  const said = await upgraded.sh(`! dpkg -i ${packages}/holdfast_*.deb 2>&1`);
  assert.match(said, /still running the old version.*no-break space.*at line \d+/);
  assert.equal(await agentPid(), before);

  await upgraded.sh(`sed -i '$d' /etc/holdfast/agent.yaml && dpkg --configure holdfast`);
  assert.notEqual(await agentPid(), before);
  await holderAmong(hosts, 3);
});

test('a removed package leaves the data, a purged one nothing', async () => {
  await host('n3').sh('holdfast leave');
  const removed = await host('n3').sh('apt-get remove -y holdfast 2>&1');
  assert.match(removed, /the node's data stays/);
  await host('n3').sh('test -d /var/lib/holdfast/raft');

  const purged = await host('n3').sh('apt-get purge -y holdfast 2>&1');
  assert.match(purged, /removed \/var\/lib\/holdfast with its data/);
  assert.deepEqual((await host('n3').sh(looks)).split('\n'), pristine.split('\n'));
  const { members } = await statusOn(host('n1'));
  assert.equal(members.length, 2);
});

test('at no time did two hosts answer', async () => {
  assertNeverTwo(await observer.report(lab.vip));
});
