// How a member reports the reachability of a VIP that another one holds.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { type AddressInfo, createServer } from 'node:net';
import { describe, it } from 'node:test';
import { setTimeout as delay, setImmediate as turn } from 'node:timers/promises';
import { silentLogger } from '../../../src/base/log.ts';
import { defaultSpec } from '../../../src/cluster/spec/document.ts';
import { emptyState, type Member } from '../../../src/cluster/state/state.ts';
import type { ObservationReport } from '../../../src/cluster/status/observations.ts';
import type { ClusterView } from '../../../src/cluster/view.ts';
import { connectOnce, Reachability } from '../../../src/vip/agent/reachability.ts';
import { FakeClock } from '../../conformance/fakes.ts';

const vip = { address: '10.0.0.100', interface: 'eth0' };
const holderMac = '02:00:00:00:00:02';
const otherMac = '02:aa:00:00:00:09';
const spec = defaultSpec({
  vips: [{ address: vip.address, interface: null }],
  vipPort: 6443,
  backendPort: 6443,
  frontends: [],
});
const members = [
  { id: 'a', macs: [] },
  { id: 'b', macs: [holderMac] },
] as unknown as readonly Member[];

function stage(leader = 'b') {
  const clock = new FakeClock();
  let view = { selfId: 'a', leader, term: 3, state: { ...emptyState, spec, members } };
  const carried = [vip];
  const world = {
    answers: [holderMac] as readonly string[],
    connect: null as string | null,
    delayMs: 0,
  };
  const reports: ObservationReport[] = [];
  const asked: (string | undefined)[] = [];
  const held: string[] = [];
  let tell: (view: ClusterView) => void = () => undefined;
  const reachability = new Reachability({
    clock,
    log: silentLogger,
    node: {
      view: () => view as unknown as ClusterView,
      onView: (listener) => {
        tell = listener;
        return () => undefined;
      },
    },
    link: {
      send: () => ({ ok: true }),
      probe: async (_name, { addresses, source, waitMs }) => {
        asked.push(source);
        return new Map(
          addresses.map((address) => [address, waitMs < world.delayMs ? [] : world.answers]),
        );
      },
    },
    vips: () => carried,
    links: () => [
      {
        index: 2,
        name: 'eth0',
        mac: '02:00:00:00:00:01',
        up: true,
        loopback: false,
        addresses: [
          { address: vip.address, prefixLength: 32 },
          { address: 'fd00::1', prefixLength: 64 },
          { address: '10.0.0.1', prefixLength: 24 },
        ],
        carrierChanges: 0,
        carriers: [],
        defaultRouteOf: [],
      },
    ],
    connect: async () => (world.connect === null ? null : { reason: world.connect }),
    onHeld: (address) => held.push(address),
    report: async (report) => void reports.push(report),
  });
  const pass = async (ms: number): Promise<void> => {
    for (let passed = 0; passed < ms; passed += 50) {
      clock.advance(50);
      for (let i = 0; i < 4; i++) await turn();
    }
  };
  const elect = (id: string, term: number): void => {
    view = { ...view, leader: id, term };
    tell(view as unknown as ClusterView);
  };
  const add = (address: string): void => {
    carried.push({ ...vip, address });
    const vips = carried.map((each) => ({ ...spec.vips[0], address: each.address }));
    const changed = { ...spec, vips } as typeof spec;
    view = { ...view, state: { ...view.state, spec: changed } };
    tell(view as unknown as ClusterView);
  };
  return { reachability, world, reports, asked, held, pass, elect, add };
}

