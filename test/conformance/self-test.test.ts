/**
 * The self-test on the real kernel: it succeeds if packets are forwarded, and otherwise reports
 * what blocks them. Needs root.
 */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:net';
import { after, before, suite, test } from 'node:test';
import { systemClock } from '../../src/base/clock.ts';
import { prng } from '../../src/base/prng.ts';
import { IpvsForwarder } from '../../src/linux/ipvs/forwarder.ts';
import { watchRules } from '../../src/linux/netlink/kernel-events.ts';
import { SELF_TEST_TABLE, TunSelfTest } from '../../src/linux/packets/self-test.ts';
import { SELF_TEST_DEVICE } from '../../src/linux/packets/self-test-device.ts';
import {
  addNamespace,
  cable,
  enterFreshNamespace,
  forwardPackets,
  inNamespace,
  run,
} from './netns.ts';

const PORT = 6443;
const CLOSED_PORT = 6444;
const BACKENDS = ['10.78.0.2', 'fd78::2'];

enterFreshNamespace();
forwardPackets();
const peer = addNamespace('backend');
cable('eth0', peer, { v4: '10.78.0', v6: 'fd78' });
const selfTest = new TunSelfTest({
  clock: systemClock(),
  random: prng(5),
  virtualServers: new IpvsForwarder(),
});
const way = { kind: 'nftables', port: PORT } as const;
const server = createServer((socket) => socket.on('error', () => undefined));

function nft(...commands: readonly string[]): void {
  for (const command of commands) run(`nft ${command}`);
}

before(async () => {
  inNamespace(peer, () => server.listen(PORT));
  await once(server, 'listening');
});

after(async () => {
  server.close();
  await selfTest.close();
  assert.equal(run('nft list tables').trim(), '');
});

