/**
 * Runs the packet cases of the eBPF programs in each shape that a driver or a network can give a
 * frame. A client that a plain socket serves must be served, and what is barred must stay barred.
 * The clients and servers are real sockets, and the programs have the unit's capabilities.
 * Needs root.
 */
import assert from 'node:assert/strict';
import { createSocket, type Socket as UdpSocket } from 'node:dgram';
import { once } from 'node:events';
import * as net from 'node:net';
import { after, before, suite, test } from 'node:test';
import { defined } from '../../src/base/assert.ts';
import { EbpfFence } from '../../src/linux/bpf/fence.ts';
import { FRAGMENTS } from '../../src/linux/bpf/fragments.ts';
import { createSteering } from '../../src/linux/create-steering.ts';
import { interfaceIndex } from '../../src/linux/libc.ts';
import { encodeFrame, TcpFlag } from '../../src/linux/packets/self-test-packets.ts';
import { UNIT_RIGHTS, withRights } from '../../src/linux/process/capabilities.ts';
import { rawNow } from '../../src/linux/process/clock.ts';
import { ebpfResponders } from '../../src/linux/responder/responder.ts';
import { createListenerSockets } from '../../src/linux/sockets/stream-sockets.ts';
import { announcement } from '../../src/vip/frames.ts';
import type { Responder } from '../../src/vip/responder.ts';
import { until } from '../lab/harness/clock.ts';
import { must } from '../lab/harness/shell.ts';
import { fragmentsOf, padded, withOptions } from './frame-shapes.ts';
import { run } from './netns.ts';
import {
  addressOf,
  BackendPort,
  type Client,
  connect,
  type Family,
  FrontendPort,
  MEMBERS,
  type Member,
  macOf,
  RelayLan,
} from './relay-lan.ts';
import { type Shape, ShapingSwitch } from './shaping-switch.ts';
import { Wire } from './wire.ts';

const shapes: Readonly<Record<string, Shape>> = {
  linear: {},
  'only the Ethernet header is linear': { isPaged: true },
  'padded to 60 bytes': { toHost: padded },
  'merged by GRO': { isMerged: true },
  fragmented: { fromClient: fragmentsOf },
  'with IP options or extension headers': { fromClient: (frame) => [withOptions(frame)] },
  'fragmented with options, padded and not linear': {
    fromClient: (frame) => fragmentsOf(frame).map(withOptions),
    toHost: padded,
    isPaged: true,
  },
};
const firstFragmentLast: Shape = { fromClient: (frame) => fragmentsOf(frame).toReversed() };

const FAMILIES = [4, 6] as const;
const HOUR_MS = 3_600_000;
const Port = { service: BackendPort.wildcard, listed: 53, unlisted: 54, steered: 7443 } as const;
const serviceVip = { 4: '10.82.0.200', 6: 'fd82::200' } as const;
/** A control-plane VIP that is not relayed. It is an address of `follower`, behind its fence. */
const fencedVip = { 4: '10.82.0.201', 6: 'fd82::201' } as const;

/** The frontend whose new connections go to each member. */
const frontendOf = {
  holder: FrontendPort.bound,
  follower: FrontendPort.same,
  bridged: FrontendPort.second,
} as const;

const lan = new RelayLan();
const cabling = new ShapingSwitch();
const responders = new Map<Member, Responder>();
const servers: (UdpSocket | net.Server)[] = [];
/** The port and the text of each datagram that has reached a server. */
const datagrams: string[] = [];
let fence: EbpfFence;
let wire: Wire;
let lastPort = 10_000;
let epoch = 0;

/** Runs `action` as a member's agent. */
function asAgent(member: Member, action: (responder: Responder) => void): Promise<void> {
  const responder = defined(responders.get(member), member);
  return lan.on(member, () => withRights(UNIT_RIGHTS, () => action(responder)));
}

