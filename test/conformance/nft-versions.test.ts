/** What Holdfast writes with one version of nft, every other version can list. Needs root. */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { afterEach, test } from 'node:test';
import { endTableOwners, KEPT_TABLE } from '../../src/linux/nftables/table-owner.ts';
import { nftProgram, nftVersions, pathWithNft } from '../lab/harness/nft-versions.ts';
import { readSources } from '../tidy/source.ts';
import { links, writeEveryTable } from './every-table.ts';
import { enterFreshNamespace, run } from './netns.ts';

const { PATH } = process.env;
/** From the source, so that a new table cannot be left out. An `OLD_TABLE` is only ever removed. */
const tableNames = new Set([
  'holdfast',
  ...readSources(['src/linux']).flatMap(({ text }) =>
    [...text.matchAll(/(?<!OLD_)TABLE = \W(?:\$\{TABLE\}|(?:\w+ )?holdfast)(_\w+)/g)].map(
      ([, suffix]) => `holdfast${suffix}`,
    ),
  ),
]);

function freshHost(): void {
  enterFreshNamespace();
  run(`ip link add ${links[0]} type veth peer name ${links[1]}`);
}

afterEach(() => {
  endTableOwners();
  process.env.PATH = PATH;
});

function list(program: string, what: string, ...options: string[]): string {
  const { status, signal, stdout, stderr } = spawnSync(program, [...options, 'list ruleset'], {
    encoding: 'utf8',
    maxBuffer: 2 ** 26,
  });
  assert.deepEqual([status, signal], [0, null], `${options} after ${what}: ${signal} ${stderr}`);
  return stdout;
}

for (const writer of nftVersions) {
  for (const reader of nftVersions) {
    test(`nft ${reader} lists every table that nft ${writer} has written`, async () => {
      freshHost();
      const program = nftProgram(reader);
      process.env.PATH = pathWithNft(writer);
      const hasOwnedTables = writer !== '0.9.8';
      let listing = '';
      for await (const step of writeEveryTable(hasOwnedTables)) {
        listing = list(program, step);
        // As kube-proxy does.
        JSON.parse(list(program, step, '--json'));
      }
      const listed = [...listing.matchAll(/^table \w+ (\w+)/gm)].map(([, name]) => name);
      const expected = [...tableNames].filter((name) => hasOwnedTables || name !== KEPT_TABLE);
      assert.deepEqual(new Set(listed), new Set(expected));
    });
  }
}

test('all versions write the same rules and elements', async () => {
  const results: string[][] = [];
  for (const writer of nftVersions) {
    freshHost();
    process.env.PATH = pathWithNft(writer);
    const tables: string[] = [];
    for await (const step of writeEveryTable(false)) {
      tables.push(...list(nftProgram('1.1.3'), step, '--stateless').split(/^table /m));
    }
    // With 0.9.8, the fence has no egress hook.
    results.push(tables.filter((table) => !table.startsWith('netdev')));
  }
  for (const result of results) assert.deepEqual(result, results.at(-1));
});
