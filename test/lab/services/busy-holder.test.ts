/**
 * Restarts of the agents while a Service's holder has a large conntrack table. When the VIP returns
 * to that host, its agent needs seconds to find its own connections among the closed ones.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { apiServerPort } from '../harness/api-server.ts';
import { asUnit } from '../harness/as-unit.ts';
import { patienceMs, throughout } from '../harness/clock.ts';
import { addClosedConnections } from '../harness/closed-connections.ts';
import { Held } from '../harness/held.ts';
import type { Host } from '../harness/host.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { Networks } from '../harness/networks.ts';
import { formSeeded } from '../harness/seeded-services.ts';
import { untilStatus } from '../harness/service.ts';
import {
  SERVICE_PORT,
  seededPool,
  serveOnEachHost,
  untilAnswered,
} from '../harness/service-cluster.ts';
import { changeSpec } from '../harness/spec.ts';

const service = { address: '10.77.0.200', port: SERVICE_PORT };

/** Long-lived connections. Each call of `open` has a process and client ports of its own. */
class Clients {
  readonly #lab: Lab;
  readonly #counts = new Map<Held, number>();
  #nextPort = 1_500;

  constructor(lab: Lab) {
    this.#lab = lab;
  }

  async open(count: number, to = service): Promise<Held> {
    const held = await Held.open(this.#lab.client, { ...to, count, firstPort: this.#nextPort });
    this.#nextPort += count + 100;
    this.#counts.set(held, count);
    assert.deepEqual(await held.failedAttempts(), []);
    return held;
  }

  async assertAlive(when: string, some: Iterable<Held> = this.#counts.keys()): Promise<void> {
    for (const held of some) {
      const alive = { when, answered: this.#counts.get(held), ended: {}, silent: 0 };
      assert.deepEqual({ when, ...(await held.speak(patienceMs)) }, alive);
    }
  }

  /** Keeps `some` connections busy for as long as `work` takes. */
  speakDuring(when: string, some: readonly Held[], work: Promise<unknown>): Promise<void> {
    return throughout(work, () => this.assertAlive(when, some));
  }
}

async function form(lab: Lab, balances: boolean): ReturnType<typeof formSeeded> {
  for (const host of lab.hosts) host.agentWrapper = asUnit([host.directory]);
  await serveOnEachHost(lab);
  const pool = seededPool('main', [service.address], 'keep');
  return await formSeeded(lab, { timing: 'wan', ...pool, balances });
}

async function holder(lab: Lab, except?: Host): Promise<Host> {
  const by = new RegExp(`^(?!${except?.name})n\\d$`);
  return lab.host((await untilAnswered(lab, [service.address], by)).get(service.address) ?? '');
}

test('on a bridge, connections survive the return of a VIP to a busy host', async () => {
  await using lab = await createLab({ hosts: 3, ipv6: true });
  await new Networks(lab).bridgeNics();
  const cluster = await form(lab, false);
  const clients = new Clients(lab);
  const first = await holder(lab);
  const own = await clients.open(50);
  await first.stopAgent(60_000);
  const second = await holder(lab, first);
  const others = await clients.open(50);
  await Promise.all([addClosedConnections(first.namespace, service), first.startAgent()]);
  await cluster.settled();

  const openOnReturn = async (): Promise<void> => {
    assert.equal(await holder(lab, second), first);
    await clients.open(10);
  };
  const move = Promise.all([second.stopAgent(60_000), openOnReturn()]);
  await clients.speakDuring('the return', [own, others], move);
  await clients.assertAlive('after the return');
});

test('30,000 connections survive a rolling restart, with an edited spec and a busy holder', async () => {
  await using lab = await createLab({ hosts: 3, ipv6: true });
  const cluster = await form(lab, true);
  const added = { address: lab.vip, port: apiServerPort + 1 };
  await changeSpec({ lab, cluster }, ({ frontends }) => {
    frontends.push({ ...(frontends[0] as object), name: 'added', port: added.port });
  });
  const untilRelayed = async (): Promise<void> => {
    await cluster.settled();
    for (const host of lab.hosts) {
      await untilStatus(
        host,
        'two relayed frontends',
        ({ frontends }) =>
          frontends.length === 2 && frontends.every(({ dataPath }) => dataPath === 'relay'),
      );
    }
  };
  await untilRelayed();

  const clients = new Clients(lab);
  await clients.open(5_900, added);
  await clients.open(12_000);
  const busy = [await clients.open(50)];
  const restart = async (host: Host, whileStopped?: () => Promise<void>): Promise<void> => {
    await clients.speakDuring(`the stop of ${host.name}`, busy, host.stopAgent(60_000));
    await whileStopped?.();
    await clients.speakDuring(
      `the start of ${host.name}`,
      busy,
      host.startAgent().then(untilRelayed),
    );
  };
  const first = await holder(lab);
  await restart(first, async () => {
    await holder(lab, first);
    await clients.open(12_000);
    busy.push(await clients.open(50));
    await addClosedConnections(first.namespace, service);
  });
  const second = await holder(lab);
  await restart(second, async () => assert.equal(await holder(lab, second), first));
  for (const host of lab.hosts) if (host !== first && host !== second) await restart(host);
  await clients.assertAlive('after the restarts');
});
