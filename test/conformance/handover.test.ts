/** The responder's side of connection handover, frame by frame. Needs root. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { connect, createServer, type Socket } from 'node:net';
import { after, type TestContext, test } from 'node:test';
import { defined } from '../../src/base/assert.ts';
import { parseIp } from '../../src/base/ip.ts';
import { atOnce } from '../../src/base/slices.ts';
import { interfaceIndex } from '../../src/linux/libc.ts';
import { UNIT_RIGHTS, withRights } from '../../src/linux/process/capabilities.ts';
import { rawNow } from '../../src/linux/process/clock.ts';
import { ebpfResponders } from '../../src/linux/responder/responder.ts';
import { parseMac } from '../../src/vip/arp.ts';
import { probeCodec } from '../../src/vip/frames.ts';
import { until } from '../lab/harness/clock.ts';
import { dropUnknownFlows } from '../lab/harness/cni-rules.ts';
import { chosenHop } from './fake-responder.ts';
import { addNamespace, cable, enterFreshNamespace, inNamespace, macOf, run } from './netns.ts';
import { answerKind, Wire } from './wire.ts';

const [FIN, SYN, RST, ACK] = [0x01, 0x02, 0x04, 0x10];
const HOST = '10.77.0.1';
const NEXT = '02:00:00:00:00:77';
const families = [
  { vip: '10.77.0.200', client: '10.77.0.2', ttlAt: 22 },
  { vip: 'fd77::200', client: 'fd77::2', ttlAt: 21 },
] as const;

enterFreshNamespace();
const peer = addNamespace('peer');
cable('eth0', peer, { v4: '10.77.0', v6: 'fd77' });
const [mac, peerMac] = [macOf('eth0'), inNamespace(peer, () => macOf('eth0'))];
const wire = inNamespace(peer, () => new Wire('eth0'));
const server = new Wire('eth0');
const { handovers, spreads, egress } = withRights(UNIT_RIGHTS, ebpfResponders.create);
after(() => {
  wire.close();
  server.close();
});

function checksum(header: Buffer): number {
  let sum = 0;
  for (let at = 0; at < header.length; at += 2) sum += header.readUInt16BE(at);
  return 0xffff - (sum % 0xffff || 0xffff);
}

for (const { vip, client, ttlAt } of families) {
  const addresses = Buffer.concat([client, vip].map((it) => defined(parseIp(it), it)));
  const isV4 = addresses.length === 8;

  /** `connection` fills both ports. */
  const segment = (connection: number, flags: number, ttl = 64): Buffer => {
    const start = isV4
      ? [0x45, 0, 0, 40, 0, 0, 0, 0, ttl, 6, 0, 0]
      : [0x60, 0, 0, 0, 0, 20, 6, ttl];
    const ip = Buffer.concat([Buffer.from(start), addresses]);
    if (isV4) ip.writeUInt16BE(checksum(ip), 10);
    const tcp = Buffer.alloc(20);
    tcp.writeUInt32BE(connection, 0);
    tcp.set([0x50, flags], 12);
    const type = Buffer.from(isV4 ? [0x08, 0x00] : [0x86, 0xdd]);
    return Buffer.concat([parseMac(mac), parseMac(peerMac), type, ip, tcp]);
  };

  /** The same segment from the server. */
  const reply = (connection: number, flags: number): Buffer => {
    const frame = segment(connection, flags);
    const swap = (at: number, bytes: number): void => {
      const first = Buffer.from(frame.subarray(at, at + bytes));
      frame.copyWithin(at, at + bytes, at + 2 * bytes).set(first, at + bytes);
    };
    const tcpAt = frame.length - 20;
    swap(0, 6);
    swap(tcpAt - addresses.length, addresses.length / 2);
    swap(tcpAt, 2);
    return frame;
  };

  /** The frames that the host sends. The reply to a probe marks the end of the wait. */
  const sentAfter = async (frames: readonly Buffer[]): Promise<Buffer[]> => {
    wire.take();
    for (const frame of [...frames, probeCodec.question(HOST, peerMac)]) wire.send(frame);
    const seen: Buffer[] = [];
    const hasReply = (): boolean => {
      seen.push(...wire.take());
      return seen.some((frame) => answerKind(HOST, frame) !== null);
    };
    await until(hasReply, { what: "the host's own reply" });
    return seen;
  };
  const isFor = (host: string, frame: Buffer): boolean =>
    frame.subarray(0, 6).equals(parseMac(host));
  const passedOn = async (...frames: Buffer[]): Promise<Buffer[]> =>
    (await sentAfter(frames)).filter((frame) => isFor(NEXT, frame));

  /** Counts the segments that reach this host's own stack, which would reset them. */
  const deliveryCounter = (t: TestContext): (() => number) => {
    const chain = 'chain c { type filter hook prerouting priority raw; tcp sport 0 counter drop; }';
    run(`nft table inet delivered { ${chain}; }`);
    t.after(() => run('nft delete table inet delivered'));
    return () => Number(/packets (\d+)/.exec(run('nft list table inet delivered'))?.[1]);
  };

  const begin = (): void =>
    withRights(UNIT_RIGHTS, () => {
      handovers.track(vip, { index: interfaceIndex('eth0'), mac });
      assert.ok(handovers.forward(vip, { next: NEXT }));
    });

  test(`${vip}: only connections whose SYN went elsewhere are forwarded`, async () => {
    begin();
    const own = [SYN, ACK, ACK, FIN | ACK, ACK].map((flags) => segment(1, flags));
    assert.deepEqual(await passedOn(...own), []);
    const expected = segment(2, ACK, 15);
    expected.set([...parseMac(NEXT), ...parseMac(mac)]);
    assert.deepEqual(await passedOn(segment(2, ACK)), [expected]);
    handovers.untrack(vip);
    assert.deepEqual(await passedOn(segment(2, ACK)), []);
  });

  test(`${vip}: the sender and the hops made choose among the next hosts, as in the fake`, async (t) => {
    begin();
    const countDelivered = deliveryCounter(t);
    const [second, other] = ['02:00:00:00:00:02', '02:00:00:00:00:03'];
    const hosts = [NEXT, second, other];
    const exceptions = [
      { maxHops: 0, to: other },
      { from: { host: other, maxHops: 1 }, to: null },
      { from: { host: NEXT, maxHops: 1 }, maxHops: 2, to: null },
      { from: { host: second, maxHops: 3 }, to: null },
    ];
    const [past, future] = [rawNow(), rawNow() + 3_600_000];
    const cases = [{ next: NEXT }, { next: NEXT, second }].flatMap((usual) => [
      usual,
      ...[past, future].flatMap((until) =>
        exceptions.map((it) => ({ ...usual, exception: { ...it, until } })),
      ),
    ]);
    for (const hops of cases) {
      handovers.forward(vip, hops);
      for (const sender of [peerMac, ...hosts]) {
        for (const [made, ttl] of [64, 15, 14, 13].entries()) {
          const frame = segment(2, ACK, ttl);
          frame.set(parseMac(sender), 6);
          const sent = await sentAfter([frame]);
          assert.deepEqual(
            hosts.filter((host) => sent.some((it) => isFor(host, it))),
            hosts.filter((host) => host === chosenHop(hops, made, sender, rawNow())),
            JSON.stringify({ hops, sender, made }),
          );
        }
      }
    }
    assert.equal(countDelivered(), 0, 'a packet that is not passed on is dropped');
    await sentAfter([segment(2, ACK, 12)]);
    assert.equal(countDelivered(), 1, 'unless it has made all its hops');
  });

  test(`${vip}: the kernel ends a drop on time, without the agent`, async () => {
    begin();
    const endsAt = rawNow() + 500;
    handovers.forward(vip, { next: NEXT, exception: { maxHops: 0, to: null, until: endsAt } });
    const isPassedOn = async (): Promise<boolean> => (await passedOn(segment(2, ACK))).length > 0;
    await until(isPassedOn, { what: 'the end of the drop' });
    // A time daemon may make the kernel's clock run faster than the agent's.
    assert.ok(rawNow() > endsAt - 50, 'the drop has not ended early');
  });

  test(`${vip}: a client's unknown connection is dropped until the table is ready`, async (t) => {
    const countDelivered = deliveryCounter(t);
    const isDelivered = async (frame: Buffer): Promise<boolean> => {
      const before = countDelivered();
      assert.deepEqual(await passedOn(frame), []);
      return countDelivered() > before;
    };
    const link = { index: interfaceIndex('eth0'), mac };
    const ownPlan = { epoch: 0, hasAffinity: false, macs: [mac], slots: new Uint8Array(0) };
    const uses = [
      { table: handovers, ttls: [15, 12], finish: () => handovers.forward(vip, null) },
      { table: spreads, ttls: [240, 12], finish: () => spreads.setPlan(vip, ownPlan) },
    ];
    for (const { table, ttls, finish } of uses) {
      withRights(UNIT_RIGHTS, () => table.track(vip, link));
      for (const ttl of [64, 255]) assert.ok(!(await isDelivered(segment(2, ACK, ttl))));
      for (const ttl of ttls) assert.ok(await isDelivered(segment(2, ACK, ttl)), 'from a member');
      for (const flags of [SYN, ACK]) assert.ok(await isDelivered(segment(1, flags)), 'a new one');
      finish();
      assert.ok(await isDelivered(segment(2, ACK)));
      table.untrack(vip);
    }
  });

  test(`${vip}: the reset that clears a server's TIME_WAIT follows its SYN`, async () => {
    begin();
    const reset = segment(6, RST);
    reset.writeUInt32BE(2 ** 31, reset.length - 16);
    assert.deepEqual(await passedOn(segment(6, SYN), reset), []);
    assert.equal((await passedOn(segment(7, RST))).length, 1);
  });

  test(`${vip}: a connection that the server resets is freed`, async () => {
    begin();
    await passedOn(...[8, 9].flatMap((it) => [segment(it, SYN), segment(it, ACK)]));
    for (const frame of [reply(8, RST | ACK), reply(9, ACK)]) server.send(frame);
    // A packet that was on its way does not record it again.
    assert.deepEqual(await passedOn(segment(8, ACK)), []);
    assert.deepEqual(spreads.counts(vip), { connections: 1, totalConnections: 2 });
  });

  test(`${vip}: an idle connection is freed once conntrack is known to track the VIP`, async (t) => {
    begin();
    await passedOn(segment(8, SYN), segment(8, ACK));
    atOnce(await handovers.findEnded(0));
    assert.equal(spreads.counts(vip).connections, 1);

    const [family, target] = isV4 ? ['ip', HOST] : ['ip6', 'fd77::1'];
    const rule = `type nat hook prerouting priority 0; ${family} daddr ${vip} dnat to ${target};`;
    run(`nft table ${family} proxy { chain in { ${rule} }; }`);
    t.after(() => run(`nft delete table ${family} proxy`));
    run(`ip -n ${peer} neigh replace ${vip} lladdr ${mac} dev eth0`);
    await using backend = createServer((socket) => socket.end()).listen(7);
    await once(backend, 'listening');
    run(`ip netns exec ${peer} bash -c :>/dev/tcp/${vip}/7`);
    atOnce(await handovers.findEnded(0));
    assert.equal(spreads.counts(vip).connections, 0);
  });

  test(`${vip}: a connection from the VIP is reloaded, and kept while it is idle`, async (t) => {
    const [family, own] = isV4 ? ['ip', HOST] : ['ip6', 'fd77::1'];
    const rule = { address: vip, interfaces: ['eth0'], hosts: [], networks: [], ports: [] };
    assert.ok(egress);
    egress.set([{ ...rule, pods: [own] }]);
    await until(() => !egress.isBusy(), { what: 'the egress table' });
    // That table leaves the host's own connections alone.
    const snat = `type nat hook postrouting priority 0; tcp dport 9 snat to ${vip};`;
    run(`nft table ${family} pod { chain out { ${snat} }; }`);
    t.after(() => run(`nft delete table ${family} pod`));
    const partner = inNamespace(peer, () => createServer().listen(9));
    const socket = connect(9, client);
    t.after(() => {
      socket.resetAndDestroy();
      partner.close();
    });
    const [accepted] = (await once(partner, 'connection')) as [Socket];
    accepted.on('error', () => undefined);
    begin();
    await handovers.addExisting(vip);
    // The previous test has left a translated connection, so idle ones are freed.
    atOnce(await handovers.findEnded(0));
    assert.deepEqual(await passedOn(segment(9 * 0x1_0000 + (accepted.remotePort ?? 0), ACK)), []);
  });

  test(`${vip}: a packet is forwarded four times at most`, async () => {
    begin();
    const ttls: number[] = [];
    for (let ttl: number | undefined = 255; ttl !== undefined && ttls.length < 10; ) {
      ttls.push(ttl);
      ttl = (await passedOn(segment(3, ACK, ttl)))[0]?.[ttlAt];
    }
    assert.deepEqual(ttls, [255, 15, 14, 13, 12]);
  });

  test(`${vip}: redirected packets pass an egress filter that drops unknown flows`, async () => {
    begin();
    for (const command of dropUnknownFlows(client)) run(command);
    assert.equal((await passedOn(segment(5, ACK))).length, 1);
  });

  if (!isV4) continue;
  test('a full table ends the handover, and pruning makes room for the next', async () => {
    begin();
    let connection = 10;
    while (connection < 200_000 && handovers.forward(vip, { next: NEXT })) {
      for (const end = connection + 100; connection < end; connection++) {
        for (const flags of [SYN, ACK]) wire.send(segment(connection, flags));
      }
    }
    assert.ok(connection > 131_072);
    assert.deepEqual(await passedOn(segment(2, ACK)), []);
    assert.equal(handovers.forward(vip, { next: NEXT }), false);
    handovers.untrack(vip);
    atOnce(handovers.prune());
    begin();
    const passed = await passedOn(segment(4, SYN), segment(4, ACK), segment(10, ACK));
    assert.deepEqual(
      passed.map((frame) => frame.readUInt32BE(34)),
      [10],
    );
  });
}
