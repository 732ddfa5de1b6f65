/** DHCP leases against an in-memory server, in virtual time. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import fc from 'fast-check';
import { type DhcpRequest, noLan } from '../../../src/cluster/state/lan.ts';
import { DhcpClient } from '../../../src/lan/dhcp/client.ts';
import { decodeReply, encodeRequest, type Reply } from '../../../src/lan/dhcp/frames.ts';
import { Leases } from '../../../src/lan/dhcp/leases.ts';
import type { DhcpSocket } from '../../../src/linux/packets/dhcp-socket.ts';
import type { ProbeRequest } from '../../../src/vip/ports.ts';
import { ManualClock } from '../lb/manual-clock.ts';
import { emptyConfig, link } from './fixtures.ts';

const [discover, offer, request, decline, ack, nak, release] = [1, 2, 3, 4, 5, 6, 7];
const [bootp, options] = [42, 282];
const web: DhcpRequest = {
  clientId: 'web',
  pool: 'lan',
  service: 'default/web',
  interface: '',
  address: '',
  isFixed: false,
};

function replyTo(frame: Uint8Array, address: string, tail: Iterable<number>): Buffer {
  const reply = Buffer.of(...frame.subarray(0, options), ...tail);
  reply[bootp] = 2;
  reply.set(address.split('.').map(Number), bootp + 16);
  return reply;
}

class Fixture {
  readonly clock = new ManualClock();
  readonly sent: number[] = [];
  readonly server = { isUp: true, host: 1, address: '10.0.0.50', answer: ack, seconds: 60 };
  readonly config = { ...emptyConfig, reserved: ['10.0.0.2'] };
  /** MACs that answer ARP for every address. */
  users: string[] = [];
  canCommit = true;
  /** The answers to the next messages; null for none. */
  script: (number | null)[] = [];
  leases = this.start();

  constructor(...leases: DhcpRequest[]) {
    this.config.wanted = { leases, mappings: [] };
  }

  get bound(): string[] {
    return this.leases.records().flatMap(({ isBound, address }) => (isBound ? [address] : []));
  }

  start(): Leases {
    const { clock } = this;
    const probe = async (_: string, { addresses }: ProbeRequest) =>
      new Map(addresses.map((address) => [address, this.users]));
    return new Leases({
      clock,
      config: () => this.config,
      connect: ({ clientId }) =>
        new DhcpClient({ clock, open: () => this.#open(), arp: { probe } }, link, clientId),
      onChange: () => undefined,
    });
  }

  async run(seconds: number): Promise<void> {
    for (let second = 0; second < seconds; second++) {
      this.leases.step();
      await this.clock.advance(1_000);
      if (this.canCommit) this.config.committed = { ...noLan, leases: this.leases.records() };
    }
  }

  #open(): DhcpSocket {
    const replies: Buffer[] = [];
    const send = (frame: Uint8Array): void => {
      const { isUp, host, address, answer, seconds } = this.server;
      this.sent.push(frame[options + 2] ?? 0);
      const [type = this.sent.at(-1) === discover ? offer : answer] = this.script.splice(0, 1);
      if (type === null) return;
      const tail = [53, 1, type, 54, 4, 10, 0, 0, host, 51, 4, 0, 0, 0, seconds];
      if (isUp) replies.push(replyTo(frame, address, tail));
    };
    return { send, receive: () => replies.splice(0), close: () => undefined };
  }
}

test('a lease is renewed at half its time, and ends on time without a server', async () => {
  const fixture = new Fixture(web);
  await fixture.run(32);
  assert.deepEqual(fixture.sent, [discover, request, request]);
  fixture.server.isUp = false;
  await fixture.run(59);
  assert.deepEqual(fixture.bound, ['10.0.0.50']);
  await fixture.run(1);
  assert.deepEqual(fixture.bound, []);
});

test('a new leader asks the server before it trusts its wall clock', async () => {
  for (const isUp of [true, false]) {
    const fixture = new Fixture(web);
    await fixture.run(1);
    await fixture.clock.advance(3_600_000);
    fixture.server.isUp = isUp;
    fixture.leases = fixture.start();
    await fixture.run(6);
    assert.equal(fixture.bound.length, isUp ? 1 : 0);
    assert.equal(fixture.sent.lastIndexOf(discover), 0);
  }
});

test('only the server that granted a lease can end it', async () => {
  for (const host of [1, 9]) {
    const fixture = new Fixture(web);
    await fixture.run(1);
    Object.assign(fixture.server, { host, answer: nak });
    await fixture.run(32);
    assert.equal(fixture.bound.length, host === 1 ? 0 : 1);
  }
});