suite('a self-test', () => {
  for (const address of BACKENDS) {
    test(`succeeds with an unblocked ${address}, and leaves no connection`, async () => {
      assert.equal(await selfTest.run({ address, port: PORT }, way), null);
      assert.equal(await selfTest.run({ address, port: PORT }, way), null);
      const open = inNamespace(peer, () => run('ss -Htn'));
      assert.equal(open, '');
    });

    test(`reports ${address} as unreachable if forwarded packets are dropped`, async () => {
      nft(
        'add table inet theirs',
        'add chain inet theirs forward { type filter hook forward priority 0 ; policy drop ; }',
      );

      assert.match(
        (await selfTest.run({ address, port: PORT }, way)) ?? '',
        /drops forwarded packets/,
      );

      nft('delete table inet theirs');
      assert.equal(await selfTest.run({ address, port: PORT }, way), null);
    });

    test(`reports ${address} as refused if a firewall rejects`, async () => {
      nft(
        'add table inet theirs',
        'add chain inet theirs forward { type filter hook forward priority 0 ; }',
        'add rule inet theirs forward reject with icmpx admin-prohibited',
      );

      assert.match(
        (await selfTest.run({ address, port: PORT }, way)) ?? '',
        /rejects forwarded packets/,
      );

      nft('delete table inet theirs');
    });

    test(`reports ${address} as unreachable without connection tracking`, async () => {
      nft(
        'add table inet theirs',
        'add chain inet theirs raw { type filter hook prerouting priority -300 ; }',
        'add rule inet theirs raw tcp dport != 1 notrack',
      );

      assert.notEqual(await selfTest.run({ address, port: PORT }, way), null);

      nft('delete table inet theirs');
    });

    test(`is refused by ${address} if nothing listens`, async () => {
      assert.match((await selfTest.run({ address, port: CLOSED_PORT }, way)) ?? '', /rejects/);
    });
  }

  for (const vip of ['10.78.0.100', 'fd78::100']) {
    test(`finds obstacles that affect only clients of ${vip}`, async () => {
      const backend = { address: vip.replace('100', '2'), port: PORT };
      assert.equal(await selfTest.detour?.(vip, [backend]), null);
      run(`${vip.includes(':') ? 'ip6tables' : 'iptables'} -A FORWARD -i eth0 -j DROP`);

      assert.match(
        (await selfTest.detour?.(vip, [backend])) ?? '',
        /: see chain ip6? filter FORWARD/,
      );

      run('nft flush ruleset');
    });

    test(`detects whether the port of ${vip} accepts arbitrary clients`, async () => {
      assert.equal(await selfTest.keepsOut?.(vip, PORT), null);
      const tables = vip.includes(':') ? 'ip6tables' : 'iptables';
      const stranger = vip.includes(':') ? '2001:db8::/32' : '192.0.2.0/24';
      const neighbours = vip.includes(':') ? 'fd78::/64' : '10.78.0.0/24';
      run(`${tables} -A INPUT -p tcp --dport ${PORT} -s ${neighbours} -j ACCEPT`);
      for (const verdict of ['DROP', 'REJECT', 'REJECT --reject-with tcp-reset']) {
        run(`${tables} -A INPUT -p tcp --dport ${PORT} -j ${verdict}`);
        const said = await selfTest.keepsOut?.(vip, PORT);
        assert.match(said ?? '', /firewall restricts port 6443/, verdict);
        assert.equal(await selfTest.keepsOut?.(vip, CLOSED_PORT), null, 'other ports are open');
        run(`${tables} -D INPUT -p tcp --dport ${PORT} -j ${verdict}`);
      }
      run(`${tables} -A INPUT -p tcp --dport ${PORT} -s ${stranger} -j DROP`);
      assert.match((await selfTest.keepsOut?.(vip, PORT)) ?? '', /filter INPUT filters by source/);
      run(`${tables} -D INPUT 2`);
      assert.equal(await selfTest.keepsOut?.(vip, PORT), null);
      run('nft flush ruleset');
    });

    test(`tells the UDP port of ${vip} from the TCP port`, async () => {
      const tables = vip.includes(':') ? 'ip6tables' : 'iptables';
      for (const admitted of ['udp', 'tcp']) {
        run(`${tables} -A INPUT -m conntrack --ctstate INVALID -j DROP`);
        run(`${tables} -A INPUT -p ${admitted} --dport ${PORT} -j ACCEPT`);
        run(`${tables} -A INPUT -j DROP`);
        for (const protocol of ['udp', 'tcp']) {
          const said = await selfTest.keepsOut?.(vip, PORT, protocol === 'udp');
          assert.equal(said === null, protocol === admitted, `${protocol}: ${said}`);
        }
        run('nft flush ruleset');
      }
    });
  }

  test('distinguishes remote hosts from this one', () => {
    assert.deepEqual(
      ['10.78.0.1', 'fd78::1', ...BACKENDS].map((address) => selfTest.isRemote(address)),
      [false, false, true, true],
    );
  });

  test('works again after a ruleset flush', async () => {
    nft('flush ruleset');

    assert.equal(await selfTest.run({ address: BACKENDS[0] ?? '', port: PORT }, way), null);
  });

  test('adds no address to the host, and no route to the main table', async () => {
    for (const address of BACKENDS)
      assert.equal(await selfTest.run({ address, port: PORT }, way), null);
    for (const listing of ['address', '-4 route', '-6 route']) {
      assert.equal(run(`ip -oneline ${listing} show dev ${SELF_TEST_DEVICE}`), '');
    }
  });

  test('leaves no device or table behind', () => {
    assert.match(run(`ip link show ${SELF_TEST_DEVICE}`), /POINTOPOINT/);
    assert.match(run('nft list tables'), new RegExp(SELF_TEST_TABLE));
  });
});

test('watchRules() reports rules, routes and forwarding, except our rules', async (context) => {
  let changes = 0;
  let heard = Promise.withResolvers<void>();
  const watch = watchRules(systemClock(), () => {
    changes++;
    heard.resolve();
  });
  context.after(() => watch.close());
  nft('add table inet holdfast_forward', 'add chain inet holdfast_forward one');
  for (const act of [
    () => nft('add table inet theirs'),
    () => run('ip route add 10.99.0.0/24 dev lo'),
    () => run('ip rule add from 10.99.0.1 lookup 99'),
    () => run('ip -6 rule add from fd99::1 lookup 99'),
    () => nft('delete table inet theirs'),
    () => nft('flush ruleset'),
  ]) {
    heard = Promise.withResolvers();
    act();
    await heard.promise;
  }

  assert.equal(changes, 6);
  // Each interface sends its own event for these, so the count is not checked.
  for (const name of ['net.ipv4.ip_forward', 'net.ipv6.conf.all.forwarding']) {
    heard = Promise.withResolvers();
    run(`sysctl -qw ${name}=0`);
    await heard.promise;
  }
});
