/** PROXY protocol, allow-lists, backup servers and check ports: the spec and the pure parts. */
import assert from 'node:assert/strict';
import { BlockList } from 'node:net';
import { test } from 'node:test';
import fc from 'fast-check';
import { systemClock } from '../../../src/base/clock.ts';
import { formatIp } from '../../../src/base/ip.ts';
import { silentLogger } from '../../../src/base/log.ts';
import { prng } from '../../../src/base/prng.ts';
import { sameSpec } from '../../../src/cluster/spec/diff.ts';
import { specToDocument } from '../../../src/cluster/spec/document.ts';
import { parseSpecDocument } from '../../../src/cluster/spec/parse.ts';
import type { Spec } from '../../../src/cluster/spec/spec.ts';
import { decodeCommand, encodeCommand } from '../../../src/cluster/state/codec.ts';
import { sourceCheck } from '../../../src/lb/allowed-sources.ts';
import { unsupportedDataPath } from '../../../src/lb/data-path.ts';
import { withStandby } from '../../../src/lb/health/backups.ts';
import { afterProbe, healthStates, UNKNOWN } from '../../../src/lb/health/health.ts';
import { Access } from '../../../src/lb/kernel/access.ts';
import { checkHeader, proxyHeader } from '../../../src/lb/proxy-protocol.ts';
import { memberOf, newBackend } from '../../../src/lb/worker/backend.ts';

const vip = '10.0.0.100';
const server = { name: 'a', address: '10.0.0.1', port: 80, weight: 1, mode: 'masquerade' } as const;
const backups = [1, 2].map((port) => ({ address: '10.0.0.1', port, backup: true }));

function specWith(fields: object): Spec {
  const spec = { vips: [{ address: vip }], frontends: [{ name: 'web', vip, port: 80, ...fields }] };
  const document = { apiVersion: 'holdfast/v1', kind: 'Cluster', spec };
  return parseSpecDocument(document, { unsupportedDataPath }).spec;
}

test('each option survives the log and an export', () => {
  for (const fields of [
    { proxyProtocol: 'v1' },
    { proxyProtocol: 'v2', healthCheck: { proxyProtocol: false } },
    { allowedSources: ['10.1.2.3/8', 'FD00::1'] },
    { backends: { static: backups } },
    { backends: { allBackups: true } },
    { protocol: 'udp', healthCheck: { type: 'http', port: 8080 } },
  ]) {
    const spec = specWith(fields);
    const command = { type: 'set-spec', spec, expectedRevision: null } as const;
    assert.deepEqual(decodeCommand(encodeCommand(command)), command);
    const exported = specToDocument({ clusterName: 'test', revision: 1, spec });
    assert.deepEqual(parseSpecDocument(exported, { unsupportedDataPath }).spec, spec);
  }
});

test('options that cannot work are refused', () => {
  const cases: [object, RegExp][] = [
    ...['relay', 'nftables', 'ipvs', 'http', 'none'].map((dataPath): [object, RegExp] => [
      { dataPath, proxyProtocol: 'v2' },
      /proxyProtocol: dataPath \w+ does not support it; use auto or proxy/,
    ]),
    [{ protocol: 'udp', proxyProtocol: 'v2' }, /protocol: udp/],
    [{ healthCheck: { proxyProtocol: true } }, /requires/],
    [{ allowedSources: [] }, /allowedSources/],
    [{ allowedSources: null }, /allowedSources/],
    [{ allowedSources: ['10.0.0.0/33'] }, /must be an IP address or a CIDR/],
    [{ allowedSources: ['::/0'] }, /has no IPv4 entry/],
    [{ allowedSources: [vip], dataPath: 'none' }, /does not support/],
    [{ backends: { static: backups }, dataPath: 'relay' }, /does not support/],
    [{ backends: { static: backups }, healthCheck: { type: 'none' } }, /detects no failure/],
    [{ healthCheck: { type: 'none', port: 1 } }, /healthCheck.port: contradicts/],
  ];
  for (const [fields, message] of cases) assert.throws(() => specWith(fields), message);
});

