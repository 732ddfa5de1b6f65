/**
 * A host's life with Holdfast: installed, upgraded under a running agent, reset, uninstalled. In
 * the end the host is what it was before, in the kernel, in its settings and on disk.
 */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { fileURLToPath } from 'node:url';
import type { StatusDocument } from '../../../src/cluster/status/document.ts';
import { ApiServer, apiServerPort } from '../harness/api-server.ts';
import { Booted } from '../harness/booted.ts';
import { until } from '../harness/clock.ts';
import type { InitResult } from '../harness/cluster.ts';
import type { Host } from '../harness/host.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { must, type Outcome } from '../harness/shell.ts';
import type { EditableSpec } from '../harness/spec.ts';

const packaging = fileURLToPath(new URL('../../../packaging', import.meta.url));

/** Not the kernel's defaults, so that restoring defaults instead would be detected. */
const settings = [
  'net.ipv4.ip_forward=1',
  'net.ipv4.conf.all.accept_redirects=0',
  'net.ipv4.conf.eth0.send_redirects=1',
  'net.ipv4.conf.all.arp_announce=1',
  'net.ipv6.conf.all.forwarding=0',
];

/** The host state that must be unchanged after uninstalling. */
const looks = {
  rules: 'nft list ruleset',
  qdiscs: 'tc qdisc show dev eth0',
  filters: 'tc filter show dev eth0 ingress 2>&1; tc filter show dev eth0 egress 2>&1',
  // A new address is tentative until DAD completes.
  addresses: "ip -o address | sed 's/ tentative//'",
  'routing rules': 'ip rule; ip -6 rule',
  settings: "sysctl -a -r '^net[.]ipv[46][.](conf|ip_forward)' 2>/dev/null",
} as const;

const files =
  'find /usr/bin /usr/lib/holdfast /usr/lib/systemd /etc /var/lib /var/cache -xdev 2>/dev/null |' +
  ' sort';

interface Machine {
  exec(argv: readonly string[]): Promise<Outcome>;
}

async function shell(machine: Machine, command: string): Promise<string> {
  return (await machine.exec(['sh', '-c', command])).stdout;
}

async function stateOf(machine: Machine): Promise<Readonly<Record<string, string>>> {
  const seen: Record<string, string> = {};
  for (const [what, command] of Object.entries(looks)) seen[what] = await shell(machine, command);
  return seen;
}

let lab: Lab;
let booted: Booted;
let one: Host;
let two: Host;
let init: InitResult;
/** The second host's state before `join`, which already probes the fences. */
let untouched: Readonly<Record<string, string>>;

before(async () => {
  lab = await createLab({ hosts: 2 });
  [one, two] = lab.hosts as [Host, Host];
  [booted] = await Promise.all([Booted.boot(one), ApiServer.startAll([two])]);
  for (const machine of [booted, two]) {
    const { code, stderr } = await machine.exec(['sysctl', '-qw', ...settings]);
    assert.equal(code, 0, stderr);
  }
  untouched = await stateOf(two);
});
after(() => lab?.close());

const install = () => booted.must([process.execPath, join(packaging, 'install.ts')]);
const uninstall = () => booted.exec([process.execPath, join(packaging, 'host/uninstall.ts')]);

let pristine: { readonly files: string; readonly state: Readonly<Record<string, string>> };

test('an unused installation is removed completely', async () => {
  const { code, stderr } = await uninstall();

  assert.equal(code, 0, stderr);
  pristine = { files: await shell(booted, files), state: await stateOf(booted) };
  assert.doesNotMatch(pristine.files, /holdfast/);
  await install();
});

/** The kernel's path is what changes most of a host. */
async function forwardInTheKernel(): Promise<void> {
  const document = (await booted.json(['holdfast', 'get', 'spec'])) as {
    spec: EditableSpec & { frontends: { backends: unknown }[] };
  };
  for (const frontend of document.spec.frontends) {
    frontend.backends = { static: [{ address: two.address, port: apiServerPort }] };
  }
  const input = JSON.stringify(document);
  await booted.must(['holdfast', 'apply', '-f', '-', '--yes'], { input });
  await until(
    async () => {
      const { frontends } = (await booted.json(['holdfast', 'status'])) as StatusDocument;
      return frontends[0]?.dataPath === 'nftables';
    },
    { everyMs: 200, what: 'the path through the kernel' },
  );
}

