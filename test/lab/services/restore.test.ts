/** The restore guide as printed, for the only voter of a cluster with Services and speakers. */
import assert from 'node:assert/strict';
import { existsSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { defined } from '../../../src/base/assert.ts';
import { until } from '../harness/clock.ts';
import type { Host } from '../harness/host.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { untilHealthy } from '../harness/service.ts';
import { journalOf, RollbackSite } from './rollback-site.ts';

const guide = readFileSync(
  new URL('../../../docs/guides/backup-restore.md', import.meta.url),
  'utf8',
);
const section = defined(/^## Restore a snapshot\n.*?^## /ms.exec(guide)?.[0], 'the section');

let lab: Lab;
let site: RollbackSite;
let file: string;
let [n1, n2, n3] = [] as unknown as [Host, Host, Host];

before(async () => {
  lab = await createLab({ hosts: 4, ipv6: true });
  [n1, n2, n3] = [lab.host('n1'), lab.host('n2'), lab.host('n3')];
  file = join(lab.directory, 'cluster.snap');
  site = await RollbackSite.form(lab, 'speaker');
  await site.exposeLocal('local', 2);
  await site.cluster.expose('web', [4]);
  await site.untilServed({ web: 'n\\d' });
});
after(() => lab?.close());

function linesFor(prompt: string): string[] {
  return [...section.matchAll(new RegExp(`^ *${prompt}# (.*)$`, 'gm'))].map(
    ([, line = '']) => line,
  );
}

/** The lab has no systemd, and its hosts have neither a name nor a kubeconfig of their own. */
async function run(host: Host, line: string): Promise<string> {
  if (line.startsWith('systemctl ')) {
    await (line.includes(' stop ') ? host.stopAgent() : host.startAgent());
    return '';
  }
  const args = line.replace('cluster.snap', file).split(' ').slice(1);
  if (/^holdfast (join|snapshot restore) /.test(line)) args.push('--name', host.name);
  return host.must(args, { env: { KUBECONFIG: site.cluster.api.kubeconfig } });
}

/** Checks after every command that a client is served. Returns what `restore` has printed. */
async function followGuide(): Promise<string> {
  const published = await site.published();
  const outputs: string[] = [];
  for (const line of linesFor('node1')) {
    outputs.push(await run(n1, line));
    await site.untilServed({ web: 'n\\d', local: 'n2' });
  }
  const joinLine = defined(/^holdfast join .*/m.exec(outputs.join(''))?.[0], 'a join command');
  for (const host of [n2, n3]) {
    for (const line of linesFor('worker1')) {
      await run(host, line.startsWith('holdfast join') ? joinLine.replace(' --now', '') : line);
      await site.untilServed({ web: 'n\\d' });
    }
    await site.untilServed({ local: 'n2' });
  }
  await untilHealthy([n1, n2, n3]);
  assert.deepEqual(await site.published(), published);
  return defined(outputs[1], 'the output of restore');
}

function caOf({ dataDir }: Host): string {
  return readFileSync(join(dataDir, 'pki/ca.crt'), 'utf8');
}

test("a damaged log is set aside, and a speaker's copy replaces a missing backup", async () => {
  const ca = caOf(n1);
  await n1.killAgent();
  const journal = journalOf(n1);
  writeFileSync(journal, readFileSync(journal).fill(0x55, 100, 200));
  for (const command of ['agent', 'status', 'doctor']) {
    const { stdout, stderr } = await n1.cli([command]);
    assert.match(stdout + stderr, /damaged.*do not reset.*snapshot restore.*snapshot save/s);
  }
  await n3.must(['snapshot', 'save', file]);

  const printed = await followGuide();
  const [, aside = ''] = /damaged Raft log is now in (\S+)\./.exec(printed) ?? [];
  assert.deepEqual(readdirSync(aside).sort(), ['identity', 'log']);
  assert.match(printed, /kubernetes set.*speakers last.*--role speaker/s);
  assert.equal(caOf(n1), ca);
});

test('on an empty host, an old allocation does not take the address of another Service', async () => {
  await n1.must(['snapshot', 'save', file]);
  const { web: [former = ''] = [] } = await site.published();
  const path = '/api/v1/namespaces/default/services/web';
  await site.cluster.api.call('PATCH', path, { spec: { loadBalancerIP: '10.77.0.203' } });
  await until(async () => (await site.published()).web?.[0] === '10.77.0.203', {
    what: 'the requested address',
  });
  await site.cluster.expose('late', [4], { spec: { loadBalancerIP: former } });
  await site.untilServed({ late: 'n\\d' });
  await site.cluster.api.call('PATCH', path, { spec: { loadBalancerIP: null } });
  await n1.killAgent();
  await n1.must(['reset', '--yes']);
  assert.equal(existsSync(n1.dataDir), false);

  await followGuide();
  await site.untilServed({ late: 'n\\d' });
});

test('a voter whose log was deleted keeps its CA', async () => {
  const ca = caOf(n1);
  await n1.must(['snapshot', 'save', file]);
  await n1.stopAgent();
  rmSync(join(n1.dataDir, 'raft'), { recursive: true });
  await n1.must(['snapshot', 'restore', file, '--yes']);
  await n1.startAgent();
  await site.observer.waitForHolder(lab.vip);
  assert.equal(caOf(n1), ca);
});
