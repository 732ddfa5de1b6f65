/**
 * What a Service's clients see in planned moves and without a quorum, over IPv4 and IPv6. The
 * agents have the unit's capabilities.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { assertUnitRights, asUnit } from '../harness/as-unit.ts';
import { until } from '../harness/clock.ts';
import type { Cluster } from '../harness/cluster.ts';
import { Held } from '../harness/held.ts';
import type { Host } from '../harness/host.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { formSeeded } from '../harness/seeded-services.ts';
import {
  SERVICE_PORT,
  seededPool,
  serveOnEachHost,
  untilAnswered,
} from '../harness/service-cluster.ts';

const kept = ['10.77.0.200', 'fd77::200', '10.77.0.201', 'fd77::201', '10.77.0.202', 'fd77::202'];
const released = ['10.77.0.210'];
const COUNT = 3;
const oneHolder = /^n\d$/;

let lab: Lab;
let cluster: Cluster;
let nextPort = 10_000;

before(async () => {
  lab = await createLab({ hosts: 3, ipv6: true });
  for (const host of lab.hosts) host.agentWrapper = asUnit([host.directory]);
  await serveOnEachHost(lab);
  const pools = [seededPool('kept', kept, 'keep'), seededPool('strict', released, 'release')];
  cluster = await formSeeded(lab, {
    timing: 'wan',
    pools: pools.flatMap((it) => it.pools),
    allocations: pools.flatMap((it) => it.allocations),
  });
  assertUnitRights(lab.host('n1'));
});
after(() => lab?.close());

const notOn = (...hosts: Host[]): RegExp =>
  new RegExp(`^(?!${hosts.map(({ name }) => name).join('|')})n\\d$`);

/** Long-lived connections to the first VIP of each family. */
class Clients implements AsyncDisposable {
  readonly #all: Held[] = [];

  async open(vips = kept.slice(0, 2)): Promise<void> {
    for (const address of vips) {
      nextPort += 100;
      const config = { address, port: SERVICE_PORT, count: COUNT, firstPort: nextPort };
      this.#all.push(await Held.open(lab.client, config));
    }
  }

  async assertAlive(when: string): Promise<void> {
    for (const held of this.#all) {
      assert.deepEqual(await held.speak(), { answered: COUNT, ended: {}, silent: 0 }, when);
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all(this.#all.map((held) => held.stop()));
  }
}

async function drain(host: Host, ...drained: Host[]): Promise<void> {
  await host.must(['member', 'drain', host.name]);
  await untilAnswered(lab, kept, notOn(host, ...drained));
}

async function undrainAll(): Promise<void> {
  for (const host of lab.hosts) await host.must(['member', 'undrain', host.name]);
}

/** Leaves all VIPs on `host`. */
async function gatherOn(host: Host): Promise<void> {
  for (const other of lab.hosts.filter((it) => it !== host)) {
    await host.must(['member', 'drain', other.name]);
  }
  await untilAnswered(lab, [...kept, ...released], new RegExp(`^${host.name}$`));
  await undrainAll();
  await cluster.settled();
}

test('connections survive a chain of drains, and a return to their first host', async () => {
  const [n1, n2, n3] = [lab.host('n1'), lab.host('n2'), lab.host('n3')];
  await gatherOn(n1);
  await using clients = new Clients();
  await clients.open();
  await n1.must(['member', 'drain', 'n3']);
  await drain(n1, n3);
  await clients.assertAlive('on the second holder');
  await clients.open();
  await n1.must(['member', 'undrain', 'n3']);
  await drain(n2, n1);
  await clients.assertAlive('on the third holder');
  await clients.open();
  await n1.must(['member', 'undrain', 'n1']);
  await drain(n3, n2);
  await clients.assertAlive('back on the first holder');
  await undrainAll();
});

test('connections survive a rolling restart of all agents', async () => {
  await cluster.settled();
  await using clients = new Clients();
  for (const host of lab.hosts) {
    await clients.open();
    await host.stopAgent(60_000);
    await untilAnswered(lab, kept, notOn(host));
    await clients.assertAlive(`while ${host.name} is stopped`);
    await host.startAgent();
    await cluster.settled();
    await clients.assertAlive(`after ${host.name} has started`);
  }
});

test('a former holder that goes down is skipped, so that its clients get a reset', async () => {
  const n1 = lab.host('n1');
  await gatherOn(n1);
  const config = { address: kept[0] ?? '', port: SERVICE_PORT, count: COUNT, firstPort: 18_000 };
  const held = await Held.open(lab.client, config);
  await drain(n1);
  await lab.switch.cut('n1');
  assert.deepEqual(await held.speak(), { answered: 0, ended: { ECONNRESET: COUNT }, silent: 0 });
  await held.stop();
  await lab.switch.heal();
  await cluster.settled();
  await undrainAll();
});

test('without a quorum a live holder keeps its VIPs, and a hung one is replaced', async () => {
  const [n1, n2, n3] = [lab.host('n1'), lab.host('n2'), lab.host('n3')];
  await gatherOn(n1);
  await using clients = new Clients();
  await clients.open();
  await Promise.all([n2.killAgent(), n3.killAgent()]);
  await untilAnswered(lab, released, /^$/);
  await untilAnswered(lab, kept, /^n1$/);
  assert.doesNotMatch(n1.agent.log().split('services.grant-lost').at(-1) ?? '', /vip-adopted/);
  await clients.assertAlive('without a quorum');

  n1.pauseAgent();
  await untilAnswered(lab, kept, /^$/);
  await n2.startAgent();
  await untilAnswered(lab, kept, /^n2$/);
  assert.match(await n2.cli(['service', 'list']).then((it) => it.stdout), /10\.77\.0\.200 .*n2/);

  await using adopted = new Clients();
  await adopted.open();
  n1.resumeAgent();
  await n3.startAgent();
  await cluster.settled();
  await untilAnswered(lab, [...kept, ...released], oneHolder);
  await adopted.assertAlive('after the quorum has returned');
});

test('a holder that was cut off yields when it hears its successor, and adopts nothing', async () => {
  const n3 = lab.host('n3');
  await gatherOn(n3);
  await n3.must(['service', 'rebalance']);
  const logged = n3.agent.log().length;
  const news = (): string => n3.agent.log().slice(logged);
  await lab.switch.cut('n3');
  await untilAnswered(lab, [...kept, ...released], notOn(n3));
  await until(() => news().includes('services.grant-lost'), { what: 'n3 to lose its grant' });

  // ARP and NDP pass again, but Raft does not.
  const rules =
    'table inet t { chain c { type filter hook input priority 0; meta l4proto tcp drop; }; }';
  assert.equal((await n3.exec(['nft', rules])).code, 0);
  await lab.switch.heal();
  await until(() => news().includes('services.vip-yielded'), { what: 'n3 to yield' });
  await untilAnswered(lab, [...kept, ...released], notOn(n3));
  assert.doesNotMatch(news(), /services\.vip-adopted/);
});
