/** IPVS forwarding, verified with ipvsadm. Runs only in the test VM. */
import assert from 'node:assert/strict';
import { after, before, beforeEach, suite, type TestContext, test } from 'node:test';
import { shareTurnsWith, turnClock } from '../../src/base/slices.ts';
import type { ForwardBackend } from '../../src/lb/ports.ts';
import { sweep } from '../../src/linux/cleanup.ts';
import type { IpvsServiceKey } from '../../src/linux/ipvs/codec.ts';
import { IpvsForwarder } from '../../src/linux/ipvs/forwarder.ts';
import { VirtualServers } from '../../src/linux/ipvs/virtual-servers.ts';
import { Conntrack } from '../../src/linux/netlink/conntrack.ts';
import { GenericNetlink } from '../../src/linux/netlink/genetlink.ts';
import { inNamespace, run } from '../conformance/netns.ts';
import { assertInside } from './inside.ts';
import { createScene, type IpvsScene, type Net, nets, PORT, vipOn } from './ipvs-scene.ts';
import { dial, line } from './sockets.ts';

assertInside();
run('modprobe ip_vs');

let scene: IpvsScene;
const forwarder = new IpvsForwarder();

before(() => {
  scene = createScene();
});
beforeEach(() => {
  run('ipvsadm -C');
  return forwarder.clear();
});
after(() => scene.close());

const remote = (net: Net): readonly ForwardBackend[] =>
  (['b1', 'b2', 'b3'] as const).map((host) => scene.backend(net, host));

const who = (answer: string): string => answer.split(' ')[0] ?? '';

async function tally(net: Net, connections: number): Promise<Readonly<Record<string, number>>> {
  const counts: Record<string, number> = {};
  for (let i = 0; i < connections; i++) {
    const answer = who(await scene.ask('client', net));
    counts[answer] = (counts[answer] ?? 0) + 1;
  }
  return counts;
}

/** A connection that stays, and its server. */
async function open(net: Net, from: 'client' | 'b1' = 'client') {
  const connection = dial(scene.places[from], net.vip, PORT);
  assert.ok(typeof connection === 'object', `the connection is ${String(connection)}`);
  const server = who(await line(connection));
  return {
    server,
    async echo(text: string): Promise<string> {
      connection.write(`${text}\n`);
      return line(connection);
    },
    next: () => line(connection),
    close: () => connection.destroy(),
  };
}

const listed = (): string => run('ipvsadm -Ln');

async function withoutNft<T>(action: () => Promise<T>): Promise<T> {
  const { PATH } = process.env;
  process.env.PATH = '/nonexistent';
  try {
    return await action();
  } finally {
    process.env.PATH = PATH;
  }
}

/** For each destination that is added from now on, whether the table then has `text`. */
function tableOnAdding(t: TestContext, text: string): readonly boolean[] {
  const { addDestination } = VirtualServers.prototype;
  const wasInTable: boolean[] = [];
  t.mock.method(
    VirtualServers.prototype,
    'addDestination',
    function (this: VirtualServers, ...args: Parameters<typeof addDestination>): void {
      wasInTable.push(run('nft list table inet holdfast_ipvs').includes(text));
      addDestination.apply(this, args);
    },
  );
  return wasInTable;
}

const targetOf = ({ address, port }: ForwardBackend): string => `${address} . tcp . ${port}`;

test("is available if the kernel has it, but not alongside kube-proxy's IPVS mode", () => {
  assert.equal(forwarder.unavailable(), null);
  run('ip link add kube-ipvs0 type dummy');
  assert.match(forwarder.unavailable() ?? '', /kube-proxy runs in IPVS mode/);
  run('ip link del kube-ipvs0');
});

