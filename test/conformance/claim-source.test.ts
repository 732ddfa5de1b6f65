/** Claim detection on the real kernel reports claims of the VIPs, and nothing else. */
import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { setTimeout as pause } from 'node:timers/promises';
import { systemClock } from '../../src/base/clock.ts';
import { ConflictListeners } from '../../src/linux/packets/claim-source.ts';
import { rawNow } from '../../src/linux/process/clock.ts';
import { arpProbe, encodeArp, gratuitousArp } from '../../src/vip/arp.ts';
import { unsolicitedClaimant } from '../../src/vip/frames.ts';
import { neighborProbe, unsolicitedAdvertisement } from '../../src/vip/ndp.ts';
import type { VipPlacement } from '../../src/vip/ports.ts';
import { until } from '../lab/harness/clock.ts';
import { addNamespace, cable, enterFreshNamespace, inNamespace, run } from './netns.ts';
import { Wire } from './wire.ts';

const rival = '02:aa:00:00:00:01';
const vips: readonly VipPlacement[] = [
  { address: '10.77.0.100', interface: 'eth0' },
  { address: '10.77.0.101', interface: 'eth0' },
  { address: 'fd77::100', interface: 'eth0' },
  { address: 'fd77::101', interface: 'eth0' },
];

enterFreshNamespace();
const peer = addNamespace('peer');
cable('eth0', peer, { v4: '10.77.0', v6: 'fd77' });
const source = new ConflictListeners(systemClock(rawNow), unsolicitedClaimant);
let wire = inNamespace(peer, () => new Wire('eth0'));
const heard: string[] = [];
after(() => {
  source.close();
  wire.close();
});

function listen(to = vips): void {
  source.listen(to, ({ address, mac }) => heard.push(`${address} at ${mac}`));
}

/** The detected claimants once there are `count`, or after a delay if none is expected. */
async function said(frames: readonly Uint8Array[], count: number): Promise<string[]> {
  heard.length = 0;
  for (const frame of frames) assert.ok(wire.send(frame));
  if (count === 0) await pause(120);
  else await until(() => heard.length >= count, { what: `${count} claims`, saw: () => heard });
  return [...heard];
}

const claims = vips.flatMap(({ address }) =>
  address.includes(':')
    ? [unsolicitedAdvertisement(address, rival)]
    : gratuitousArp(address, rival).slice(0, 1),
);

test('every claim of every VIP is detected', async () => {
  listen();

  assert.deepEqual(
    (await said(claims, claims.length)).sort(),
    vips.map((vip) => `${vip.address} at ${rival}`),
  );
  // A request for another address also claims the VIP if the VIP is its sender.
  const asks = { operation: 'request', senderMac: rival, targetMac: rival } as const;
  const question = encodeArp({ ...asks, senderAddress: '10.77.0.101', targetAddress: '10.77.0.1' });
  assert.deepEqual(await said([question], 1), [`10.77.0.101 at ${rival}`]);
});

test('claims are detected among any number of VIPs', async () => {
  for (const length of [120, 1_000]) {
    const more = Array.from({ length }, (_, at) => [
      `10.78.${at >> 8}.${at & 0xff}`,
      `fd77::1:${at}`,
    ]);
    listen([...vips, ...more.flat().map((address) => ({ address, interface: 'eth0' }))]);
    const heardOf = await said([...gratuitousArp('10.77.0.102', rival), ...claims], claims.length);
    assert.deepEqual(
      heardOf.sort(),
      vips.map((vip) => `${vip.address} at ${rival}`),
    );
  }
  listen();
});

test('probes, probe replies and claims of other addresses are ignored', async () => {
  const answer = {
    operation: 'reply',
    senderMac: rival,
    senderAddress: '10.77.0.100',
    targetMac: rival,
    targetAddress: '0.0.0.0',
  } as const;

  assert.deepEqual(
    await said(
      [
        arpProbe('10.77.0.100', rival),
        neighborProbe('fd77::100', rival),
        encodeArp(answer),
        ...gratuitousArp('10.77.0.102', rival),
        unsolicitedAdvertisement('fd78::100', rival),
      ],
      0,
    ),
    [],
  );
});

test('listen() stops reporting the VIPs that were removed', async () => {
  listen(vips.slice(1, 3));
  assert.deepEqual((await said(claims, 2)).sort(), [
    `10.77.0.101 at ${rival}`,
    `fd77::100 at ${rival}`,
  ]);

  listen([]);
  assert.deepEqual(await said(claims, 0), []);
});

test('forget() discards pending frames, but not later ones', async () => {
  listen();
  heard.length = 0;
  for (const frame of claims) assert.ok(wire.send(frame));
  source.forget();
  await pause(120);
  assert.deepEqual(heard, []);

  assert.equal((await said(claims, claims.length)).length, claims.length);
});

test('claims are detected again after an interface was down or recreated', async () => {
  listen();
  run('ip link set eth0 down');
  await pause(50);
  run('ip link set eth0 up');
  assert.equal((await said(claims, claims.length)).length, claims.length);

  wire.close();
  run('ip link del eth0');
  listen();
  cable('eth0', peer, { v4: '10.77.0', v6: 'fd77' });
  wire = inNamespace(peer, () => new Wire('eth0'));
  listen();
  assert.equal((await said(claims, claims.length)).length, claims.length);
});

test('ordinary traffic is filtered out', async () => {
  listen();
  heard.length = 0;
  run('ping -q -c 50 -i 0.002 10.77.0.2');
  run('ping -q -6 -c 50 -i 0.002 fd77::2');
  await pause(50);

  assert.deepEqual(heard, []);
});