test("on a pool's new interface, a lease ends only if another network answers", async () => {
  const otherNetwork = { host: 9, address: '10.0.0.99' };
  for (const [server, address] of [
    [otherNetwork, '10.0.0.99'],
    [{}, '10.0.0.50'],
    [{ isUp: false }, '10.0.0.50'],
  ] as const) {
    const fixture = new Fixture(web);
    fixture.server.seconds = 250;
    await fixture.run(1);
    Object.assign(fixture.server, server);
    fixture.config.wanted = { leases: [{ ...web, interface: 'eth1' }], mappings: [] };
    await fixture.run(30);
    assert.deepEqual(fixture.bound, [address]);
    assert.equal(fixture.sent.includes(discover, 1), Object.keys(server).length > 0);
  }
});

test("on a pool's new interface, a lease outlasts a server that misses the renewal", async () => {
  const fixture = new Fixture(web);
  fixture.server.seconds = 250;
  await fixture.run(1);
  fixture.script = Array.from({ length: 7 }, () => null);
  fixture.config.wanted = { leases: [{ ...web, interface: 'eth1' }], mappings: [] };
  for (let second = 0; second < 30; second++) {
    await fixture.run(1);
    assert.deepEqual(fixture.bound, ['10.0.0.50']);
  }
  assert.deepEqual(fixture.sent.slice(-2), [discover, request]);
});

test('a NAK to an INIT-REBOOT request ends the lease only if it is repeated', async () => {
  const lostRebindings = [null, null, nak];
  for (const [script, bound] of [
    [lostRebindings, 1],
    [[...lostRebindings, null, nak], 0],
  ] as const) {
    const fixture = new Fixture(web);
    await fixture.run(1);
    fixture.script = [...script];
    await fixture.run(33);
    assert.deepEqual([fixture.script, fixture.bound.length], [[], bound]);
    assert.equal(fixture.sent.lastIndexOf(discover), 0);
  }
});

test('a release waits until the address is unused and the removal is committed', async () => {
  const fixture = new Fixture(web);
  await fixture.run(1);
  Object.assign(fixture.config, { wanted: noLan, inUse: fixture.bound });
  await fixture.run(3);
  fixture.config.inUse = [];
  fixture.canCommit = false;
  await fixture.run(3);
  assert.deepEqual(fixture.sent, [discover, request]);
  fixture.canCommit = true;
  await fixture.run(3);
  assert.deepEqual(fixture.sent, [discover, request, release]);
  assert.ok(fixture.leases.isIdle);
});

test('a Service gives up an unused lease whose address has become a VIP', async () => {
  const fixture = new Fixture(web);
  await fixture.run(1);
  Object.assign(fixture.config, { reserved: fixture.bound, inUse: fixture.bound });
  fixture.server.address = '10.0.0.51';
  await fixture.run(3);
  assert.deepEqual(fixture.bound, ['10.0.0.50']);
  fixture.config.inUse = [];
  await fixture.run(4);
  assert.deepEqual(fixture.sent, [discover, request, release, discover, request]);
  assert.deepEqual(fixture.bound, ['10.0.0.51']);
});

test('unusable offers are refused with the reason', async () => {
  for (const [server, problem] of [
    [{ address: '10.0.0.1' }, /its own address/],
    [{ address: '10.0.0.2' }, /already uses/],
    [{ address: '10.0.0.255' }, /not a host address/],
    [{ address: '192.0.2.1' }, /no subnet of eth0/],
    [{ seconds: 1 }, /under 10 s/],
  ] as const) {
    const fixture = new Fixture(web);
    Object.assign(fixture.server, server);
    await fixture.run(11);
    assert.deepEqual(fixture.bound, []);
    assert.match(fixture.leases.records()[0]?.problem ?? '', problem);
  }
});

test('declines are 10 s apart, and a minute after the tenth', async () => {
  const fixture = new Fixture(web);
  fixture.users = ['02:00:00:00:00:99'];
  const times: number[] = [];
  for (let second = 0; times.length < 11 && second < 600; second++) {
    await fixture.run(1);
    if (fixture.sent.splice(0).includes(decline)) times.push(second);
  }
  const gaps = times.slice(1).map((time, index) => time - (times[index] ?? 0));
  assert.ok(Math.min(...gaps) >= 10 && (gaps[9] ?? 0) >= 60, String(gaps));
  assert.deepEqual(fixture.bound, []);
});