for (const net of nets) {
  suite(`IPv${net.family}`, () => {
    test('round-robin is even, and backends see the holder', async () => {
      await forwarder.set([scene.plan(net, remote(net))]);

      assert.deepEqual(await tally(net, 12), { b1: 4, b2: 4, b3: 4 });
      const saw = (await scene.ask('client', net)).split(' ')[2];
      assert.equal(saw, scene.address(net, 'holder'));
      assert.match(listed(), /FWM +\d+ (?:IPv6 )?rr/);
    });

    test('reaches a backend from everywhere, and the local one too', async () => {
      const everybody = [...remote(net), scene.backend(net, 'holder')];
      for (const from of ['client', 'holder', 'b1', 'pod'] as const) {
        for (const backend of everybody) {
          await forwarder.set([scene.plan(net, [backend])]);
          const answer = await scene.ask(from, net);
          assert.equal(who(answer), backend.name, `from ${from}: ${answer}`);
        }
      }
    });

    test('acts only while the VIP is here', async () => {
      await forwarder.set([scene.plan(net, remote(net))]);
      run(`ip addr del ${vipOn(net, 'eth0')}`);
      inNamespace(scene.places.b2 ?? '', () => run(`ip addr add ${vipOn(net, 'eth0')}`));

      const answer = await scene.ask('holder', net);
      inNamespace(scene.places.b2 ?? '', () => run(`ip addr del ${vipOn(net, 'eth0')}`));
      run(`ip addr add ${vipOn(net, 'eth0')}`);
      run('ip neigh flush all');
      inNamespace(scene.places.client ?? '', () => run('ip neigh flush all'));

      assert.equal(who(answer), 'b2', 'the other holder');
    });

    test('established connections outlive every change', async () => {
      await forwarder.set([scene.plan(net, remote(net))]);
      const kept = [await open(net), await open(net), await open(net)];

      await forwarder.set([scene.plan(net, [scene.backend(net, 'b1')])]);
      assert.deepEqual(await tally(net, 3), { b1: 3 });
      await forwarder.set([scene.plan(net, remote(net), { scheduler: 'weighted' })]);
      await forwarder.set([scene.plan(net, remote(net), { scheduler: 'source-hash' })]);
      assert.match(listed(), / mh /);
      await forwarder.set([scene.plan(net, [])]);
      await forwarder.set([]);

      for (const connection of kept) assert.equal(await connection.echo('still'), 'still');
      for (const connection of kept) connection.close();
    });

    test('a drained destination is removed', async () => {
      await forwarder.set([scene.plan(net, [scene.backend(net, 'b1')])]);
      const kept = await open(net);
      await forwarder.set([scene.plan(net, [scene.backend(net, 'b2')])]);
      assert.match(listed(), new RegExp(`${net.prefix}11\\S*:6443 +Masq +0`));

      const counts = await forwarder.counts();
      assert.deepEqual(
        counts.map(({ frontend, backend, connections }) => [frontend, backend, connections]),
        [[`api${net.family}`, 'b2', 0]],
      );
      assert.equal(await kept.echo('on'), 'on');
      kept.close();
    });

    test('without backends connections are refused', async () => {
      await forwarder.set([scene.plan(net, [])]);
      assert.equal(await scene.ask('client', net), 'refused');
      assert.equal(await scene.ask('holder', net), 'refused');

      await forwarder.set([scene.plan(net, [scene.backend(net, 'b3')])]);
      assert.equal(who(await scene.ask('client', net)), 'b3');
    });

    test('resetBackend() ends the connections to one backend and no other', async () => {
      const [first, second] = remote(net) as [ForwardBackend, ForwardBackend];
      const plan = scene.plan(net, [first, second]);
      await forwarder.set([plan]);
      const kept = [await open(net), await open(net)];
      assert.deepEqual(kept.map(({ server }) => server).sort(), ['b1', 'b2']);
      const counts = await forwarder.counts();
      assert.deepEqual(
        counts.map(({ connections }) => connections),
        [1, 1],
      );

      await forwarder.set([scene.plan(net, [second])]);
      assert.equal(await forwarder.resetBackend(plan, first), 1);

      for (const { server, echo, close } of kept) {
        assert.equal(await echo('there?'), server === 'b1' ? 'reset' : 'there?');
        close();
      }
    });

    test('resetBackend() leaves a backend that returns meanwhile in its service', async (t) => {
      const [first, second] = remote(net) as [ForwardBackend, ForwardBackend];
      await forwarder.set([scene.plan(net, [first])]);
      t.after((await open(net)).close);
      await forwarder.set([scene.plan(net, [second])]);

      const both = scene.plan(net, [first, second]);
      await Promise.all([forwarder.resetBackend(both, first), forwarder.set([both])]);

      assert.deepEqual(await tally(net, 2), { b1: 1, b2: 1 });
    });

    test('resetBackend() leaves a backend whose return waits behind another change', async () => {
      const [first, second, third] = remote(net) as [ForwardBackend, ...ForwardBackend[]];
      assert.ok(second !== undefined && third !== undefined);
      await forwarder.set([scene.plan(net, [second])]);

      const both = scene.plan(net, [first, second]);
      await Promise.all([
        forwarder.set([scene.plan(net, [second, third])]),
        forwarder.resetBackend(both, first),
        forwarder.set([both]),
      ]);

      assert.deepEqual(await tally(net, 2), { b1: 1, b2: 1 });
    });

    test('resetBackend() leaves a backend that leaves and returns meanwhile', async (t) => {
      const [first, second] = remote(net) as [ForwardBackend, ForwardBackend];
      const both = scene.plan(net, [first, second]);
      await forwarder.set([both]);
      const kept = [await open(net), await open(net)];
      for (const { close } of kept) t.after(close);

      await Promise.all([
        forwarder.resetBackend(both, first),
        forwarder.set([scene.plan(net, [second])]),
        forwarder.set([both]),
      ]);

      assert.deepEqual(await tally(net, 2), { b1: 1, b2: 1 });
      for (const { echo } of kept) assert.equal(await echo('still'), 'still');
    });

    test('resetBackend() resets an idle client without nft, and closes no socket', async (t) => {
      const [first, second] = remote(net) as [ForwardBackend, ForwardBackend];
      await forwarder.set([scene.plan(net, [first])]);
      const kept = await open(net);
      t.after(kept.close);
      await forwarder.set([scene.plan(net, [second])]);
      // Closing a netfilter socket blocks the thread during another program's transaction.
      const closing = t.mock.method(Conntrack.prototype, 'close');

      assert.equal(await withoutNft(() => forwarder.resetBackend(scene.plan(net, []), first)), 1);

      assert.equal(await kept.next(), 'reset');
      assert.equal(closing.mock.callCount(), 0);
    });

    test('handOver() lets a reset finish', async (t) => {
      const [first, second] = remote(net) as [ForwardBackend, ForwardBackend];
      await forwarder.set([scene.plan(net, [first])]);
      t.after((await open(net)).close);
      await forwarder.set([scene.plan(net, [second])]);

      const reset = forwarder.resetBackend(scene.plan(net, []), first);
      await forwarder.handOver();

      assert.equal(await reset, 1);
    });

    test('release() ends all connections of a VIP', async () => {
      await forwarder.set([scene.plan(net, remote(net))]);
      const kept = [await open(net), await open(net)];

      assert.equal(await forwarder.release(net.vip), 2);

      for (const { echo, close } of kept) {
        assert.equal(await echo('there?'), 'reset');
        close();
      }
      assert.match(who(await scene.ask('client', net)), /^b\d$/, 'new ones are served');
    });

    test('release() keeps a service for each mark in the table, and leaves idle ones', async (t) => {
      const plan = scene.plan(net, remote(net));
      await forwarder.set([plan, { ...plan, name: 'idle', port: PORT + 1 }]);
      const kept = await open(net);
      t.after(kept.close);
      const { removeService } = VirtualServers.prototype;
      const wasInTable: boolean[] = [];
      t.mock.method(
        VirtualServers.prototype,
        'removeService',
        function (this: VirtualServers, service: IpvsServiceKey): void {
          const marks = run(`nft list map inet holdfast_ipvs marks${net.family}`);
          wasInTable.push(marks.includes(service.mark.toString(16)));
          removeService.call(this, service);
        },
      );

      assert.equal(await forwarder.release(net.vip), 1);
      assert.deepEqual(wasInTable, [false]);
    });

    test('a backend that joins gets no connection before it is masqueraded', async (t) => {
      const [first, second] = remote(net) as [ForwardBackend, ForwardBackend];
      await forwarder.set([scene.plan(net, [first])]);
      const wasInTable = tableOnAdding(t, targetOf(second));

      await forwarder.set([scene.plan(net, [first, second])]);
      assert.deepEqual(wasInTable, [true]);
      assert.deepEqual(await tally(net, 2), { b1: 1, b2: 1 });
    });

    test('a backend that replaces all others does not wait for the table', async (t) => {
      const local = scene.backend(net, 'holder');
      await forwarder.set([scene.plan(net, [scene.backend(net, 'b1')])]);
      const wasInTable = tableOnAdding(t, targetOf(local));

      await forwarder.set([scene.plan(net, [local])]);
      assert.deepEqual(wasInTable, [false]);
    });

    test('a backend that joins is offered even if nft fails', async () => {
      const [first, second] = remote(net) as [ForwardBackend, ForwardBackend];
      await forwarder.set([scene.plan(net, [first])]);
      await assert.rejects(withoutNft(() => forwarder.set([scene.plan(net, [first, second])])));
      assert.ok(listed().includes(second.address), listed());
    });

    test('a backend that changes to direct routing is masqueraded until then', async (t) => {
      const backend = scene.backend(net, 'b3');
      await forwarder.set([scene.plan(net, [backend])]);
      const { changeDestination } = VirtualServers.prototype;
      const wasInTable: boolean[] = [];
      t.mock.method(
        VirtualServers.prototype,
        'changeDestination',
        function (this: VirtualServers, ...args: Parameters<typeof changeDestination>): void {
          const table = run('nft list table inet holdfast_ipvs');
          wasInTable.push(table.includes(`${backend.address} . tcp . ${backend.port}`));
          changeDestination.apply(this, args);
        },
      );

      await forwarder.set([scene.plan(net, [{ ...backend, mode: 'direct' }])]);
      assert.deepEqual(wasInTable, [true]);
    });

    test('a frontend without backends gets its mark only with its next backend', async (t) => {
      const [first, second] = remote(net) as [ForwardBackend, ForwardBackend];
      await forwarder.set([scene.plan(net, [first])]);
      // This connection keeps the service in the kernel.
      t.after((await open(net)).close);
      await forwarder.set([scene.plan(net, [])]);
      const { addDestination } = VirtualServers.prototype;
      const wasMarked: boolean[] = [];
      t.mock.method(
        VirtualServers.prototype,
        'addDestination',
        function (this: VirtualServers, ...args: Parameters<typeof addDestination>): void {
          const marks = run(`nft list map inet holdfast_ipvs marks${net.family}`);
          wasMarked.push(marks.includes(args[0].mark.toString(16)));
          addDestination.apply(this, args);
        },
      );

      await forwarder.set([scene.plan(net, [second])]);
      assert.deepEqual(wasMarked, [false]);
      assert.deepEqual(await tally(net, 1), { b2: 1 });
    });

    test('refills a set that someone has flushed', async () => {
      const plans = [scene.plan(net, [scene.backend(net, 'b1')])];
      await forwarder.set(plans);
      run(`nft flush map inet holdfast_ipvs marks${net.family}`);
      assert.equal(who(await scene.ask('client', net)), 'holder');

      await forwarder.set(plans);
      assert.equal(who(await scene.ask('client', net)), 'b1');
    });

    test('restores a table that someone has flushed', async () => {
      const plans = [scene.plan(net, [scene.backend(net, 'b1')])];
      await forwarder.set(plans);
      run('nft flush table inet holdfast_ipvs');
      assert.equal(who(await scene.ask('client', net)), 'holder');

      await forwarder.set(plans);
      assert.equal(who(await scene.ask('client', net)), 'b1');
    });

    test('honors weights', async () => {
      const [first, second] = remote(net) as [ForwardBackend, ForwardBackend];
      const backends = [{ ...first, weight: 3 }, second];
      await forwarder.set([scene.plan(net, backends, { scheduler: 'weighted' })]);
      assert.deepEqual(await tally(net, 8), { b1: 6, b2: 2 });
    });

    test("keeps other programs' IPVS services", async () => {
      const theirs = net.family === 4 ? '10.79.0.77:80' : '[fd79::77]:80';
      run(`ipvsadm -A -t ${theirs} -s rr`);
      run(`ipvsadm -A -f 7${net.family === 4 ? '' : ' -6'} -s rr`);
      await forwarder.set([scene.plan(net, remote(net))]);
      await forwarder.set([]);
      await forwarder.clear();

      const left = listed();
      assert.match(left, /10\.79\.0\.77:80|\[fd79::77\]:80/);
      assert.match(left, /FWM +7/);
      assert.equal([...left.matchAll(/FWM/g)].length, 1);
      assert.doesNotMatch(run('nft list tables'), /holdfast/);
    });

    test('cleanup finds what an agent that was killed left behind', async () => {
      await forwarder.set([scene.plan(net, remote(net))]);
      const found = sweep().join('\n');
      assert.match(found, /holdfast_ipvs/);
      assert.match(found, new RegExp(`IPv${net.family} IPVS service`));
      assert.doesNotMatch(listed(), /FWM/);
      assert.doesNotMatch(run('nft list tables'), /holdfast/);
    });

    for (const mode of ['direct', 'tunnel'] as const) {
      test(`${mode} routing keeps the client's address`, async () => {
        acceptUntranslated(net, mode);
        await forwarder.set([scene.plan(net, [scene.backend(net, 'b3', { mode })])]);
        const answer = await scene.ask('client', net);
        assert.equal(answer, `b3 saw ${scene.address(net, 'client')}`);
      });
    }
  });
}

