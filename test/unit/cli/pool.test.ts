/** The ranges and quorum loss policy that `holdfast pool add` writes, and `doctor`'s advice. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { serviceChecks } from '../../../src/cli/doctor/services.ts';
import { specToDocument } from '../../../src/cluster/spec/document.ts';
import { parseSpecDocument } from '../../../src/cluster/spec/parse.ts';
import type { PoolSpec } from '../../../src/cluster/spec/spec.ts';
import { decodeState, encodeState } from '../../../src/cluster/state/codec.ts';
import { emptyState } from '../../../src/cluster/state/state.ts';
import { command } from './world.ts';

const vips = [{ address: '10.0.0.100', interface: null, onConflict: 'defend' }] as const;
const pool = {
  name: 'p',
  addresses: ['10.0.0.200'],
  namespaces: [],
  interface: null,
  autoAssign: true,
};

/** Returns the policy that the cluster stores, the exit code and stderr. */
async function add(flags: string[], pools?: PoolSpec[]) {
  let spec = {
    ...emptyState.spec,
    vips: [...vips],
    ...(pools && { pools }),
  } as typeof emptyState.spec;
  const { code, err } = await command(['pool', 'add', 'p', '10.0.0.200', ...flags], {
    agent: {
      getSpec: async () => specToDocument({ clusterName: 'c', revision: 1, spec }),
      async applySpec({ document }) {
        const next = parseSpecDocument(document, { unsupportedDataPath: () => null }).spec;
        spec = decodeState(encodeState({ ...emptyState, spec: next })).spec;
        return { changed: true, revision: 2, changes: [], diff: [], warnings: [] } as never;
      },
    },
  });
  return { policy: spec.pools?.[0]?.onQuorumLoss, code, err };
}

test('pool add refuses a malformed selector, label or priority', async () => {
  assert.equal((await add(['--node-selector', 'a=b,c', '--node-selector', '!d'])).code, 0);
  assert.match((await add(['--node-selector', 'a>b'])).err, /must be a label selector like/);
  assert.match((await add(['--service-selector', 'a=-'])).err, /must be a label value/);
  assert.equal((await add(['--priority', '0'])).code, 2);
});

test('pool add writes keep unless it is told otherwise', async () => {
  assert.deepEqual(await add([]), { policy: 'keep', code: 0, err: '' });
  assert.equal((await add(['--on-quorum-loss', 'release'])).policy, 'release');
  assert.equal((await add(['--on-quorum-loss', 'hold'])).code, 2);
});

test("pool add warns about a range outside this host's subnets", async () => {
  const { code, err } = await add(['10.9.0.0/28']);
  assert.equal(code, 0);
  assert.match(err, /^warning: no subnet of this host contains 10.9.0.0\/28\. .*--interface/);
  assert.equal((await add(['10.9.0.0/28', '--interface', 'route:default'])).err, '');
});

test('pool add takes several interfaces and a prefix length', async () => {
  const links = ['--interface', 'eth0', '--interface', 'subnet:10.1.0.0/24'];
  assert.deepEqual(await add(links), { policy: 'keep', code: 0, err: '' });
  assert.match((await add([...links, '--spread'])).err, /interfaces: contradicts .*spread/);
  const bgp = ['--bgp-peer', 'gateway', '--bgp-as', '1', '--bgp-peer-as', '2', '--ecmp'];
  const { err } = await add([...bgp, '--aggregation-length', '/24']);
  assert.match(err, /aggregationLength: the routes for 10.0.0.200 would cover addresses outside/);
  assert.equal((await add([...bgp, '--aggregation-length-v6', '129'])).code, 2);
});