test('a VIP takes over an address in use, but regains a lost one only from a member', async () => {
  const vip = { ...web, pool: '', address: '10.0.0.50', isFixed: true };
  const [member, other] = ['02:00:00:00:00:02', '02:00:00:00:00:99'];
  const fixture = new Fixture(vip);
  fixture.config.memberMacs = [member];
  fixture.users = [member, other];
  await fixture.run(1);
  assert.deepEqual(fixture.bound, [vip.address]);
  fixture.server.answer = nak;
  await fixture.run(32);
  fixture.server.answer = ack;
  await fixture.run(40);
  assert.deepEqual(fixture.bound, []);
  assert.match(fixture.leases.records()[0]?.problem ?? '', new RegExp(`in use by ${other}`));
  fixture.users = [member];
  await fixture.run(40);
  assert.deepEqual(fixture.bound, [vip.address]);
  assert.ok(!fixture.sent.includes(decline));
});

test('two clients never bind one address, and a VIP binds only its own', async () => {
  const vip = { ...web, clientId: 'vip', pool: '', address: '10.0.0.9', isFixed: true };
  const fixture = new Fixture(vip, web, { ...web, clientId: 'other' });
  await fixture.run(11);
  assert.deepEqual(
    fixture.leases.records().map(({ isBound }) => isBound),
    [false, true, false],
  );
});

test('any reply decodes to nothing or to short, printable text', () => {
  const sent = { type: 'request', xid: 7, clientId: 'web', address: '', server: '' } as const;
  const frame = encodeRequest(sent, '02:00:00:00:00:01');
  const property = fc.property(
    fc.uint8Array({ size: 'max', maxLength: 400 }),
    fc.nat(700),
    (bytes, length) => {
      const reply = replyTo(frame, '0.0.0.0', [53, 1, nak, 54, 4, 10, 0, 0, 1, 56, ...bytes]);
      assert.equal(decodeReply(reply, sent)?.type, 'nak');
      assert.match(decodeReply(reply.subarray(0, length), sent)?.message ?? '', /^[ -~]{0,80}$/);
      assert.equal(decodeReply(reply, { ...sent, xid: 8 }), null);
      assert.equal(decodeReply(reply, { ...sent, clientId: 'other' }), null);
      assert.equal(decodeReply(Buffer.from(bytes), sent), null);
    },
  );
  fc.assert(property, { seed: 1, numRuns: 300 });
});

/** Decodes a reply whose fields `options`, `file` and `sname` begin with these bytes. */
function decodeFields(tail: number[], file: number[] = [], sname: number[] = []): Reply | null {
  const sent = { type: 'request', xid: 7, clientId: 'web', address: '', server: '' } as const;
  const reply = replyTo(encodeRequest(sent, '02:00:00:00:00:01'), '10.0.0.50', [...tail, 255]);
  reply.set([...file, 255], bootp + 108);
  reply.set([...sname, 255], bootp + 44);
  return decodeReply(reply, sent);
}

const ackOfServer = [53, 1, ack, 54, 4, 10, 0, 0, 1];
const anHour = [51, 4, 0, 0, 14, 16];

test('options are read from the fields that the overload option names, and only those', () => {
  const renewal = [58, 4, 0, 0, 0, 90];
  const times = (overload: number[]): unknown => {
    const reply = decodeFields([...ackOfServer, ...overload], anHour, renewal);
    return [reply?.leaseSeconds, reply?.renewalSeconds];
  };
  assert.deepEqual(times([52, 1, 1]), [3_600, 0]);
  assert.deepEqual(times([52, 1, 2]), [0, 90]);
  assert.deepEqual(times([52, 1, 3]), [3_600, 90]);
  assert.deepEqual(times([]), [0, 0]);
  assert.equal(decodeFields([52, 1, 1], ackOfServer)?.server, '10.0.0.1');
});

test('the parts of a split option are joined in the order options, file, sname', () => {
  assert.equal(decodeFields([...ackOfServer, 51, 3, 0, 0, 14, 51, 1, 16])?.leaseSeconds, 3_600);
  const text = (part: string): number[] => [56, part.length, ...Buffer.from(part)];
  const reply = decodeFields(
    [53, 1, nak, 52, 1, 3, 54, 1, 10, ...text('no ')],
    [54, 2, 0, 0, ...text('such ')],
    [54, 1, 7, ...text('lease')],
  );
  assert.deepEqual([reply?.server, reply?.message], ['10.0.0.7', 'no such lease']);
});

test('an option that a server repeats whole still counts', () => {
  const reply = decodeFields([...ackOfServer, ...anHour, ...ackOfServer, ...anHour]);
  assert.deepEqual([reply?.type, reply?.server, reply?.leaseSeconds], ['ack', '10.0.0.1', 3_600]);
});
