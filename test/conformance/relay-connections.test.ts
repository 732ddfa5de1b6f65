/** The relay finds each connection despite port collisions, bridges and CNIs. Needs root. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { after, before, test } from 'node:test';
import { attachTcxFirst, queryTcx, Tcx } from '../../src/linux/bpf/syscall.ts';
import { interfaceIndex } from '../../src/linux/libc.ts';
import { until } from '../lab/harness/clock.ts';
import { dropUnknownFlows, masqueradeAtInterface } from '../lab/harness/cni-rules.ts';
import { loadForeignProgram } from './foreign-program.ts';
import { run } from './netns.ts';
import {
  addressOf,
  BackendPort,
  type Client,
  connect,
  FrontendPort,
  filterBridges,
  MEMBERS,
  RelayLan,
} from './relay-lan.ts';

const lan = new RelayLan();
before(() => lan.start());
after(() => lan.stop());

let lastPort = 10_000;

/** Unused source ports in consecutive slots: enough to reach every member. */
function newPorts(): readonly number[] {
  return Array.from({ length: 30 }, () => {
    lastPort += 2;
    return lastPort;
  });
}

function backendsOf(clients: readonly Client[]): ReadonlySet<string> {
  return new Set(clients.map(({ backend }) => backend));
}

async function assertWorking(clients: readonly Client[]): Promise<void> {
  const texts = clients.map((_, index) => `client ${index}`);
  const echoes = await Promise.all(clients.map((each, index) => each.echo(`client ${index}`)));
  assert.deepEqual(echoes, texts);
}

/** Also checks that the connections work, and that the clients' FINs are acknowledged. */
async function finish(clients: readonly Client[]): Promise<void> {
  await assertWorking(clients);
  await Promise.all(clients.map((each) => each.close()));
  const closing = (): string => run('ss -Htn state last-ack');
  await until(() => closing() === '', { what: 'connections to close', saw: closing });
}

async function onAll(command: string): Promise<string> {
  let output = '';
  for (const member of MEMBERS) output += await lan.on(member, () => run(command));
  return output;
}

/** Puts programs that return TC_ACT_OK at the front of clsact and TCX, as a CNI does. */
function addForeignPrograms(): void {
  const command = 'filter add dev eth0 ingress prio 1 bpf da bytecode'.split(' ');
  execFileSync('tc', [...command, '1,6 0 0 0']);
  const index = interfaceIndex('eth0');
  if (queryTcx(index, Tcx.ingress) !== null)
    attachTcxFirst(index, loadForeignProgram(), Tcx.ingress);
}

