/**
 * Graceful restart under a real systemd, with the unit's sandbox: FRR and BIRD keep a worker's
 * routes while its agent restarts, and lose them when the worker shuts down.
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { after, before, test } from 'node:test';
import type { CheckStep, ServiceCheck } from '../../../src/cluster/service-probes.ts';
import { RESTART_MS } from '../../../src/cluster/spec/graceful-restart.ts';
import type { StatusDocument } from '../../../src/cluster/status/document.ts';
import { HOST_ASN, ROUTER_ASN } from '../harness/bgp-router.ts';
import { Booted } from '../harness/booted.ts';
import { monotonicMs, until } from '../harness/clock.ts';
import type { InitResult } from '../harness/cluster.ts';
import { KubeApi } from '../harness/kube-api.ts';
import { addNode } from '../harness/kube-node.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { shell } from '../harness/proxied-cluster.ts';
import { addEdge, type Edge, restartsEnded } from '../services/routed-site.ts';

const vip = '10.77.1.1';

let lab: Lab;
let edges: readonly Edge[];
let voter: Booted;
let worker: Booted;

before(async () => {
  lab = await createLab({ hosts: 2, ipv6: true });
  edges = [await addEdge(lab, 'frr', 1), await addEdge(lab, 'bird', 2)];
  [voter, worker] = await Promise.all([Booted.boot(lab.host('n1')), Booted.boot(lab.host('n2'))]);
  const api = await KubeApi.start(lab.client);
  for (const host of lab.hosts) await addNode(api, host);
  const init = 'holdfast init --name n1 --now'.split(' ');
  const { token, caHash } = (await voter.json(init)) as InitResult;
  const flags = `--token ${token} --ca-hash ${caHash} --name n2 --role speaker --now`;
  await worker.sh(`holdfast join ${lab.host('n1').address}:7443 ${flags}`);
  for (const path of [api.kubeconfig, join(dirname(api.kubeconfig), 'apiserver.crt')]) {
    const input = readFileSync(path, 'utf8');
    await voter.must(['sh', '-c', `mkdir -p ${dirname(path)} && cat >${path}`], { input });
  }
  const session = {
    localAs: HOST_ASN,
    peerAs: ROUTER_ASN,
    gracefulRestart: true,
    bfd: { interval: '300ms' },
  };
  const peers = edges.map(({ address }) => ({ address, ...session }));
  const document = (await voter.json(['holdfast', 'get', 'spec'])) as { spec: object };
  const input = JSON.stringify({ ...document, spec: { ...document.spec, bgp: { peers } } });
  await voter.must(['holdfast', 'apply', '-f', '-'], { input });
  await voter.sh(`holdfast pool add routed ${vip}/32 --announce bgp --ecmp`);
  await voter.sh(`holdfast kubernetes connect --no-discovery --kubeconfig ${api.kubeconfig}`);
  await api.createService('web');
  await api.addEndpoint('web');
  await settled();
});
after(() => lab?.close());

/** Waits until the VIP's next hops in both routers are exactly these hosts. */
async function routedTo(names: readonly string[]): Promise<void> {
  const wanted = names.map((name) => `via ${lab.host(name).address}`).join();
  let routes: readonly string[] = [];
  const isRouted = async (): Promise<boolean> => {
    routes = await Promise.all(edges.map((edge) => shell(edge, `ip route show ${vip}`)));
    return routes.every((route) => `${route.match(/via \S+/g)?.sort()}` === wanted);
  };
  await until(isRouted, { everyMs: 100, what: `routes to ${names}`, saw: () => routes });
}

/** Waits until all BGP and BFD sessions are up, and the routers have had End-of-RIB. */
async function settled(): Promise<void> {
  for (const [name, host] of Object.entries({ n1: voter, n2: worker })) {
    let sessions: NonNullable<StatusDocument['bgp']>['sessions'] = [];
    const areUp = async (): Promise<boolean> => {
      sessions = ((await host.json(['holdfast', 'status'])) as StatusDocument).bgp?.sessions ?? [];
      const up = sessions.filter(({ state, bfd }) => state === 'established' && bfd === 'up');
      return up.filter(({ member }) => member === name).length === edges.length;
    };
    await until(areUp, { everyMs: 300, what: 'all sessions', saw: () => sessions });
  }
  for (const { daemon } of edges) await restartsEnded(daemon, lab.hosts.length);
  await routedTo(['n1', 'n2']);
}

