/** The DNS cache, and the choice of addresses for a name. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as turn } from 'node:timers/promises';
import { silentLogger } from '../../../src/base/log.ts';
import { apiServersOf } from '../../../src/cluster/api-servers.ts';
import type { FrontendDuty } from '../../../src/cluster/assign.ts';
import { MAX_STATIC_BACKENDS } from '../../../src/cluster/spec/defaults.ts';
import { parseSpecDocument } from '../../../src/cluster/spec/parse.ts';
import type { ClusterState } from '../../../src/cluster/state/state.ts';
import { DnsCache } from '../../../src/dns/dns-cache.ts';
import {
  frontendResolver,
  pickAddress,
  resolveEndpoint,
  usableAddresses,
} from '../../../src/dns/resolve.ts';
import { FakeClock } from '../../conformance/fakes.ts';

function fixture(...names: readonly string[]) {
  const clock = new FakeClock();
  const lookups: PromiseWithResolvers<readonly string[]>[] = [];
  const changes: unknown[] = [];
  const cache = new DnsCache({
    clock,
    log: silentLogger,
    saved: new Map(),
    lookup: () => {
      const lookup = Promise.withResolvers<readonly string[]>();
      lookups.push(lookup);
      return lookup.promise;
    },
    onChange: (answers) => changes.push(answers),
  });
  cache.track(new Set(names));
  clock.advance(1);
  const wait = async (): Promise<void> => {
    await turn();
    clock.advance(60_000);
  };
  return { cache, lookups, changes, wait };
}

test('a hung DNS server occupies one thread, however many names there are', async () => {
  const { cache, lookups, wait } = fixture('a', 'b', 'c', 'd', 'e');
  cache.track(new Set(['f', 'g']));
  await wait();
  assert.equal(lookups.length, 1);

  lookups[0]?.reject(new Error('timeout'));
  await wait();
  assert.equal(lookups.length, 2);
});

test('errors, empty answers and rotated records leave the last good answer', async () => {
  const { cache, lookups, changes, wait } = fixture('a');
  for (const answer of [['10.0.0.2', '10.0.0.1'], ['10.0.0.1', '10.0.0.2'], []]) {
    lookups.at(-1)?.resolve(answer);
    await wait();
  }
  lookups.at(-1)?.reject(Object.assign(new Error('no such name'), { code: 'ENOTFOUND' }));
  await wait();

  assert.deepEqual(cache.addresses('a'), ['10.0.0.1', '10.0.0.2']);
  assert.equal(cache.error('a'), 'ENOTFOUND');
  assert.equal(changes.length, 1);
});

test('a late answer for a name that is no longer used has no effect', async () => {
  const { cache, lookups, changes, wait } = fixture('a');
  cache.track(new Set());
  lookups[0]?.resolve(['10.0.0.1']);
  await wait();

  assert.deepEqual([lookups.length, changes.length], [1, 0]);
});

test('a name stands for a routable address of the VIP’s family, never for a VIP', () => {
  assert.equal(pickAddress(['10.0.0.1', 'fd00::1'], ['fd00::100']), 'fd00::1');
  assert.equal(pickAddress(['127.0.1.1', '192.0.2.1'], ['192.0.2.100']), '192.0.2.1');
  assert.equal(pickAddress(['0.0.0.0', '10.0.0.100', 'fe80::1'], ['10.0.0.100']), null);
  assert.equal(
    resolveEndpoint('n1.test:7443', () => 'fd00::1'),
    '[fd00::1]:7443',
  );
});

/** The backends for these hosts on port 80, if every name has `records`. n1.test is a member. */
function backendsOf(
  hosts: readonly string[],
  records: readonly string[],
  type = 'tcp',
  mode = 'masquerade',
): string[] {
  const [first = null, ...others] = usableAddresses(records, ['10.0.0.100']);
  const isName = (host: string): boolean => host.endsWith('.test');
  const resolve = frontendResolver(
    [{ address: 'n1.test:7443' }],
    (host) => (isName(host) ? first : host),
    (host) => (isName(host) ? others : []),
  );
  const backends = hosts.map((address) => ({ name: `${address}:80`, address, port: 80, mode }));
  const duty: unknown = { backends, healthCheck: { type }, relay: { problem: 'none' } };
  return resolve(duty as FrontendDuty).backends.map(({ name, address }) => `${name} ${address}`);
}

test('each address of a name is a backend, once, and within the limit', () => {
  const records = ['10.0.0.1', '10.0.0.100', '10.0.0.2', 'fd00::1'];
  assert.deepEqual(backendsOf(['web.test'], records), [
    'web.test:80 10.0.0.1',
    'web.test:80/10.0.0.2 10.0.0.2',
  ]);
  assert.deepEqual(backendsOf(['web.test', '10.0.0.2'], records), [
    'web.test:80 10.0.0.1',
    '10.0.0.2:80 10.0.0.2',
  ]);
  const many = Array.from({ length: 300 }, (_, n) => `10.1.${n >> 8}.${n & 255}`);
  assert.equal(backendsOf(['web.test'], many).length, MAX_STATIC_BACKENDS);
});

test('a member, and a backend without a health check, have only one address', () => {
  const records = ['10.0.0.1', '10.0.0.2'];
  assert.deepEqual(backendsOf(['n1.test'], records), ['n1.test:80 10.0.0.1']);
  assert.deepEqual(backendsOf(['web.test'], records, 'none'), ['web.test:80 10.0.0.1']);
});

test("a direct backend has one address, because another one may be off the VIP's link", () => {
  const records = ['10.0.0.1', '192.168.9.1'];
  assert.deepEqual(backendsOf(['web.test'], records, 'tcp', 'direct'), ['web.test:80 10.0.0.1']);
});

test('workers learn each address of a name, with its own health', () => {
  const vip = '10.0.0.100';
  const backends = { static: [{ address: 'api.test', port: 6443 }] };
  const frontends = [{ name: 'kube-apiserver', vip, port: 6443, backends }];
  const { spec } = parseSpecDocument(
    { apiVersion: 'holdfast/v1', kind: 'Cluster', spec: { vips: [{ address: vip }], frontends } },
    { unsupportedDataPath: () => null },
  );
  const state: unknown = { spec, members: [] };
  const resolve = frontendResolver(
    [],
    () => '10.0.0.1',
    () => ['10.0.0.2'],
  );
  const { ports } = apiServersOf(state as ClusterState, resolve, (it) => it.address === '10.0.0.1');
  assert.deepEqual(
    ports[0]?.servers.map(({ address, ready }) => `${address} ${ready}`),
    ['10.0.0.1 false', '10.0.0.2 true'],
  );
});
