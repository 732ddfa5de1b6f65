/** Graceful restart against FRR and BIRD: which stops keep the ECMP routes, and which end them. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { RESTART_MS } from '../../../src/cluster/spec/graceful-restart.ts';
import { lasting, monotonicMs, until } from '../harness/clock.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { untilStatus } from '../harness/service.ts';
import { clusterPolicy, RoutedSite, vipsAt, workers } from './routed-site.ts';

const [web, single] = [vipsAt(1), vipsAt(2)];
const plain = { gracefulRestart: true };
const withBfd = { ...plain, bfd: { interval: '300ms' } };

let lab: Lab;
let site: RoutedSite;

before(async () => {
  lab = await createLab({ hosts: 4, ipv6: true });
  site = await RoutedSite.form(lab);
  await site.configure(plain);
  await site.cluster.expose('web', web, clusterPolicy);
  await site.cluster.expose('single', single);
  await site.cluster.scale('single', { n2: 1 });
});
after(() => lab?.close());

/** Waits until both routers have had End-of-RIB from all hosts. */
async function restartsEnded(): Promise<void> {
  for (const { daemon } of site.edges) {
    let text = '';
    const hasEnded = async (): Promise<boolean> => {
      if (daemon.kind === 'bird') {
        text = await daemon.command('show protocols all');
        return !/graceful restart active/.test(text);
      }
      text = await daemon.command('show bgp neighbors');
      return text.match(/End-of-RIB received: IPv4/g)?.length === lab.hosts.length;
    };
    await until(hasEnded, { everyMs: 200, what: 'End-of-RIB', saw: () => text });
  }
}

/** The routes must change by the event, and not by the router's restart timer. */
async function leaves(hosts: readonly string[], event: () => Promise<unknown>): Promise<void> {
  const startedAt = monotonicMs();
  await event();
  await site.routedTo(web, hosts);
  assert.ok(monotonicMs() - startedAt < RESTART_MS);
}

for (const [name, peer] of Object.entries({ 'without BFD': plain, 'with BFD': withBfd })) {
  test(`a rolling restart changes no route, ${name}`, async () => {
    await site.configure(peer);
    await site.healthy();
    await site.routedTo(web, workers);
    await site.routedTo(single, ['n2']);
    await site.undisturbed([...web, ...single], async () => {
      for (const host of lab.hosts) {
        await host.stopAgent();
        await host.must(['cleanup']);
        if (host.name === 'n2') {
          await untilStatus(
            site.voter,
            'VIPs that depend on the stopped host',
            ({ verdict, services }) => verdict === 'degraded' && services?.states.unknown === 2,
          );
          // Well beyond the BFD detection time.
          await lasting(2_000);
          await using fresh = await site.streamsTo(single);
          await fresh.assertAlive('without an agent');
        }
        await host.startAgent();
        await site.healthy();
      }
      await restartsEnded();
    });
  });
}

test('after a restart, BFD still detects a lost host', async () => {
  await leaves(['n2', 'n3'], () => lab.switch.unplug('n4'));
  await leaves(workers, () => lab.switch.heal());
});

test('a drain withdraws the routes, also those that a stopped agent has left', async () => {
  await site.healthy();
  await leaves(['n2', 'n4'], () => site.voter.must(['member', 'drain', 'n3']));
  await leaves(['n2'], async () => {
    await lab.host('n4').stopAgent();
    await site.voter.must(['member', 'drain', 'n4']);
    await lab.host('n4').startAgent();
  });
});

test('the excluded voter does not stand in while the only next hop restarts', async () => {
  await site.undisturbed(web, async () => {
    await lab.host('n2').stopAgent();
    await lab.host('n2').startAgent();
    await site.healthy();
    await restartsEnded();
  });
  for (const name of ['n3', 'n4']) await site.voter.must(['member', 'undrain', name]);
});

test('a router never keeps a route that has one holder, and status says why', async () => {
  await site.configure(plain, {});
  await untilStatus(site.voter, 'the advice', (status) =>
    /graceful restart is off .*pool routed/.test(JSON.stringify(status)),
  );
  await site.healthy();
  await site.routedTo(single, ['n2']);
  const startedAt = monotonicMs();
  await lab.host('n2').killAgent();
  await site.routedTo(single, []);
  assert.ok(monotonicMs() - startedAt < RESTART_MS);
  await lab.host('n2').startAgent();
});

test("a stop on a cordoned Node, `leave` and a peer's removal withdraw the routes", async () => {
  await site.cluster.base.api.call('PATCH', '/api/v1/nodes/n3', { spec: { unschedulable: true } });
  await site.configure(plain);
  await site.healthy();
  await site.routedTo(web, workers);
  await leaves(['n2', 'n4'], () => lab.host('n3').stopAgent());
  await leaves(['n2'], () => lab.host('n4').must(['leave']));
  await leaves([], () => site.configure({ ...plain, hosts: ['n3'] }));
});