async function startHost(member: Member): Promise<void> {
  // As under kube-proxy's IPVS mode, the Service VIPs are local, and the host does not answer ARP.
  run('sysctl -qw net.ipv4.conf.all.arp_ignore=1 net.ipv4.conf.all.arp_announce=2');
  for (const family of FAMILIES) run(`ip addr add ${serviceVip[family]} dev lo`);
  responders.set(member, withRights(UNIT_RIGHTS, ebpfResponders.create));
  for (const family of FAMILIES) {
    const addresses = [addressOf(member, family), serviceVip[family]];
    if (member === 'follower') {
      run(`ip addr add ${fencedVip[family]} dev eth0${family === 6 ? ' nodad' : ''}`);
      addresses.push(fencedVip[family]);
    }
    for (const address of addresses) {
      for (const port of [Port.listed, Port.unlisted]) await serveUdp(family, address, port);
    }
  }
}

async function serveUdp(family: Family, address: string, port: number): Promise<void> {
  const server = createSocket(`udp${family}`).bind(port, address);
  server.on('message', (data, client) => {
    datagrams.push(`${port} ${data}`);
    server.send(data, client.port, client.address);
  });
  servers.push(server);
  await once(server, 'listening');
}

/** The fence also has to pass what the relay sends to this member. */
function startFence(): void {
  const relayed = FAMILIES.map((family) => addressOf('vip', family));
  const addresses = [...relayed, ...Object.values(fencedVip)];
  fence = new EbpfFence();
  fence.admit({ vips: new Set(relayed), macs: new Set(MEMBERS.map(macOf)) });
  fence.arm(addresses.map((address) => ({ address, interface: 'eth0' })));
}

async function startSteering(): Promise<void> {
  const { steering, listeners } = withRights(UNIT_RIGHTS, createSteering);
  const sockets = createListenerSockets(listeners);
  const toPort = sockets.claim(0).port;
  const proxy = net.createServer((socket) => {
    socket.unref().on('error', () => undefined);
    socket.write('proxy\n');
    socket.pipe(socket);
  });
  servers.push(proxy.listen({ fd: sockets.listen(toPort) }));
  const redirect = { port: Port.steered, protocol: 'tcp', toPort } as const;
  await steering.set(Object.values(fencedVip).map((address) => ({ ...redirect, address })));
}

before(async () => {
  await lan.start(cabling);
  // This leaves room for the options and fragment headers that the switch adds.
  run(`ip route replace 10.82.0.0/24 dev eth0 src ${addressOf('client', 4)} mtu 1400`);
  run('sysctl -qw net.ipv6.conf.eth0.mtu=1400');
  for (const member of MEMBERS) await lan.accept([member], [frontendOf[member]]);
  for (const member of MEMBERS) await lan.on(member, () => startHost(member));
  await lan.on('follower', () => withRights(UNIT_RIGHTS, startFence));
  await lan.on('follower', startSteering);
  wire = new Wire('eth0');
});

after(() => {
  wire.close();
  for (const server of servers) server.close();
  lan.stop();
  cabling.stop();
});

/** Opens connections from unused ports in consecutive slots of the relay. */
function open(address: string, port: number, count = 1): Promise<Client[]> {
  const ports = Array.from({ length: count }, () => {
    lastPort += 2;
    return lastPort;
  });
  return Promise.all(ports.map((from) => connect(address, port, from)));
}

/** Each client sends one byte, and then enough for several full segments. */
async function assertServed(clients: readonly Client[]): Promise<void> {
  for (const text of ['x', 'y'.repeat(6_000)]) {
    const echoes = await Promise.all(clients.map((client) => client.echo(text)));
    assert.deepEqual(new Set(echoes), new Set([text]));
  }
}

async function finish(clients: readonly Client[]): Promise<void> {
  await assertServed(clients);
  await Promise.all(clients.map((client) => client.close()));
}

async function assertEchoes(family: Family, address: string): Promise<void> {
  await using client = createSocket(`udp${family}`);
  const sizes: number[] = [];
  client.on('message', ({ length }) => sizes.push(length));
  for (const size of [1, 1_200, 4_000]) {
    client.send(Buffer.alloc(size, 'u'), Port.listed, address);
    await until(() => sizes.includes(size), { what: `the echo of ${size} bytes`, everyMs: 2 });
  }
}

function backendsOf(clients: readonly Client[]): ReadonlySet<string> {
  return new Set(clients.map(({ backend }) => backend));
}

