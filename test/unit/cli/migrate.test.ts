/** `holdfast migrate` as it is typed, with the old tools' files in a folder of the test. */
import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { parseYaml } from '../../../src/cli/yaml.ts';
import { parseSpecDocument } from '../../../src/cluster/spec/parse.ts';
import { requireAccepted } from '../../../src/migration/cli/review.ts';
import {
  type MigrationRecord,
  readMigration,
  removeMigration,
  writeMigration,
} from '../../../src/migration/record.ts';
import { blocker, type Remark } from '../../../src/migration/source.ts';
import { command } from './world.ts';

const folder = mkdtempSync(join(tmpdir(), 'holdfast-migrate-'));
after(() => rmSync(folder, { recursive: true, force: true }));

function file(name: string, text: string): string {
  const path = join(folder, name);
  writeFileSync(path, text);
  return path;
}

mkdirSync(join(folder, 'conf.d'));
file(
  'conf.d/one.conf',
  `vrrp_instance one {
  interface eth0
  virtual_router_id 51
  authentication {
    auth_type PASS
    auth_pass hunter2
  }
  virtual_ipaddress {
    10.0.0.100
  }
  notify /bin/true
}
`,
);
const keepalived = file('keepalived.conf', 'include conf.d/*.conf\n');
const haproxy = file(
  'haproxy.cfg',
  'listen api\n mode tcp\n bind *:8443\n server a 10.0.0.11:6443 check\n',
);

test('plan prints a valid spec, with its findings as comments', async () => {
  const args = ['migrate', 'plan', '--keepalived', keepalived, '--haproxy', haproxy];
  const { code, out, err } = await command(args);
  assert.equal(code, 0, err);
  const parsed = parseYaml(out);
  assert.ok(parsed.ok);
  const { spec } = parseSpecDocument(parsed.value, { unsupportedDataPath: () => null });
  assert.equal(spec.frontends[0]?.port, 8443);
  assert.match(out, /^# .*conf\.d\/one\.conf:11 +notify /m);
  assert.match(out, /^# .*holdfast init --vip 10\.0\.0\.100 --beside/m);
  assert.match(err, /^BLOCKING .*one\.conf:11 +notify /m, 'also seen if the output is redirected');
  assert.ok(!(out + err).includes('hunter2'));
});

test('plan as JSON has the document, what is left, and the steps', async () => {
  const { out } = await command(['migrate', 'plan', '--keepalived', keepalived, '-o', 'json']);
  const { document, remarks, steps } = JSON.parse(out);
  assert.equal(document.spec.vips[0].address, '10.0.0.100');
  assert.partialDeepStrictEqual(remarks, [{ line: 11, what: 'notify', blocking: true }]);
  assert.equal(steps[2].command, 'holdfast migrate run');
  assert.ok(!out.includes('hunter2'));
});

test('run prints the findings, and stops at a blocking one until it is accepted', async () => {
  const args = ['migrate', 'run', '--keepalived', keepalived, '--haproxy', haproxy];
  const { code, err } = await command([...args, '--accept', 'one.conf:1', '--data-dir', folder]);
  assert.equal(code, 1);
  assert.match(err, /^BLOCKING .*one\.conf:11 +notify /m);
  assert.match(err, /nothing was changed.*--accept one\.conf:11$/m);
  const remarks = [blocker({ file: '/etc/a.conf', line: 3 }, 'notify', 'no scripts')];
  for (const id of ['all', 'a.conf:3', '/etc/a.conf:3']) requireAccepted(remarks, [id]);
});

const refused: readonly (readonly [args: readonly string[], code: number, why: RegExp])[] = [
  [['--haproxy', haproxy], 1, /HAProxy, but no tool that holds a VIP.*--keepalived/],
  [['--keepalived', join(folder, 'none')], 1, /cannot be read: it does not exist/],
  [['--keepalived', keepalived, '--kube-vip', haproxy], 2, /select one with its flag/],
  [['--keepalived', keepalived, '--haproxy', haproxy, '--set', 'x'], 2, /NAME=VALUE/],
  [['--kube-vip', file('bad.yaml', 'a: [\n')], 1, /bad\.yaml, line \d/],
];

test('plan reports unreadable input in one line', async () => {
  for (const [args, code, why] of refused) {
    const outcome = await command(['migrate', 'plan', ...args]);
    assert.equal(outcome.code, code, outcome.err);
    assert.match(outcome.err, why);
    assert.equal(outcome.err.trim().split('\n').length, 1);
  }
});

test('rollback and finish do nothing without a migration', async () => {
  for (const word of ['rollback', 'finish']) {
    const { code, err } = await command(['migrate', word, '--data-dir', join(folder, 'none')]);
    assert.equal(code, 1);
    assert.match(err, /no migration is in progress on this host; begin with/);
  }
});

test('a migration is recorded, and the contents of a corrupt record are not printed', () => {
  const paths = { dataDir: join(folder, 'data') };
  const record: MigrationRecord = {
    version: 1,
    phase: 'begun',
    vips: ['10.0.0.100'],
    elections: [],
    lease: null,
    left: [],
    files: { keepalived, haproxy: null, kubeVip: null },
  };
  assert.equal(readMigration(paths), null);
  writeMigration(paths, record);
  writeMigration(paths, { ...record, phase: 'taken' });
  assert.equal(readMigration(paths)?.phase, 'taken');
  writeFileSync(join(paths.dataDir, 'migration.json'), '{"password": "hunter2"');
  assert.throws(
    () => readMigration(paths),
    (error: unknown) => !String(error).includes('hunter2') && /cannot be read/.test(String(error)),
  );
  removeMigration(paths);
  assert.equal(readMigration(paths), null);
});

test("a MetalLB pool outside this host's subnets asks for its interface", async () => {
  const blockers = async (range: string, advertisement: object): Promise<string[]> => {
    const items = [
      { kind: 'IPAddressPool', metadata: { name: 'dmz' }, spec: { addresses: [range] } },
      { kind: 'L2Advertisement', metadata: { name: 'all' }, spec: advertisement },
    ];
    const path = file('metallb.json', JSON.stringify({ kind: 'List', items }));
    const { out } = await command(['migrate', 'plan', '--metallb', path, '-o', 'json']);
    const { remarks } = JSON.parse(out) as { remarks: Remark[] };
    return remarks.filter(({ blocking }) => blocking).map(({ what, why }) => `${what}: ${why}`);
  };
  for (const range of ['10.0.50.0/28', 'fd50::200/120']) {
    assert.match((await blockers(range, {})).join(), /^pool dmz: no subnet .*`interfaces`/);
    assert.deepEqual(await blockers(range, { interfaces: ['bond0.50'] }), []);
  }
  assert.deepEqual(await blockers('10.0.0.200/29', {}), []);
});
