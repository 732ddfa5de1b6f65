/** Graceful restart against FRR and BIRD: which stops keep the ECMP routes, and which end them. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { RESTART_MS } from '../../../src/cluster/spec/graceful-restart.ts';
import { ROUTER_ASN } from '../harness/bgp-router.ts';
import { lasting, monotonicMs } from '../harness/clock.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { untilStatus } from '../harness/service.ts';
import { clusterPolicy, RoutedSite, restartsEnded, vipsAt, workers } from './routed-site.ts';

const [web, single] = [vipsAt(1), vipsAt(2)];
const plain = { gracefulRestart: true };
/** BFD fails after 3 s. A busy machine can stall for a second while four agents start. */
const withBfd = { ...plain, bfd: { interval: '1s' } };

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

async function allRestartsEnded(): Promise<void> {
  for (const { daemon } of site.edges) await restartsEnded(daemon, lab.hosts.length);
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
          await lasting(5_000);
          await using fresh = await site.streamsTo(single);
          await fresh.assertAlive('without an agent');
        }
        await host.startAgent();
        await site.healthy();
      }
      await allRestartsEnded();
    });
  });
}

test('neither does a restart of all agents at once', () =>
  site.undisturbed([...web, ...single], async () => {
    await Promise.all(lab.hosts.map((host) => host.stopAgent()));
    await Promise.all(lab.hosts.map((host) => host.startAgent()));
    await site.healthy();
    await allRestartsEnded();
  }));

test('after a restart, BFD still detects a lost host', async () => {
  await leaves(['n2', 'n3'], () => lab.switch.unplug('n4'));
  await leaves(workers, () => lab.switch.heal());
});

test('status reports the routes of a host without pods that has shut down', async () => {
  await site.cluster.scale('web', { n2: 1, n3: 1 });
  await site.healthy();
  await lab.host('n4').stopAgent();
  await lab.switch.unplug('n4');
  for (const name of ['n1', 'n2']) {
    await untilStatus(
      lab.host(name),
      'the warning',
      ({ verdict, warnings }) => verdict === 'degraded' && /n4 .* routers keep/.test(`${warnings}`),
    );
  }
  await lab.switch.heal();
  await lab.host('n4').startAgent();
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
    await allRestartsEnded();
  });
});

test('it does stand in once that host has shut down', async () => {
  await leaves(['n1', 'n2'], async () => {
    await lab.host('n2').stopAgent();
    await lab.switch.unplug('n2');
  });
  await lab.switch.heal();
  await leaves(['n2'], () => lab.host('n2').startAgent());
});

test('it also stands in if the router does not offer graceful restart', async () => {
  const frr = site.edges.filter(({ daemon }) => daemon.kind === 'frr');
  const setMode = async (line: string): Promise<void> => {
    for (const { daemon } of frr)
      await daemon.command(`configure\nrouter bgp ${ROUTER_ASN}\n${line}`);
  };
  await setMode('bgp graceful-restart-disable');
  await site.configure(plain, undefined, frr);
  await untilStatus(
    lab.host('n2'),
    'the advice',
    ({ bgp }) => bgp?.sessions.every(({ gracefulRestart }) => gracefulRestart === false) === true,
  );
  const startedAt = monotonicMs();
  await lab.host('n2').stopAgent();
  await site.routedTo(web, ['n1'], frr);
  assert.ok(monotonicMs() - startedAt < RESTART_MS);
  await setMode('no bgp graceful-restart-disable');
  await lab.host('n2').startAgent();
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