/** Sets b3 up as a real server of direct routing or tunnelling: the VIP, and no ARP for it. */
function acceptUntranslated(net: Net, mode: 'direct' | 'tunnel'): void {
  inNamespace(scene.places.b3 ?? '', () => {
    run('sysctl -q -w net.ipv4.conf.all.arp_ignore=1 net.ipv4.conf.all.arp_announce=2');
    run('sysctl -q -w net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.eth0.rp_filter=0');
    run(`ip addr replace ${vipOn(net, 'lo')}`);
    if (mode === 'direct') return;
    const [type, name] = net.family === 4 ? ['ipip', 'tunl1'] : ['ip6tnl', 'tnl1'];
    const ends = `local ${scene.address(net, 'b3')} remote ${scene.address(net, 'holder')}`;
    run(`ip link add ${name} type ${type} ${net.family === 4 ? '' : 'mode ip6ip6 '}${ends}`);
    run(`ip link set ${name} up`);
    run(`sysctl -q -w net.ipv4.conf.${name}.rp_filter=0`);
  });
}

test('many frontends are set, released and cleared with few requests per turn', async (t) => {
  const [net = assert.fail()] = nets;
  const plans = Array.from({ length: 48 }, (_, at) =>
    scene.plan(net, remote(net), { name: `f${at}`, address: `10.79.1.${at + 1}` }),
  );
  // Each step uses up its slice, however fast this machine is.
  const clock = turnClock();
  let aheadMs = 0;
  const now = (): number => {
    aheadMs += 10;
    return clock.now() + aheadMs;
  };
  shareTurnsWith({ ...clock, now, after: (delayMs, callback) => clock.after(delayMs, callback) });
  t.after(() => shareTurnsWith(clock));
  const sliced = new IpvsForwarder();
  const spies = (['acknowledge', 'dump'] as const).map((name) =>
    t.mock.method(GenericNetlink.prototype, name),
  );
  let [before, most] = [0, 0];
  const count = (): void => {
    const requests = spies.reduce((sum, spy) => sum + spy.mock.callCount(), 0);
    [before, most] = [requests, Math.max(most, requests - before)];
  };
  const ticking = setInterval(count, 1);
  t.after(() => clearInterval(ticking));
  const services = (): number => run('ipvsadm -Ln').match(/^FWM/gm)?.length ?? 0;

  await sliced.set(plans);
  await Promise.all(plans.map(({ address }) => sliced.release(address)));
  assert.equal(services(), plans.length);
  await sliced.clear();
  count();

  assert.equal(services(), 0);
  assert.ok(most > 0 && most < plans.length / 2, `${most} requests in one turn`);
});
