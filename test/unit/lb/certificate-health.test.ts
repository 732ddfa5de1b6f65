/** Which API servers get clients when their certificates differ. */
import assert from 'node:assert/strict';
import { X509Certificate } from 'node:crypto';
import { once } from 'node:events';
import { readFile } from 'node:fs/promises';
import { createServer } from 'node:https';
import type { AddressInfo } from 'node:net';
import { test } from 'node:test';
import { defaultHealthCheck } from '../../../src/cluster/spec/defaults.ts';
import { summarizeCertificate } from '../../../src/lb/health/certificates.ts';
import { afterProbe, type Health, healthStates, UNKNOWN } from '../../../src/lb/health/health.ts';
import { createProber } from '../../../src/lb/health/probe.ts';
import { createCa, type KeyPair } from './api-certificates.ts';
import { ManualClock } from './manual-clock.ts';

const [vip, dnsName] = ['10.0.0.100', 'api.example'];
const thresholds = { rise: 1, fall: 1 };
const [ca, otherCa] = [await createCa(), await createCa()];
const good = await ca.issue([vip, dnsName]);
const expired = await ca.issue([vip, dnsName], -1);
const withoutVip = await ca.issue([dnsName]);
const withoutName = await ca.issue([vip]);
const foreign = await otherCa.issue([vip, dnsName]);

function up({ certificate: pem }: KeyPair, isVerified = false): Health {
  const inspection = { vip, dnsName, isVerified, wallNowMs: Date.now() };
  const certificate = summarizeCertificate(new X509Certificate(pem), inspection);
  const result = { acceptsTcp: true, healthy: true, reason: '200 OK', certificate };
  return afterProbe(UNKNOWN, result, thresholds);
}

function stopped(pair: KeyPair): Health {
  return afterProbe(up(pair), { acceptsTcp: false, healthy: false, reason: 'refused' }, thresholds);
}

const cases: Readonly<Record<string, readonly [readonly Health[], string, RegExp?]>> = {
  'one has expired': [[up(good), up(good), up(expired)], 'up up down', /expired at 20/],
  'one lacks the VIP': [[up(good), up(good), up(withoutVip)], 'up up down', /lacks 10.0.0.100/],
  "one lacks the VIP's name": [[up(good), up(good), up(withoutName)], 'up up down', /lacks api/],
  'only one has the VIP': [[up(good), up(withoutVip), up(withoutVip)], 'up up up', /lacks 10.0/],
  'one of two has the VIP': [[up(good), up(withoutVip)], 'up up', /lacks 10.0.0.100/],
  'most have the VIP, and one is down': [[stopped(good), up(good), up(withoutVip)], 'down up down'],
  'one is from another CA': [[up(good), up(good), up(foreign)], 'up up down', /another CA/],
  'a good one is down meanwhile': [[stopped(good), up(good), up(foreign)], 'down up down'],
  'all lack the VIP': [[up(withoutVip), up(withoutVip)], 'up up'],
  'all have expired': [[up(expired), up(expired)], 'degraded degraded', /expired/],
  'each lacks another name': [[up(withoutVip), up(withoutName)], 'up up', /lacks api.example/],
  'no CA has a majority': [[up(good), up(foreign)], 'degraded degraded', /another CA/],
  'only a bad one runs': [[stopped(good), up(expired)], 'down degraded'],
  'the cluster was created again': [[stopped(good), stopped(good), up(foreign)], 'down down up'],
  'the check trusts both CAs': [[up(good, true), up(good, true), up(foreign, true)], 'up up up'],
};

for (const [name, [healths, expected, lastReason = /./]] of Object.entries(cases)) {
  test(`the API servers' states if ${name}`, () => {
    const states = healthStates(healths.map((health) => ({ draining: false, health })));
    assert.equal(states.map(({ state }) => state).join(' '), expected);
    for (const { state, usable } of states) assert.equal(usable, state !== 'down');
    assert.match(states.at(-1)?.reason ?? '', lastReason);
  });
}

test('probes notice a certificate that is replaced without a restart', async (t) => {
  const server = createServer({ cert: good.certificate, key: good.key }, (_, reply) => reply.end());
  await once(server.listen(0, '127.0.0.1'), 'listening');
  t.after(() => {
    server.close();
    server.closeAllConnections();
  });
  const clock = new ManualClock();
  const prober = createProber(
    { ...defaultHealthCheck, apiVip: vip },
    { clock, readFile: (path) => readFile(path, 'utf8') },
  );
  const target = { address: '127.0.0.1', port: (server.address() as AddressInfo).port };
  const probe = async () =>
    (await prober(target, new AbortController().signal, 'any connection')).certificate;

  const first = await probe();
  assert.deepEqual(first?.lacks, []);
  await clock.advance(10_000);
  assert.equal(await probe(), first);
  server.setSecureContext({ cert: withoutVip.certificate, key: withoutVip.key });
  assert.equal(await probe(), first);
  await clock.advance(10_000);
  assert.deepEqual((await probe())?.lacks, [vip]);
});
