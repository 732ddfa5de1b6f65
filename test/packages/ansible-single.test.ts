/** The Ansible role on a single host, whose agent the cluster can never spare. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import type { Booted } from '../lab/harness/booted.ts';
import { until } from '../lab/harness/clock.ts';
import { createLab, type Lab } from '../lab/harness/lab.ts';
import { Ansible, type Play } from './ansible.ts';
import { bootAll, packages, statusOn } from './debian.ts';

const [removedVip, addedVip] = ['10.77.0.101', '10.77.0.102'];

let lab: Lab;
let host: Booted;
let ansible: Ansible;

before(async () => {
  lab = await createLab({ hosts: 1 });
  [host] = (await bootAll(lab)) as [Booted];
  ansible = await Ansible.prepare(lab, [host]);
});
after(() => lab?.close());

function play(once: object = {}, ...flags: readonly string[]): Play {
  const variables = {
    holdfast_vips: `${lab.vip},${removedVip}`,
    holdfast_packages: packages,
    holdfast_init_args: ['--now'],
    // On a cluster in use, this would need holdfast_allow_interruption.
    holdfast_spec: { frontends: [{ name: 'kube-apiserver', healthCheck: { path: '/livez' } }] },
    holdfast_join_args: ['--http-listen', '0.0.0.0:7444'],
  };
  return { groups: { holdfast: lab.hosts }, variables: { ...variables, ...once }, flags };
}

/** Leaves nftables only in a repository of which apt has no list yet. */
const withoutNftables = `set -e
mkdir -p /srv/repository/nftables/DEBIAN /srv/repository/nftables/usr/sbin
cd /srv/repository
cp /usr/sbin/nft nftables/usr/sbin
dpkg -s nftables | grep -E '^(Package|Version|Architecture|Maintainer|Description):' > control
cp control nftables/DEBIAN
dpkg-deb --build nftables nftables.deb
{ cat control; echo Filename: ./nftables.deb; echo Size: $(stat -c %s nftables.deb); } > Packages
echo SHA256: $(sha256sum < nftables.deb | cut -d ' ' -f 1) >> Packages
echo 'deb [trusted=yes] file:/srv/repository ./' > /etc/apt/sources.list
dpkg --purge nftables
rm -r /var/lib/apt/lists/*`;

/** Holds dpkg's lock, as unattended-upgrades does, until the unit `upgrades` is stopped. */
async function lockDpkg(): Promise<void> {
  const program = `import fcntl, signal
file = open('/var/lib/dpkg/lock-frontend', 'w')
fcntl.lockf(file, fcntl.LOCK_EX)
open('/run/locked', 'w')
signal.pause()`;
  await host.must(['systemd-run', '--unit', 'upgrades', 'python3', '-c', program]);
  await until(async () => (await host.exec(['test', '-e', '/run/locked'])).code === 0, {
    what: 'the lock',
  });
}

test('a fresh host without package lists and nftables is served once dpkg is free', async () => {
  await host.sh(withoutNftables);
  await lockDpkg();
  let hasEnded = false;
  const playing = ansible.run(play()).finally(() => {
    hasEnded = true;
  });
  const attempts = async (): Promise<number> =>
    Number(await host.sh("journalctl -o cat | grep -c 'Invoked with.* deb=/'"));
  await until(async () => hasEnded || (await attempts()) > 1, { everyMs: 500, what: 'a retry' });
  await host.sh('systemctl stop upgrades');
  const { code, output } = await playing;
  assert.equal(code, 0, output);
  assert.match(output, /RETRYING/);
  await host.sh('nft --version');
});

test('a new cluster gets its settings, although --now has started its agent', async () => {
  await host.sh('ss -Hltn | grep -F 0.0.0.0:7444');
  assert.match(await host.sh('holdfast get spec'), /path: \/livez/);
});

test('--check passes while the agent is stopped', async () => {
  await host.sh('systemctl stop holdfast');
  const { code, output, changes } = await ansible.run(play({}, '--check'));
  await host.sh('systemctl start holdfast');
  assert.deepEqual([code, changes], [0, [1]], output);
});

test('without a record of its last run, the role does not bring a removed VIP back', async () => {
  await host.sh('rm /etc/holdfast/ansible.json');
  await until(async () => (await statusOn(host)).self.role === 'leader', { what: 'a leader' });
  await host.sh(`holdfast vip remove ${removedVip} --yes`);
  await ansible.must(play({ holdfast_vips: `${lab.vip},${removedVip},${addedVip}` }));
  const addresses = (await statusOn(host)).vips.map(({ address }) => address);
  assert.deepEqual(addresses, [lab.vip, addedVip]);
});

test('the role shows every mistake in its variables', async () => {
  const frontends = [{ name: 'kube-api-server', prefer: 'local' }];
  const { code, output } = await ansible.run(play({ holdfast_spec: { frontends } }));
  assert.notEqual(code, 0);
  assert.match(output, /\[kube-api-server\].port: is missing.*name one of: kube-apiserver/s);
});