describe('Reachability', () => {
  it('learns that the leader holds a VIP from its reply, even beside that of a device', async () => {
    const { reachability, world, held, pass } = stage();
    world.answers = [otherMac];
    reachability.start();
    await pass(500);
    assert.deepEqual(held, []);

    world.answers = [otherMac, holderMac];
    await pass(1_000);
    assert.deepEqual(new Set(held), new Set([vip.address]));
  });

  it('reaches a holder whose replies wait in a queue', async () => {
    const { reachability, world, reports, pass } = stage();
    world.delayMs = 900;
    reachability.start();
    await pass(2_000);
    assert.deepEqual(
      reports.map(({ observations }) => observations[0]?.reached),
      [true],
    );
  });

  it('probes from its own address soon after a claim, and then every ten seconds', async () => {
    const { reachability, reports, asked, pass } = stage();
    reachability.start();
    await pass(200);

    assert.deepEqual(asked, ['10.0.0.1']);
    assert.deepEqual(reports, [
      {
        nodeId: 'a',
        term: 3,
        ageMs: 0,
        observations: [{ address: vip.address, reached: true, reason: '' }],
      },
    ]);
    await pass(9_800);
    assert.equal(reports.length, 1);
    await pass(200);
    assert.equal(reports.length, 2);
  });

  for (const [name, answers, connect, want] of [
    ['nobody answers', [], null, 'no ARP answer'],
    [
      'another host answers',
      [otherMac],
      null,
      `ARP answered by ${otherMac}, expected ${holderMac}`,
    ],
    [
      'another host answers as well',
      [holderMac, otherMac],
      null,
      `ARP answered by ${otherMac}, expected ${holderMac}`,
    ],
    ['nobody listens', [holderMac], 'connect to port 6443 refused', 'connect to port 6443 refused'],
  ] as const) {
    it(`probes twice before it reports that ${name}, and retries soon`, async () => {
      const { reachability, world, reports, asked, pass } = stage();
      Object.assign(world, { answers, connect });
      reachability.start();
      await pass(500);

      assert.equal(asked.length, 2);
      assert.deepEqual(reports[0]?.observations, [
        {
          address: vip.address,
          reached: false,
          reason: want,
          ...(answers.length === 0 && { code: 'unresolved' }),
        },
      ]);
      assert.equal(reachability.seen(vip.address)?.reason, want);
      Object.assign(world, { answers: [holderMac], connect: null });
      await pass(1_000);
      assert.equal(reports.at(-1)?.observations[0]?.reached, true);
    });
  }

  it('says that it reached the VIP under an earlier holder, and rechecks when an outage ends', async () => {
    const { reachability, world, reports, pass, elect } = stage();
    reachability.start();
    await pass(200);
    world.answers = [];
    elect('c', 4);
    await pass(500);
    assert.equal(reports.at(-1)?.observations[0]?.reachedBefore, true);

    world.answers = [holderMac];
    reachability.recheck();
    await pass(50);
    assert.equal(reachability.seen(vip.address)?.reached, true);
  });

  it('probes a new VIP soon, and keeps the results for the others', async () => {
    const { reachability, reports, pass, add } = stage();
    reachability.start();
    await pass(200);
    add('10.0.0.101');
    assert.equal(reachability.seen(vip.address)?.reached, true);
    await pass(200);

    const seen = reports.at(-1)?.observations.map(({ address }) => address);
    assert.deepEqual(seen, [vip.address, '10.0.0.101']);
    await pass(9_800);
    assert.equal(reports.length, 2);
  });

  it('discards its results on a leader change, and does not probe as leader', async () => {
    const { reachability, reports, asked, pass, elect } = stage();
    reachability.start();
    await pass(200);
    elect('a', 4);
    assert.equal(reachability.seen(vip.address), null);
    await pass(20_000);
    assert.equal(asked.length, 1);

    elect('b', 5);
    await pass(200);
    assert.equal(reports.at(-1)?.term, 5);
    reachability.stop();
    await pass(20_000);
    assert.equal(asked.length, 2);
  });
});

it('does not take a stall of its own for a connection that timed out', async (t) => {
  const server = createServer((socket) => socket.destroy()).listen(0, '127.0.0.1');
  t.after(() => server.close());
  await once(server, 'listening');
  const clock = new FakeClock();
  // The deadline passes among the timers, before the event loop polls the socket.
  await delay(0);
  const failure = connectOnce(clock, '127.0.0.1', (server.address() as AddressInfo).port, 500);
  process.nextTick(() => clock.advance(500));

  assert.equal(await failure, null);
});