test('reordering backups changes the spec', () => {
  const reversed = specWith({ backends: { static: backups.toReversed() } });
  assert.equal(sameSpec(specWith({ backends: { static: backups } }), reversed), false);
});

test('a backup waits for the first probe of the primary', () => {
  const health = afterProbe(
    UNKNOWN,
    { acceptsTcp: true, healthy: true, reason: '' },
    { rise: 1, fall: 1 },
  );
  const primary = newBackend({ ...server, draining: false }, 0);
  const all = [primary, { ...primary, desired: { ...primary.desired, backup: true }, health }];
  assert.equal(withStandby(all, healthStates(all.map(memberOf)), false)[1]?.standby, true);
});

test('PROXY headers carry both ports, and a v2 check is LOCAL', () => {
  const [from, to] = [
    { address: '192.0.2.1', port: 0xabcd },
    { address: vip, port: 443 },
  ];
  const signature = '0d0a0d0a000d0a515549540a';
  assert.equal(String(proxyHeader('v1', from, to)), `PROXY TCP4 192.0.2.1 ${vip} 43981 443\r\n`);
  assert.equal(
    proxyHeader('v2', from, to)?.toString('hex'),
    `${signature}2111000cc00002010a000064abcd01bb`,
  );
  assert.equal(checkHeader('v2', from, to).toString('hex'), `${signature}20000000`);
});

test('an allow-list agrees with BlockList', () => {
  for (const [length, family] of [
    [4, 'ipv4'],
    [16, 'ipv6'],
  ] as const) {
    const bytes = fc.uint8Array({ minLength: length, maxLength: length, min: 1 });
    const property = fc.property(
      bytes,
      fc.nat(length * 8),
      fc.nat(length * 8 - 1),
      (network, prefix, bit) => {
        const client = formatIp(
          network.map((byte, at) => (at === bit >> 3 ? byte ^ (1 << (bit % 8)) : byte)),
        );
        const reference = new BlockList();
        reference.addSubnet(formatIp(network), prefix, family);
        return (
          sourceCheck([`${formatIp(network)}/${prefix}`])?.(client) ===
          reference.check(client, family)
        );
      },
    );
    fc.assert(property, { seed: 1 });
  }
  assert.equal(sourceCheck(['10.0.0.0/8'])?.('::ffff:10.0.0.1'), true);
  assert.equal(sourceCheck(['0.0.0.0/0', '::/0'])?.(''), false);
});

test('without its filter, only a restricted frontend loses its backends', async () => {
  const access = new Access({
    clock: systemClock(),
    random: prng(1),
    log: silentLogger,
    sourceFilter: () => Promise.reject(new Error('nft failed')),
    onChange: () => undefined,
  });
  const open = {
    name: 'web',
    address: vip,
    port: 80,
    protocol: 'tcp',
    scheduler: 'round-robin',
    backends: [server],
  } as const;
  const plans = await access.guard([open, { ...open, allowedSources: [vip] }]);
  assert.deepEqual(
    plans.map(({ backends }) => backends.length),
    [1, 0],
  );
});

test('the Host header of a check survives the log and an export', () => {
  const spec = specWith({ healthCheck: { type: 'http', host: 'shop.test:8080', port: 81 } });
  const command = { type: 'set-spec', spec, expectedRevision: null } as const;
  assert.deepEqual(decodeCommand(encodeCommand(command)), command);
  const exported = specToDocument({ clusterName: 'test', revision: 1, spec });
  assert.deepEqual(parseSpecDocument(exported, { unsupportedDataPath }).spec, spec);
  assert.throws(() => specWith({ healthCheck: { type: 'tcp', host: 'a' } }), /host: contradicts/);
  for (const host of ['', 'http://shop.test', 'a\r\nb: c'])
    assert.throws(() => specWith({ healthCheck: { host } }), /must be a host name/);
});