function routeChanges(): readonly string[] {
  const lines = edges.flatMap(({ monitor }) => monitor.log().split('\n'));
  return lines.filter((line) => line.includes(` ${vip} `));
}

async function routesStep(): Promise<CheckStep | undefined> {
  const check = (await voter.json(['holdfast', 'service', 'check', 'default/web'])) as ServiceCheck;
  return check.steps.find(({ step }) => step === 'routes');
}

test('a restart of the unit changes no route, and BFD keeps its source port', async () => {
  const recordPorts = `nft 'table ip lab {
    set ports { type inet_service; flags dynamic; }
    chain in {
      type filter hook input priority 0
      ip saddr ${lab.host('n2').address} udp dport 3784 add @ports { udp sport }
    }
  }'`;
  for (const edge of edges) await shell(edge, recordPorts);
  const portsAt = async (edge: Edge): Promise<readonly string[]> => {
    const listing = await shell(edge, 'nft list set ip lab ports');
    return /elements = \{(.*?)\}/s.exec(listing)?.[1]?.match(/\d+/g) ?? [];
  };
  for (const edge of edges)
    await until(async () => (await portsAt(edge)).length > 0, { what: 'a BFD packet' });
  const changes = routeChanges();
  assert.notDeepEqual(changes, [], 'the monitors have seen the routes appear');

  await worker.sh('systemctl restart holdfast');
  await settled();

  assert.deepEqual(routeChanges(), changes);
  for (const edge of edges) assert.equal((await portsAt(edge)).length, 1, edge.daemon.kind);
});

test('`service check` warns while the routers keep the routes of a stopped agent', async (t) => {
  assert.equal(await routesStep(), undefined);
  await worker.sh('systemctl stop holdfast');
  t.after(async () => {
    await worker.sh('systemctl start holdfast');
    await settled();
  });

  const step = await until(routesStep, { everyMs: 300, what: 'the step `routes`' });

  assert.equal(step.status, 'warn');
  assert.match(step.message, /on n2 .* routers keep its routes; they may be stale/);
  await routedTo(['n1', 'n2']);
  t.diagnostic(await voter.sh('holdfast service check default/web || true'));
});

test('a dry run warns that a pool with one holder would restart the sessions', async (t) => {
  const add = 'holdfast pool add single 10.77.2.0/24 --announce bgp --dry-run';

  const { code, stderr } = await voter.exec(add.split(' '));

  assert.equal(code, 0);
  for (const { address } of edges)
    assert.ok(stderr.includes(`restarts all sessions with the BGP peer ${address}`), stderr);
  t.diagnostic(stderr);
});

test('a reboot withdraws the routes, and the leader does not expect them to stay', async (t) => {
  for (const { daemon } of edges)
    assert.ok((await daemon.paths(vip)).includes(lab.host('n2').address), daemon.kind);
  const startedAt = monotonicMs();

  await worker.exec(['systemctl', 'reboot']);

  await routedTo(['n1']);
  // The mark for graceful shutdown alone would also end the route's use.
  for (const { daemon } of edges) {
    const isWithdrawn = async (): Promise<boolean> =>
      !(await daemon.paths(vip)).includes(lab.host('n2').address);
    await until(isWithdrawn, { everyMs: 100, what: `${daemon.kind} to forget the path` });
  }
  const elapsedMs = monotonicMs() - startedAt;
  assert.ok(elapsedMs < RESTART_MS, "the routers' restart timer has ended the routes");
  assert.equal(await routesStep(), undefined);
  t.diagnostic(`both routers had dropped the route after ${Math.round(elapsedMs)} ms`);
});