function forgetNeighbors(): void {
  run('ip neigh flush dev eth0');
}

/** Frames keep their order, so what was sent before has been handled when this returns. */
async function untilHandled(family: Family): Promise<void> {
  for (const member of MEMBERS) await assertEchoes(family, addressOf(member, family));
}

async function assertNotResolved(family: Family, address: string): Promise<void> {
  forgetNeighbors();
  await using client = createSocket(`udp${family}`);
  await new Promise((resolve) => client.send('?', Port.listed, address, resolve));
  await untilHandled(family);
  assert.doesNotMatch(run(`ip neigh show ${address}`), /lladdr/);
  forgetNeighbors();
}

/** Sends a datagram and a SYN to the member's MAC address. Neither may get through. */
async function assertBarred(
  family: Family,
  member: Member,
  address: string,
  ports: { readonly udp: number; readonly tcp: number },
): Promise<void> {
  run(`ip neigh replace ${address} lladdr ${macOf(member)} nud reachable dev eth0`);
  await using client = createSocket(`udp${family}`);
  const text = 'barred'.repeat(10);
  await new Promise((resolve) => client.send(text, ports.udp, address, resolve));
  const attempt = net.connect(ports.tcp, address).on('error', () => undefined);
  await untilHandled(family);
  const isUnanswered = attempt.connecting;
  attempt.destroy();
  forgetNeighbors();
  assert.ok(!datagrams.splice(0).includes(`${ports.udp} ${text}`), 'the datagram is dropped');
  assert.ok(isUnanswered, 'the SYN is dropped');
}

/** Makes `holder` the only member that knows the Service VIP. */
async function holdService(family: Family, holder: Member): Promise<void> {
  const vip = serviceVip[family];
  for (const member of MEMBERS) {
    await asAgent(member, (responder) => {
      responder.arm(member === holder ? [{ address: vip, interface: 'eth0' }] : []);
      if (member !== holder) return;
      const reply = defined(announcement(vip, macOf(member)).at(-1), vip);
      responder.answer(vip, { index: interfaceIndex('eth0') }, reply);
      responder.allow(vip, [
        { protocol: 'tcp', port: Port.service },
        { protocol: 'udp', port: Port.listed },
      ]);
      responder.grant(rawNow() + HOUR_MS);
      responder.open(rawNow() + HOUR_MS);
    });
  }
  forgetNeighbors();
}

/** Starts a case: `holder` holds the Service VIP, which is neither handed over nor spread. */
async function beginService(family: Family, holder: Member): Promise<void> {
  for (const member of MEMBERS) {
    await asAgent(member, ({ spreads }) => spreads.untrack(serviceVip[family]));
  }
  await holdService(family, holder);
}

/** Moves the Service VIP to `to`, which passes the connections that it does not know to `from`. */
async function handOver(family: Family, from: Member, to: Member): Promise<void> {
  await asAgent(to, ({ handovers }) => {
    handovers.track(serviceVip[family], { index: interfaceIndex('eth0'), mac: macOf(to) });
    handovers.forward(serviceVip[family], { next: macOf(from) });
  });
  await holdService(family, to);
}

/** Sends the Service's new connections to these nodes, and outdates all cached routes. */
async function spreadOver(family: Family, nodes: readonly Member[]): Promise<void> {
  epoch++;
  for (const member of MEMBERS) {
    await asAgent(member, ({ spreads }) => {
      const slots = new Uint8Array(spreads.slotCount).map((_, slot) => slot % nodes.length);
      const plan = { epoch, hasAffinity: false, macs: nodes.map(macOf), slots };
      spreads.setPlan(serviceVip[family], plan);
    });
  }
}

async function beginSpread(family: Family): Promise<void> {
  await beginService(family, 'holder');
  for (const member of MEMBERS) {
    await asAgent(member, ({ spreads }) => {
      const index = interfaceIndex('eth0');
      const others = MEMBERS.filter((other) => other !== member);
      spreads.track(serviceVip[family], { index, mac: macOf(member) });
      spreads.setPeers(
        index,
        others.map((other) => ({ mac: macOf(other), state: 'active' })),
      );
    });
  }
}

