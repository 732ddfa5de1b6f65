/** A ruleset that is saved while Holdfast runs loads on a freshly booted host. Needs root. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { release, tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, afterEach, suite, test } from 'node:test';
import { savedFirewall } from '../../src/cli/doctor/saved-firewall.ts';
import { savedTables } from '../../src/linux/host/firewall-files.ts';
import { FenceRenewals } from '../../src/linux/nftables/fence-renewals.ts';
import { FenceTables } from '../../src/linux/nftables/fence-tables.ts';
import { endTableOwners } from '../../src/linux/nftables/table-owner.ts';
import { rawNow } from '../../src/linux/process/clock.ts';
import { until } from '../lab/harness/clock.ts';
import { nftVersions, pathWithNft } from '../lab/harness/nft-versions.ts';
import { layoutOf, links, writeEveryTable } from './every-table.ts';
import { enterFreshNamespace, run } from './netns.ts';

const [SHORT_LEASE_MS, LEASE_MS] = [2_000, 4_500];
const { PATH } = process.env;
const root = mkdtempSync(join(tmpdir(), 'holdfast-saved-'));
const file = join(root, 'etc/nftables.conf');
mkdirSync(join(root, 'etc'));

afterEach(() => {
  endTableOwners();
  process.env.PATH = PATH;
});
after(() => rmSync(root, { recursive: true }));

function boot({ hasLinks = true } = {}): void {
  endTableOwners();
  enterFreshNamespace();
  if (hasLinks) run(`ip link add ${links[0]} type veth peer name ${links[1]}`);
}

function save(options = ''): string {
  const listing = run(`nft ${options}list ruleset`);
  writeFileSync(file, listing);
  return listing;
}

/** How long the lease of the loaded fence lasts; 0 if the fence is closed. */
function leaseLeftMs(): number {
  const listing = run('nft list set netdev holdfast lease');
  const [, seconds = 0, millis = 0] = /expires (?:(\d+)s)?(?:(\d+)ms)?/.exec(listing) ?? [];
  return Number(seconds) * 1_000 + Number(millis);
}

for (const version of nftVersions) {
  const hasOwnedTables = version !== '0.9.8' && !release().startsWith('5.10.');

  suite(`nft ${version}`, () => {
    test('a lease that has grown since the claim loads, and lasts no longer', async () => {
      process.env.PATH = pathWithNft(version);
      boot();
      new FenceTables(!hasOwnedTables, () => undefined).installSync(layoutOf(1));
      const renewals = new FenceRenewals();
      renewals.setPriority();
      const saveWhileHolding = (): boolean => {
        renewals.open(rawNow() + SHORT_LEASE_MS);
        renewals.open(rawNow() + LEASE_MS);
        return /elements = \{ 1 timeout \w+ expires [234]s/.test(save());
      };
      await until(saveWhileHolding, { what: 'a ruleset with the longer lease' });

      boot();
      run(`nft -f ${file}`);
      assert.ok(leaseLeftMs() <= LEASE_MS);
    });

    test('every table loads, also from a stateless listing', async () => {
      process.env.PATH = pathWithNft(version);
      boot();
      const listings: string[] = [];
      for await (const _ of writeEveryTable(hasOwnedTables)) listings.push(save());
      listings.push(save('--stateless '));

      for (const listing of listings) {
        boot();
        writeFileSync(file, listing);
        run(`nft -f ${file}`);
        assert.match(run('nft list tables'), /^table netdev holdfast$/m);
      }
    });
  });
}

test("doctor's command leaves a file that loads before any interface exists", async () => {
  boot();
  const own = 'table inet holdfast_ports {\n\tchain input {\n\t\ttcp dport 7443 accept\n\t}\n}\n';
  writeFileSync(file, own);
  run(`nft -f ${file}`);
  for await (const _ of writeEveryTable(!release().startsWith('5.10.'))) save();

  const [check, ...others] = savedTables(root).map(savedFirewall);
  assert.deepEqual([check?.status, others], ['warn', []]);
  execFileSync('sh', ['-c', check?.hint?.split('`')[1] ?? 'false']);

  assert.equal(readFileSync(file, 'utf8'), own);
  assert.deepEqual(savedTables(root), []);
  boot({ hasLinks: false });
  run(`nft -f ${file}`);
});