test('pool add takes a gateway for each family', async () => {
  const errorOf = async (...args: string[]): Promise<string> => (await add(args)).err;
  const both = [
    'fd00::200',
    '--interface',
    'dmz',
    '--gateway',
    '10.0.0.254/24',
    '--gateway',
    'fe80::1',
  ];
  assert.equal(await errorOf(...both), '');
  for (const text of ['router', '10.0.0.1/33', '10.0.0.1/0', '224.0.0.1', ''])
    assert.equal((await add(['--gateway', text])).code, 2, text);
  assert.match(await errorOf('--gateway', '10.0.0.200'), /is one of the pool's addresses/);
  assert.match(await errorOf('--gateway', '10.0.0.1,10.0.0.2'), /one address for each IP family/);
  assert.match(await errorOf('--gateway', 'fd00::1'), /has no IPv6 addresses/);
  const gateway = ['--gateway', '10.0.0.1'];
  assert.match(await errorOf(...gateway, '--interface', 'none'), /needs an interface/);
  assert.match(await errorOf(...gateway, '--interface', 'a', '--interface', 'b'), /name one/);
  const bgp = ['--bgp-peer', 'gateway', '--bgp-as', '1', '--bgp-peer-as', '2'];
  assert.match(await errorOf(...gateway, ...bgp), /gateway: contradicts .*announce/);
});

test('pool add warns of a gateway that is no router, and never advises route:auto with one', async () => {
  for (const [gateway, warning] of [
    ['10.0.50.0/24', /is the network address of 10\.0\.50\.0\/24/],
    ['10.0.50.255/24', /is the broadcast address/],
    ['10.0.50.1/24', /add it with `--interface` for the gateway's link/],
  ] as const) {
    const { code, err } = await add(['172.16.0.200', '--gateway', gateway]);
    assert.equal(code, 0);
    assert.match(err, warning);
    assert.doesNotMatch(err, /route:auto/);
  }
});

test('repeating pool add leaves an existing pool as it is', async () => {
  assert.deepEqual(await add([], [pool]), { policy: undefined, code: 0, err: '' });
  const released = { ...pool, onQuorumLoss: 'release' } as const;
  assert.deepEqual(await add([], [released]), { policy: 'release', code: 0, err: '' });
  assert.match((await add(['--on-quorum-loss', 'keep'], [released])).err, /already exists/);
});

test('doctor suggests a policy only for pools that have none', () => {
  const pools = [{ name: 'old' }, { name: 'new', onQuorumLoss: 'release' }];
  const status = { self: { name: 'n1' }, services: { pools, problems: [], vips: [] } };
  const checks = serviceChecks({ status: { value: status } } as unknown as Parameters<
    typeof serviceChecks
  >[0]);
  assert.deepEqual(
    checks.map(({ message }) => message),
    ['the VIPs of pool old go down whenever the quorum is lost'],
  );
});

/** Returns the addresses that are stored, or the error. */
async function typed(line: string): Promise<readonly string[] | string> {
  let spec: typeof emptyState.spec = { ...emptyState.spec, vips: [...vips] };
  const { err } = await command(['pool', 'add', 'p', ...line.split(' ')], {
    agent: {
      getSpec: async () => specToDocument({ clusterName: 'c', revision: 1, spec }),
      async applySpec({ document }) {
        ({ spec } = parseSpecDocument(document, { unsupportedDataPath: () => null }));
        return { changed: true, revision: 2, changes: [], diff: [], warnings: [] } as never;
      },
    },
  });
  return spec.pools?.[0]?.addresses ?? err;
}

test('pool add accepts spaces around commas and hyphens', async () => {
  assert.deepEqual(await typed('192.0.2.1, 192.0.2.3 ,192.0.2.5'), [
    '192.0.2.1',
    '192.0.2.3',
    '192.0.2.5',
  ]);
  assert.deepEqual(await typed('192.0.2.1 - 192.0.2.9 192.0.2.16/28'), [
    '192.0.2.1 - 192.0.2.9',
    '192.0.2.16/28',
  ]);
});

test('pool add names what is wrong with a range', async () => {
  for (const line of ['192.0.2.1–192.0.2.9', '192.0.2.1 – 192.0.2.9'])
    assert.match(`${await typed(line)}`, /contains the dash "–"/);
  assert.match(
    `${await typed('192.0.2.9-192.0.2.1')}`,
    /higher address first; write 192.0.2.1-192.0.2.9/,
  );
  assert.match(`${await typed('192.0.2.1 -')}`, /must be an address/);
  assert.match(`${await typed(',')}`, /at least one address/);
});