/** Opens relayed connections to `member`. Most of them reach it after another has declined. */
async function openRelayed(family: Family, member: Member): Promise<Client[]> {
  const clients = await open(addressOf('vip', family), frontendOf[member], 6);
  assert.deepEqual(backendsOf(clients), new Set([member]));
  return clients;
}

type Case = (family: Family) => Promise<void>;

const plainSocket: Case = async (family) => {
  await finish(await open(addressOf('holder', family), BackendPort.wildcard));
  await assertEchoes(family, addressOf('holder', family));
};

const service: Case = async (family) => {
  await beginService(family, 'holder');
  await finish(await open(serviceVip[family], Port.service));
  await assertEchoes(family, serviceVip[family]);
  for (const size of [0, 1_200]) await must(['ping', '-c1', `-s${size}`, serviceVip[family]]);
};

const cases: Readonly<Record<string, Case>> = {
  'the control: a plain socket serves the client': plainSocket,

  'a Service VIP is resolved, and serves TCP, UDP and ping': service,

  'a Service VIP bars its unlisted ports': async (family) => {
    await beginService(family, 'holder');
    await asAgent('holder', (responder) => {
      responder.allow(serviceVip[family], [{ protocol: 'udp', port: Port.listed }]);
    });
    const ports = { udp: Port.unlisted, tcp: Port.service };
    await assertBarred(family, 'holder', serviceVip[family], ports);
  },

  'a Service VIP without a grant is fenced': async (family) => {
    await beginService(family, 'holder');
    await asAgent('holder', (responder) => responder.shut());
    await assertNotResolved(family, serviceVip[family]);
    const ports = { udp: Port.listed, tcp: Port.service };
    await assertBarred(family, 'holder', serviceVip[family], ports);
  },

  "the responder notices another host's claim and its beacon": async (family) => {
    await beginService(family, 'holder');
    const { spreads } = defined(responders.get('holder'), 'the responder');
    const mac = macOf('client');
    const index = await lan.on('holder', () => interfaceIndex('eth0'));
    spreads.setPeers(index, [{ mac, state: 'active' }]);
    const beacons = spreads.beaconsFrom(index, mac);
    responders.get('holder')?.claims();
    for (const frame of [...announcement(serviceVip[family], mac), spreads.beacon(mac)])
      wire.send(frame);
    await untilHandled(family);
    assert.deepEqual(responders.get('holder')?.claims(), [{ address: serviceVip[family], mac }]);
    assert.equal(spreads.beaconsFrom(index, mac), beacons + 1);
    spreads.setPeers(index, []);
  },

  'connections follow two moves of a Service VIP, one to a bridge': async (family) => {
    await beginService(family, 'holder');
    const clients = await open(serviceVip[family], Port.service);
    await handOver(family, 'holder', 'follower');
    clients.push(...(await open(serviceVip[family], Port.service)));
    await assertServed(clients);
    await handOver(family, 'follower', 'bridged');
    clients.push(...(await open(serviceVip[family], Port.service)));
    await finish(clients);
    assert.deepEqual(backendsOf(clients), new Set(MEMBERS));
  },

  'spread connections are found again after a move': async (family) => {
    await beginSpread(family);
    const clients: Client[] = [];
    for (const node of MEMBERS) {
      await spreadOver(family, [node]);
      clients.push(...(await open(serviceVip[family], Port.service)));
      await assertEchoes(family, serviceVip[family]);
    }
    await assertServed(clients);
    await spreadOver(family, ['holder']);
    await holdService(family, 'follower');
    await finish(clients);
    assert.deepEqual(backendsOf(clients), new Set(MEMBERS));
  },

  'the relay finds the connections of each member, also behind a closed fence': async (family) => {
    for (const member of MEMBERS) await finish(await openRelayed(family, member));
  },

  'the relay bars a client outside allowedSources': async (family) => {
    await lan.restrict(['192.0.2.0/24', '2001:db8::/32']);
    const ports = { udp: FrontendPort.same, tcp: FrontendPort.same };
    await assertBarred(family, 'holder', addressOf('vip', family), ports).finally(() =>
      lan.restrict(null),
    );
  },

  'the fence passes a VIP, also to a steered proxy, only under a lease': async (family) => {
    const vip = fencedVip[family];
    await assertNotResolved(family, vip);
    await assertBarred(family, 'follower', vip, { udp: Port.listed, tcp: Port.service });
    const relayedPorts = { udp: FrontendPort.same, tcp: FrontendPort.same };
    await assertBarred(family, 'follower', addressOf('vip', family), relayedPorts);

    fence.open(rawNow() + HOUR_MS);
    try {
      await assertEchoes(family, vip);
      const clients = await open(vip, Port.steered);
      await assertServed(clients);
      assert.deepEqual(backendsOf(clients), new Set(['proxy']));
      for (const { socket } of clients) socket.resetAndDestroy();
    } finally {
      fence.shut();
    }
  },
};

