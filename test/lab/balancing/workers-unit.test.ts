/**
 * The unit of `holdfast local` as it is installed, under a running systemd: its sandbox lets the
 * listener do all of its work, in the memory that is promised.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { ApiServer, apiServerPort } from '../harness/api-server.ts';
import { Booted } from '../harness/booted.ts';
import { until } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import { createLab, type Lab } from '../harness/lab.ts';

/** The documented limit, as PSS. */
const MAX_MEGABYTES = 30;

let lab: Lab;
let cluster: Cluster;
let booted: Booted;

before(async () => {
  lab = await createLab({ hosts: 1 });
  booted = await Booted.boot(lab.client);
  await ApiServer.startAll(lab.hosts);
  cluster = await Cluster.form(lab);
});
after(() => lab?.close());

async function property(name: string): Promise<string> {
  const show = ['systemctl', 'show', '--value', '-p', name, 'holdfast-local'];
  return (await booted.must(show)).trim();
}

async function answer(host: string): Promise<string | null> {
  const { body, error } = await lab.client.fetch(`line://${host}:${apiServerPort}/whoami`);
  return error ?? body.trim();
}

test('the printed command sets up a worker, which then needs no agent', async () => {
  const [member] = cluster.hosts;
  assert.ok(member !== undefined);
  const create = ['token', 'create', '--local', '--print-join-command'];
  const command = (await member.must(create)).trim();
  assert.match(await booted.sh(command), /systemctl enable --now holdfast-local/);
  await booted.sh('systemctl enable --now holdfast-local');
  assert.equal(await property('ActiveState'), 'active');
  await member.stopAgent();

  assert.equal(await answer('127.0.0.1'), 'n1');
  assert.equal(await answer(lab.vip), 'n1');
  const modes = await booted.sh('stat -c %a /etc/holdfast/local.json /var/lib/holdfast/local-*');
  assert.equal(modes, '600\n600\n');
});

test(`it settles below ${MAX_MEGABYTES} MB`, async (t) => {
  const read = `cat /proc/${await property('MainPID')}/smaps_rollup`;
  let megabytes = Number.NaN;
  await until(
    async () => {
      megabytes = Number(/^Pss: +(\d+)/m.exec(await booted.sh(read))?.[1]) / 1_024;
      return megabytes < MAX_MEGABYTES;
    },
    { everyMs: 500, what: 'the memory to settle', saw: () => megabytes },
  );
  t.diagnostic(`${megabytes.toFixed(1)} MB`);
});

test('reinstalling restarts it', async () => {
  const former = await property('MainPID');
  await booted.sh('/usr/lib/holdfast/current/install --restart');
  assert.notEqual(await property('MainPID'), former);
  assert.equal(await answer(lab.vip), 'n1');
});

test('killed while nft crashes, it leaves no redirect', async () => {
  await booted.sh(`printf '#!/bin/sh\\nkill -SEGV $$' >/run/nft; chmod +x /run/nft
    mount --bind /run/nft /usr/sbin/nft
    systemctl kill --kill-who=main --signal=KILL holdfast-local`);
  await until(async () => (await property('NRestarts')) === '1', { what: 'the restart' });
  assert.equal((await lab.client.exec(['nft', 'list', 'tables'])).stdout, '');
  await booted.sh(
    'systemctl stop holdfast-local; umount /usr/sbin/nft; systemctl start holdfast-local',
  );
});

test('killed, it is started again; stopped, it leaves nothing in the kernel', async () => {
  await booted.sh('systemctl kill --kill-who=main --signal=KILL holdfast-local');
  await until(async () => (await property('NRestarts')) === '1', { what: 'the restart' });
  await until(async () => (await answer(lab.vip)) === 'n1', { what: 'an answer' });

  const refused = await booted.exec(['/usr/lib/holdfast/current/uninstall']);
  assert.match(refused.stderr, /holdfast local leave/);
  await booted.sh('systemctl disable --now holdfast-local');
  assert.equal(await property('Result'), 'success');
  assert.equal(await booted.must(['nft', 'list', 'tables']), '');
  await booted.sh('holdfast local leave && /usr/lib/holdfast/current/uninstall');
  assert.equal(await booted.sh('ls -d /etc/holdfast /var/lib/holdfast 2>/dev/null || :'), '');
});
