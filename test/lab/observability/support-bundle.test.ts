/**
 * `holdfast support-bundle` on a host whose agent serves, then as an unprivileged user, and then
 * with the agent dead and its tools gone: there is always an archive, and never a secret in it.
 */
import assert from 'node:assert/strict';
import { readdirSync, readFileSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { Cluster } from '../harness/cluster.ts';
import type { Host } from '../harness/host.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { must } from '../harness/shell.ts';

let lab: Lab;
let host: Host;
let cluster: Cluster;

before(async () => {
  lab = await createLab({ hosts: 1 });
  [host] = lab.hosts as [Host];
  cluster = await Cluster.initialise(lab, host);
  await cluster.settled();
});
after(() => lab?.close());

interface Bundle {
  /** By their names. */
  readonly files: ReadonlyMap<string, string>;
  readonly missing: readonly string[];
}

/** Runs the command behind `wrapper`, and unpacks what it wrote. */
async function bundle(name: string, wrapper: readonly string[] = []): Promise<Bundle> {
  const folder = join(host.directory, name);
  await must(['install', '-d', '-m', '1777', folder]);
  const file = join(folder, 'bundle.tar.gz');
  const argv = [host.program, 'support-bundle', file, '-o', 'json', '--data-dir', host.dataDir];
  const { code, stdout, stderr } = await host.exec([...wrapper, ...argv], { cwd: folder });
  assert.equal(code, 0, stderr);
  const told = JSON.parse(stdout) as { parts: { name: string; missing: string | null }[] };
  assert.equal(statSync(file).mode & 0o777, 0o600);
  await must(['tar', '-C', folder, '-xzf', file, '--strip-components=1']);
  const names = readdirSync(folder).filter((each) => each !== 'bundle.tar.gz');
  const files = new Map(names.map((each) => [each, readFileSync(join(folder, each), 'utf8')]));
  assert.deepEqual(names.sort(), ['contents.txt', ...told.parts.map((part) => part.name)].sort());
  assertNoSecrets([...files.values()].join('\n'));
  return {
    files,
    missing: told.parts.filter((part) => part.missing !== null).map((part) => part.name),
  };
}

/** Neither the join token, nor a line of a private key. */
function assertNoSecrets(text: string): void {
  const keys = ['ca.key', 'node.key'].map((key) =>
    readFileSync(join(host.dataDir, 'pki', key), 'utf8'),
  );
  const lines = keys
    .flatMap((key) => key.split('\n'))
    .filter((line) => /^[\w+/=]{20,}$/.test(line));
  assert.ok(lines.length >= 4);
  for (const secret of [cluster.init.token, ...lines]) assert.ok(!text.includes(secret));
}

/** What a namespace of the lab does not have. */
const unbooted = ['unit.txt', 'journal.txt'];

test("the holder's bundle has its node and kernel state", async () => {
  const { files, missing } = await bundle('holder');
  const words: Readonly<Record<string, RegExp>> = {
    'contents.txt': /^journal\.txt +- +unavailable: /m,
    'versions.txt': /^nftables v/m,
    'status.txt': new RegExp(`${lab.vip} is served by ${host.name}`),
    'status.json': /"verdict": "/,
    'doctor.txt': / warned, \d+ failed$/m,
    'spec.yaml': new RegExp(`address: ${lab.vip}`),
    'agent.yaml': /advertise: /,
    'files.txt': /^-rw------- .* ca\.key$/m,
    'events.txt': /10\.77\.0\.100/,
    'metrics.txt': /^holdfast_is_leader 1$/m,
    'addresses.txt': new RegExp(`inet ${lab.vip}/32 `),
    'routes.txt': /^10\.77\.0\.0\/24 dev eth0 /m,
    'neighbours.txt': new RegExp(`^# ip neighbour show to ${lab.vip}$`, 'm'),
    'nftables.txt': /^table netdev holdfast \{$/m,
    'programs.txt': /^eth0 ingress: program \d+, holdfast_fence, ours$/m,
    'sysctls.txt': /^net\/ipv4\/conf\/eth0\/arp_ignore = \d$/m,
  };

  assert.deepEqual(missing, unbooted);
  for (const [name, word] of Object.entries(words)) assert.match(files.get(name) ?? '', word, name);
});

test('an unprivileged user gets the public parts, and reasons for the rest', async () => {
  const nobody = ['setpriv', '--reuid=65534', '--regid=65534', '--clear-groups'];
  const { files, missing } = await bundle('nobody', nobody);

  assert.ok(missing.includes('agent.yaml'));
  assert.match(files.get('agent.yaml') ?? '', /^unavailable: .*run as root/);
  assert.match(files.get('addresses.txt') ?? '', new RegExp(`inet ${lab.vip}/32 `));
  assert.match(files.get('doctor.txt') ?? '', / failed$/m);
});

test('without the agent and nft, the bundle still has disk and host data', async () => {
  await host.killAgent();
  const hide = 'mount -t tmpfs none /usr/sbin && exec "$@"';
  const { files, missing } = await bundle('dead', ['unshare', '--mount', 'sh', '-c', hide, 'sh']);

  assert.match(files.get('nftables.txt') ?? '', /^unavailable: the program nft is not installed$/m);
  assert.match(files.get('metrics.txt') ?? '', /^unavailable: no metrics from .*: ECONNREFUSED$/m);
  assert.match(files.get('status.txt') ?? '', /the agent is not running on this host/);
  assert.match(files.get('spec.yaml') ?? '', new RegExp(`address: ${lab.vip}`));
  assert.ok(!missing.includes('doctor.txt'));
});

test('an existing file is not overwritten', async () => {
  const file = join(host.directory, 'dead/bundle.tar.gz');
  const { code, stderr } = await host.cli(['support-bundle', file]);

  assert.equal(code, 1);
  assert.match(stderr, /already exists; give another path: holdfast support-bundle FILE$/m);
});