/** A program cannot hold back a fragment until the first one arrives. This much works anyway. */
const reorderedCases: Readonly<Record<string, Case>> = {
  'the control: a plain socket serves the client': plainSocket,

  'a Service VIP is resolved, and serves TCP, UDP and ping': service,

  "the relay serves the connections of the holder's own backend": async (family) => {
    await finish(await openRelayed(family, 'holder'));
  },

  'the relay loses a reordered segment of another member, but not its connection': async (
    family,
  ) => {
    cabling.setShape({});
    const clients = await openRelayed(family, 'follower');
    cabling.setShape(firstFragmentLast);
    const echo = defined(clients[0], 'a client').echo('x');
    await untilHandled(family);
    cabling.setShape({ fromClient: fragmentsOf });
    assert.equal(await echo, 'x');
    await finish(clients);
  },

  'a move of a Service VIP resets the connections that it cannot keep': async (family) => {
    await beginService(family, 'holder');
    const [client] = await open(serviceVip[family], Port.service);
    await handOver(family, 'holder', 'follower');
    await assert.rejects(defined(client, 'the client').echo('x'), { code: 'ECONNRESET' });
    await finish(await open(serviceVip[family], Port.service));
  },
};

function runCases(name: string, shape: Shape, table: Readonly<Record<string, Case>>): void {
  suite(name, () => {
    for (const [title, check] of Object.entries(table)) {
      for (const family of FAMILIES) {
        test(`${title}, IPv${family}`, async () => {
          cabling.setShape(shape);
          await check(family);
        });
      }
    }
  });
}

for (const [name, shape] of Object.entries(shapes)) runCases(name, shape, cases);
runCases('the first fragment comes last', firstFragmentLast, reorderedCases);

test('the switch has delivered merged packets', () => {
  assert.ok(cabling.mergedPackets > 0);
});

for (const family of FAMILIES) {
  test(`a flood of unfinished packets reaches no other member, and stops no client, IPv${family}`, async () => {
    const countReassemblies = (member: Member): Promise<string> =>
      lan.on(member, () => run('nstat -asz IpReasmReqds Ip6ReasmReqds'));
    cabling.setShape({ fromClient: fragmentsOf });
    const clients = await openRelayed(family, 'follower');
    await assertServed(clients);
    const segment = encodeFrame(
      {
        from: addressOf('client', family),
        to: addressOf('vip', family),
        fromPort: 9,
        toPort: FrontendPort.same,
        flags: TcpFlag.ack,
        sequence: 1,
        acknowledges: 1,
        payloadBytes: 8,
      },
      { from: macOf('client'), to: macOf('holder') },
    );

    cabling.setShape({});
    const before = [await countReassemblies('follower'), await countReassemblies('bridged')];
    for (let sent = 0; sent < FRAGMENTS.maxEntries + 100; sent++) {
      wire.send(defined(fragmentsOf(segment).at(-1), 'the last fragment'));
    }
    await finish(await open(addressOf('holder', family), BackendPort.wildcard));
    assert.deepEqual(
      [await countReassemblies('follower'), await countReassemblies('bridged')],
      before,
    );

    cabling.setShape({ fromClient: fragmentsOf });
    await finish(clients);
  });
}
