/** Hosts without apt: the archive on a bare Debian, and npm from a git URL. */
import assert from 'node:assert/strict';
import { mkdtempDisposable } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { root } from '../../packaging/bundle.ts';
import { Cluster } from '../lab/harness/cluster.ts';
import { createLab } from '../lab/harness/lab.ts';
import { must } from '../lab/harness/shell.ts';
import { bootAll, holderAmong, packages } from './debian.ts';
import { Typist, typedLines } from './typed.ts';

test('the archive does it on hosts without apt', async () => {
  await using lab = await createLab({ hosts: 3 });
  const hosts = await bootAll(lab);
  const typist = new Typist(hosts, packages);
  const readme = typedLines('README.md').filter(({ line }) => !line.startsWith('apt '));
  for (const host of hosts) {
    await host.sh('rm $(command -v apt apt-get dpkg)');
    const unpack = `tar -xzf ${packages}/holdfast-*.tar.gz -C /root && /root/holdfast-*/install`;
    assert.match(await host.sh(unpack), /^installed /);
    await host.sh('rm -r /root/holdfast-*');
  }

  for (const each of readme) await typist.type(each);
  for (const { line } of readme.filter(({ host }) => host === 'node2')) {
    await typist.type({ host: 'node3', line });
  }
  await holderAmong(hosts, 3);

  const [, , third] = hosts;
  await third?.sh('systemctl disable --now holdfast && holdfast reset --yes');
  await third?.sh('/usr/lib/holdfast/current/uninstall');
  assert.equal(await third?.sh('find / -xdev -path /proc -prune -o -name "*holdfast*" -print'), '');
});

/** A repository of what stands here, committed or not. */
async function publish(origin: string): Promise<void> {
  const list = 'git ls-files -z --cached --others --exclude-standard --deduplicate';
  const copy = `${list} | tar -c --null --ignore-failed-read -T - | tar -x -C "$0"`;
  const commit = 'git init -q && git add -A && git -c user.name=lab -c user.email=lab@localhost';
  await must(['mkdir', origin]);
  await must(['sh', '-c', copy, origin], { cwd: root });
  await must(['sh', '-c', `${commit} commit -q -m sources`], { cwd: origin });
}

test('npm installs it from a git URL, with its own Node.js, and it does its job', async () => {
  await using temporary = await mkdtempDisposable(join(tmpdir(), 'holdfast-npm-'));
  const origin = join(temporary.path, 'origin');
  await publish(origin);
  const prefix = join(temporary.path, 'prefix');
  const install = ['npm', 'install', '-g', '--prefix', prefix, `git+file://${origin}`];
  await must(install, { timeoutMs: 600_000 });
  const program = join(prefix, 'bin/holdfast');
  assert.match(await must([program, 'unit']), new RegExp(`ExecStart=${prefix}/lib/.* agent`));

  await using lab = await createLab({ hosts: 3, program });
  const cluster = await Cluster.form(lab);
  const { vips, members } = await cluster.settled();
  assert.equal(members.length, 3);
  assert.notEqual(vips[0]?.holder ?? null, null);
});
