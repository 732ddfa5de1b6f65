/** What changes the routes of Service VIPs on FRR and BIRD, and what does not. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import type { V1Service } from '@kubernetes/client-node';
import { lasting, until } from '../harness/clock.ts';
import { steadyTiming } from '../harness/cluster.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { shell } from '../harness/proxied-cluster.ts';
import { untilStatus } from '../harness/service.ts';
import { clusterPolicy, RoutedSite, vipsAt, workers } from './routed-site.ts';

const SILENCE_MS = 2_300;
const [web, single] = [vipsAt(1), vipsAt(2)];
const all = [...web, ...single];

let lab: Lab;
let site: RoutedSite;

before(async () => {
  lab = await createLab({ hosts: 4, ipv6: true });
  site = await RoutedSite.form(lab);
  await site.configure({});
  // The last grant of the former timing has three promises, and a host renews it once by itself.
  const longGrantsEnd = lasting(6 * steadyTiming.promiseMs);
  await site.cluster.expose('web', web, clusterPolicy);
  await site.cluster.expose('single', single);
  await site.cluster.scale('single', { n2: 1 });
  await site.routedTo(web, workers);
  await site.routedTo(single, ['n2']);
  await longGrantsEnd;
});
after(() => lab?.close());

async function stall(name: string): Promise<void> {
  lab.host(name).agent.signal('SIGSTOP');
  await lasting(SILENCE_MS);
  lab.host(name).resumeAgent();
}

for (const [role, name] of Object.entries({ 'a worker': 'n2', 'the excluded voter': 'n1' })) {
  test(`no route changes when ${role} is silent`, () =>
    site.undisturbed(all, () => lab.switch.silence(SILENCE_MS, [name])));

  test(`no route changes when the agent of ${role} stalls`, () =>
    site.undisturbed(all, () => stall(name)));
}

test("with the guide's BFD interval, neither do a stall or half a second of silence", async () => {
  await site.configure({ bfd: { interval: '300ms' } });
  await site.healthy();
  await site.routedTo(web, workers);
  await site.undisturbed(all, async () => {
    await lab.switch.silence(500, ['n3']);
    await stall('n2');
  });
});

test('nor does a silence that ends the BFD sessions of the excluded voter', () =>
  site.undisturbed(all, () => lab.switch.silence(SILENCE_MS, ['n1'])));

test('a VIP that no session announces is not served', async () => {
  const announced = (wanted: string): Promise<unknown> =>
    until(
      async () => {
        const path = '/api/v1/namespaces/default/services/single';
        const { status } = await site.cluster.base.api.call<V1Service>('GET', path);
        return status?.conditions?.find(({ type }) => /Announced/.test(type))?.status === wanted;
      },
      { everyMs: 200, what: `Announced to be ${wanted}` },
    );
  const rule = 'type filter hook output priority 0; th dport { 179, 3784 } drop;';
  await shell(lab.host('n2'), `nft 'table inet cut { chain out { ${rule} }; }'`);
  try {
    await site.routedTo(single, []);
    await untilStatus(
      site.voter,
      'only the Local Service to fail',
      ({ services }) => services?.states['not-forwarded'] === 2 && services.states.held === 2,
    );
    const { firstFailure } = await site.cluster.base.check('single');
    assert.match(firstFailure?.message ?? '', /n2 holds it, but no BGP session announces it/);
    await announced('False');
  } finally {
    await shell(lab.host('n2'), 'nft delete table inet cut');
  }
  await announced('True');
});

test('the excluded voter stands in for killed agents, whose routes have ended', async (t) => {
  await site.configure({});
  await site.routedTo(web, workers);
  const startedAt = performance.now();
  await Promise.all(site.cluster.workers.map((host) => host.killAgent()));
  try {
    await site.routedTo(web, ['n1']);
    t.diagnostic(`it had the routes after ${Math.round(performance.now() - startedAt)} ms`);
  } finally {
    await Promise.all(site.cluster.workers.map((host) => host.startAgent()));
  }
  await site.routedTo(web, workers);
});

for (const ecmp of [true, false]) {
  test(`the excluded voter stands in only while all workers hang (ecmp: ${ecmp})`, async () => {
    await site.configure({ bfd: { interval: '300ms' } }, { ecmp });
    for (const host of site.cluster.workers) host.agent.signal('SIGSTOP');
    try {
      await site.routedTo(web, ['n1']);
    } finally {
      for (const host of site.cluster.workers) host.resumeAgent();
    }
    await site.routedTo(web, ecmp ? workers : /^n[234]$/);
  });
}

test("a VIP in its holder's subnet is served without a session", async () => {
  const near = ['10.77.0.230', 'fd77::230'];
  await site.voter.must(['pool', 'add', 'near', ...near, '--announce', 'bgp']);
  await site.cluster.expose('near', near, clusterPolicy);
  await site.healthy();
  for (const { daemon } of site.edges) await daemon.stop();
  await untilStatus(
    site.voter,
    'only the other VIPs to fail',
    ({ services }) => services?.states['not-forwarded'] === 4 && services.states.held === 2,
  );
  await using streams = await site.streamsTo(near);
  await streams.assertAlive('without a session');
});