for (const family of [4, 6] as const) {
  const viaVip = (ports: readonly number[], to: number = FrontendPort.same): Promise<Client[]> =>
    Promise.all(ports.map((port) => connect(addressOf('vip', family), to, port)));
  const direct = (ports: readonly number[], to: number = BackendPort.wildcard): Promise<Client[]> =>
    Promise.all(
      MEMBERS.flatMap((member) =>
        ports.map((port) => connect(addressOf(member, family), to, port)),
      ),
    );
  const remapped = async (): Promise<Client[]> => {
    const ports = newPorts();
    await finish(await direct(ports));
    const clients = await viaVip(ports);
    assert.deepEqual(backendsOf(clients.filter((each) => each.isRemapped)), new Set(MEMBERS));
    return clients;
  };

  for (const [listener, frontend, backend] of [
    ['wildcard listener', FrontendPort.same, BackendPort.wildcard],
    ['bound listener on another port', FrontendPort.bound, BackendPort.bound],
  ] as const) {
    for (const state of ['open', 'closed']) {
      for (const order of ['direct, then VIP', 'VIP, then direct']) {
        test(`one source port: ${state} ${order}, ${listener}, IPv${family}`, async () => {
          const ports = newPorts();
          const isDirectFirst = order.startsWith('direct');
          const first = await (isDirectFirst ? direct(ports, backend) : viaVip(ports, frontend));
          if (state === 'closed') await finish(first.splice(0));

          const second = await (isDirectFirst ? viaVip(ports, frontend) : direct(ports, backend));

          assert.deepEqual(backendsOf(second), new Set(MEMBERS));
          await finish([...first, ...second]);
        });
      }
    }
  }

  test(`one source port: two frontends to one backend port, IPv${family}`, async () => {
    const ports = newPorts();
    const first = await viaVip(ports);
    const second = await viaVip(ports, FrontendPort.second);
    await assertWorking(second);
    await finish(first);
    await finish([...second, ...(await viaVip(ports))]);
  });

  test(`a direct connection does not capture another member's packets, IPv${family}`, async () => {
    const ports = newPorts();
    await lan.accept(['follower']);
    const relayed = await viaVip(ports);
    await lan.accept(MEMBERS);
    const others = await direct(ports);
    await assertWorking(relayed);
    await finish(others);

    // The FIN passes members that have a TIME_WAIT socket with the same tuple.
    await Promise.all(relayed.map(({ socket }) => once(socket.end(), 'close')));

    assert.equal(await onAll('ss -Htn state established'), '');
  });

  test(`a source port is reused on another member, IPv${family}`, async () => {
    const ports = newPorts();
    await finish(await direct(ports));
    for (const member of MEMBERS) {
      await lan.accept([member]);
      const clients = await viaVip(ports);
      assert.deepEqual(backendsOf(clients), new Set([member]));
      await finish(clients);
    }
    await lan.accept(MEMBERS);
  });

  test(`remapped connections survive agent restarts and failovers, IPv${family}`, async () => {
    const clients = await remapped();
    await lan.moveVips('bridged');
    await assertWorking(clients);
    await lan.restart('follower');
    await lan.moveVips('holder');
    await finish(clients);
  });

  test(`remapped connections open with SYN cookies and carry bulk data, IPv${family}`, async () => {
    await onAll('sysctl -qw net.ipv4.tcp_syncookies=2');
    const clients = await remapped();
    await onAll('sysctl -qw net.ipv4.tcp_syncookies=1');
    const text = 'x'.repeat(3 << 20);
    for (const member of MEMBERS) {
      const client = clients.find(({ backend }) => backend === member);
      assert.equal((await client?.echo(text))?.length, text.length);
    }
    await finish(clients);
  });

  test(`members can reset remapped connections, IPv${family}`, async () => {
    const clients = await remapped();
    const errors = clients.map(({ socket }) => once(socket, 'error'));
    const plan = lan.plan(family, FrontendPort.same);
    for (const member of MEMBERS) {
      const backend = { address: addressOf(member, family), port: BackendPort.wildcard };
      const limit = { connections: 100, silentMs: 0 };
      await lan.on(member, () => lan.relayOf(member).endIdle(plan, backend, limit));
    }
    for (const [error] of await Promise.all(errors)) assert.equal(error.code, 'ECONNRESET');
  });

  for (const member of ['follower', 'bridged'] as const) {
    test(`a client behind eBPF masquerading on the ${member} host is reset, IPv${family}`, async () => {
      const [port = 0, outside = 0] = newPorts();
      const client = await lan.on(member, () =>
        connect(addressOf('vip', family), FrontendPort.same, port),
      );
      const input = masqueradeAtInterface(port, outside);
      await lan.on(member, () => execFileSync('nft', ['-f', '-'], { input }));

      await assert.rejects(client.echo('anyone?'), { code: 'ECONNRESET' });

      await lan.on(member, () => run('nft delete table inet cni'));
      await onAll(`ss -K dport = ${port}`);
    });
  }

  test(`a holder on a bridge with br_netfilter balances and drains, IPv${family}`, async () => {
    await lan.moveVips('bridged');
    const balanced = await viaVip(newPorts());
    await lan.accept(['holder', 'follower']);
    const drained = await viaVip(newPorts());
    await lan.on('bridged', () => filterBridges(false));
    await assertWorking([...balanced, ...drained]);
    await lan.on('bridged', () => filterBridges(true));
    await finish([...balanced, ...drained]);
    await lan.accept(MEMBERS);
    await lan.moveVips('holder');

    assert.deepEqual(backendsOf(balanced), new Set(MEMBERS));
    assert.deepEqual(backendsOf(drained), new Set(['holder', 'follower']));
  });

  test(`a member on a bridge ignores flooded frames for others, IPv${family}`, async () => {
    run('ip link set follower type bridge_slave learning off fdb_flush');
    await finish(await viaVip(newPorts()));
    run('ip link set follower type bridge_slave learning on');
  });

  test(`the holder counts each handshake once, for its backend, IPv${family}`, async () => {
    await lan.restart('holder');
    const clients = await viaVip(newPorts());
    await finish(clients);

    const expected = MEMBERS.map((member) => {
      const { length } = clients.filter(({ backend }) => backend === member);
      return { member: addressOf(member, family), started: length, completed: length };
    });
    const frontend = lan.plan(family, FrontendPort.same);
    assert.deepEqual(lan.relayOf('holder').handshakeCounts(frontend), expected);
  });

  test(`relayed packets pass an egress filter that drops unknown flows, IPv${family}`, async () => {
    for (const command of dropUnknownFlows(addressOf('client', family))) await onAll(command);
    // Most of these connections are then declined and returned by the first member in their order.
    await lan.accept(['bridged']);
    const clients = await viaVip(newPorts());
    await lan.accept(MEMBERS);
    await finish(clients);
  });

  test(`the relay runs before foreign programs that were attached first, IPv${family}`, async () => {
    for (const member of MEMBERS) {
      await lan.on(member, () => lan.relayOf(member).clear());
      await lan.on(member, addForeignPrograms);
      await lan.restart(member);
    }
    const clients = await viaVip(newPorts());
    await finish(clients);
    assert.deepEqual(backendsOf(clients), new Set(MEMBERS));
  });

  test(`connections survive foreign programs that are attached later, IPv${family}`, async () => {
    const earlier = await viaVip(newPorts());
    for (const member of MEMBERS) await lan.on(member, addForeignPrograms);

    // The clients send while the relay is hidden, and retransmit once its position is restored.
    await Promise.all([assertWorking(earlier), lan.accept(MEMBERS)]);

    const later = await viaVip(newPorts());
    await finish([...earlier, ...later]);
    assert.deepEqual(backendsOf(later), new Set(MEMBERS));
  });
}