test('after a file upgrade, the running agent still admits and renews', async () => {
  init = (await booted.json(['holdfast', 'init', '--vip', lab.vip])) as InitResult;
  await booted.must(['systemctl', 'enable', '--now', 'holdfast']);
  await forwardInTheKernel();

  const said = await install();

  assert.match(
    said,
    /one host at a time, the\s+followers first and the holder of the address last/,
  );
  const { token, caHash } = init;
  await two.must([
    ...['join', `${one.address}:7443`, '--token', token, '--ca-hash', caHash],
    ...['--name', two.name],
  ]);
  await booted.must(['holdfast', 'cert', 'renew']);
  await booted.must(['systemctl', 'restart', 'holdfast']);
  await install();
  const versions = await booted.must(['ls', '/usr/lib/holdfast/versions']);
  assert.equal(versions.trim().split('\n').length, 2, 'what nobody runs any more has gone');
});

test('an installation below DESTDIR runs, and uninstalls without a trace', async () => {
  const root = join(one.directory, 'package');
  const env = { DESTDIR: root };
  await must([process.execPath, join(packaging, 'install.ts')], { env });
  assert.match(await must([join(root, 'usr/bin/holdfast'), 'version']), /\d/);

  await must([process.execPath, join(packaging, 'host/uninstall.ts')], { env });
  assert.equal((await must(['find', root, '-not', '-type', 'd'])).trim(), '');
});

test('a host that has left is not asked to leave again, and a reset leaves no trace', async () => {
  await two.startAgent();
  await until(async () => (await two.exec(['nft', 'list', 'tables'])).stdout.includes('holdfast'), {
    what: 'the rules of an agent',
  });
  await two.must(['leave']);
  // Nothing of what cleans up after an agent has run.
  await two.killAgent();

  const refused = await two.cli(['reset']);
  assert.equal(refused.code, 1);
  assert.match(refused.stderr, /nothing was changed; it has left its cluster: repeat with --yes/);
  await two.must(['reset', '--yes']);

  assert.deepEqual(await stateOf(two), untouched);
  assert.equal(await shell(two, `ls -A '${two.dataDir}' 2>/dev/null`), '');
});

test('a support bundle has the unit and its log, but not its environment', async () => {
  const [folder, file] = ['/run/systemd/system/holdfast.service.d', '/run/bundle.tar.gz'];
  const dropIn = '[Service]\nEnvironment="PROXY_LOGIN=hunter2"\n';
  await booted.must(['mkdir', '-p', folder]);
  await booted.must(['tee', `${folder}/proxy.conf`], { input: dropIn });
  await booted.must(['systemctl', 'daemon-reload']);
  await booted.must(['holdfast', 'support-bundle', file]);
  const text = await booted.must(['tar', '-xzOf', file]);
  await booted.must(['rm', '-r', folder, file]);
  await booted.must(['systemctl', 'daemon-reload']);

  for (const word of [/ agent\.ready /, /^ExecStart=.* agent$/m, /^ActiveState=active$/m]) {
    assert.match(text, word);
  }
  assert.match(text, /^Environment=\[removed\]$/m);
  assert.ok(!text.includes('hunter2') && !text.includes(init.token));
});

test('while there is a node, nothing is uninstalled', async () => {
  const { code, stderr } = await uninstall();

  assert.equal(code, 1);
  assert.match(stderr, /this host is still a member .*nothing was done/);
  assert.equal((await booted.must(['systemctl', 'is-active', 'holdfast'])).trim(), 'active');
});

test('uninstalling restores the host to its original state', async () => {
  await booted.must(['systemctl', 'disable', '--now', 'holdfast']);
  const said = await booted.must(['holdfast', 'reset', '--yes']);
  assert.match(said, /^restored net\.ipv4\.conf\.eth0\.send_redirects=1$/m);
  const { code, stderr } = await uninstall();

  assert.equal(code, 0, stderr);
  assert.deepEqual(await stateOf(booted), pristine.state);
  assert.equal(await shell(booted, files), pristine.files);
});
