/**
 * Kernel data paths on hosts without IPv6, each with a different third-party setting. Each host
 * holds the VIP in turn, and clients in all locations are counted.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { statusOf } from '../harness/agent-view.ts';
import { ApiServer, apiServerPort } from '../harness/api-server.ts';
import { until } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import { moveTo } from '../harness/hand-over.ts';
import type { Host } from '../harness/host.ts';
import { createLab, type Lab, logTails } from '../harness/lab.ts';
import { addPod, type Pod } from '../harness/pods.ts';
import { assertReached, type Place, unanswered } from '../harness/reach.ts';
import { addRouter, defaultRoute, type Router } from '../harness/router.ts';
import { addSecondNetwork, secondGateway } from '../harness/second-network.ts';
import { failure } from '../harness/shell.ts';
import { changeSpec } from '../harness/spec.ts';

/** On the hosts' second interface; their default route leaves by the first one. */
const vip = '10.78.0.100';
const pods = '10.244.0.0/16';
const auto = 'kube-apiserver';
const asked = 'by-nftables';

let lab: Lab;
let cluster: Cluster;
let router: Router;
const places: Place[] = [];

before(async () => {
  lab = await createLab({ hosts: 3, ipv6: true });
  await ApiServer.startAll(lab.hosts);
  router = await addRouter(lab);
  await addSecondNetwork(lab, router);
  for (const station of [...lab.hosts, lab.client]) await defaultRoute(station, router);
  places.push(...lab.hosts, lab.client, router.client, ...(await addPods()));
  for (const host of lab.hosts) await on(host, 'sysctl -qw net.ipv6.conf.all.disable_ipv6=1');
  cluster = await Cluster.form({ ...lab, vips: [vip] });
  await changeSpec({ lab, cluster }, (spec) => {
    const [first] = spec.frontends as { name: string }[];
    spec.frontends.push({ ...first, name: asked, port: apiServerPort + 1, dataPath: 'nftables' });
  });
});
after(() => lab?.close());

/** Their networks masquerade what leaves them for anywhere else, as most do. */
async function addPods(): Promise<readonly Pod[]> {
  const found: Pod[] = [];
  for (const [at, host] of lab.hosts.slice(1).entries()) {
    found.push(await addPod(lab, host, at + 1));
    await on(host, `iptables -t nat -A POSTROUTING -s ${pods} ! -d ${pods} -j MASQUERADE`);
  }
  return found;
}

async function on(host: Host, command: string, input = ''): Promise<string> {
  const outcome = await host.exec(command.split(' '), { input });
  if (outcome.code !== 0) throw new Error(`on ${host.name}: ${failure(outcome)}`);
  return outcome.stdout;
}

async function waitForPath(host: Host, wanted: string, why: RegExp): Promise<void> {
  let seen = '';
  await until(
    async () => {
      const { frontends } = await statusOf(host);
      const found = frontends.find(({ name }) => name === auto);
      seen = `${found?.dataPath}: ${found?.dataPathReason}`;
      return found?.dataPath === wanted && why.test(found.dataPathReason);
    },
    { what: `${host.name} to balance by ${wanted}: ${why}`, everyMs: 100, saw: () => seen },
  ).catch((cause: unknown) => {
    throw new Error(logTails(lab), { cause });
  });
}

test('hosts without IPv6 balance in the kernel', async () => {
  for (const host of lab.hosts) await waitForPath(host, 'nftables', /auto: self-test answered/);
  const holder = await cluster.leader();
  assert.ok(holder !== null);
  await assertReached(holder, places, [vip]);
});

/** As Docker does when it starts. */
const docker = `*filter
:FORWARD DROP [0:0]
:DOCKER-USER - [0:0]
:DOCKER-FORWARD - [0:0]
-A FORWARD -j DOCKER-USER
-A FORWARD -j DOCKER-FORWARD
-A DOCKER-FORWARD -o docker0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A DOCKER-FORWARD -i docker0 -j ACCEPT
COMMIT
`;

const refusal = 'REJECT --reject-with icmp-host-prohibited';

/** Only the hosts' subnets and pods may reach the API server. */
const someSources = `*filter
:INPUT ACCEPT [0:0]
-A INPUT -i lo -j ACCEPT
-A INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A INPUT -p icmp -j ACCEPT
-A INPUT -p tcp --dport 7443 -j ACCEPT
-A INPUT -s 10.77.0.0/24,10.78.0.0/24,${pods} -p tcp --dport ${apiServerPort} -j ACCEPT
-A INPUT -j ${refusal}
COMMIT
`;

interface Hardship {
  readonly host: string;
  readonly what: string;
  readonly begin: (host: Host) => Promise<unknown>;
  /** The reason that `status` gives for not using the kernel path. */
  readonly why: RegExp;
  readonly isShutOut?: (place: Place) => boolean;
}

const hardships: readonly Hardship[] = [
  {
    host: 'n1',
    what: 'Docker is started',
    begin: (host) => on(host, 'iptables-restore --noflush', docker),
    why: /a firewall or eBPF program on this host drops forwarded packets/,
  },
  {
    host: 'n2',
    what: 'a routing table for each interface, and a strict rp_filter',
    begin: async (host) => {
      await on(host, `ip rule add pref 100 to ${pods} lookup main`);
      await on(host, 'ip route add 10.78.0.0/24 dev eth1 table 78');
      await on(host, `ip route add default via ${secondGateway[4]} table 78`);
      await on(host, 'sysctl -qw net.ipv4.conf.all.rp_filter=1');
      await on(host, 'ip rule add pref 200 from 10.78.0.0/24 lookup 78');
    },
    why: /this host routes by source address/,
  },
  {
    host: 'n3',
    what: 'a firewall that keeps somebody out',
    begin: (host) => on(host, `iptables -A INPUT -s ${router.subnet} -p tcp -j ${refusal}`),
    why: /chain ip filter INPUT filters by source/,
    isShutOut: (place) => place === router.client,
  },
  {
    host: 'n3',
    what: 'a firewall that lets in some and nobody else',
    begin: (host) => on(host, 'iptables-restore', someSources),
    why: /a test client was blocked/,
    isShutOut: (place) => place === router.client,
  },
];

for (const { host: name, what, begin, why, isShutOut = () => false } of hardships) {
  test(`${what}: clients get what they should`, async () => {
    const host = lab.host(name);
    await begin(host);
    await waitForPath(host, 'proxy', why);
    await moveTo(host);
    const letIn = places.filter((place) => !isShutOut(place));
    await assertReached(host, letIn, [vip]);
    const shutOut = places.filter(isShutOut);
    // By default the kernel sends a client only one ICMP error a second, after a burst of six.
    await on(host, 'sysctl -qw net.ipv4.icmp_ratemask=0');
    const refused = shutOut.map((place) => `${place.name} ${vip}: EHOSTUNREACH`);
    assert.deepEqual(await unanswered(shutOut, [vip]), refused);
  });

  test(`${what}: an explicit kernel path gets a warning`, async () => {
    let warnings: readonly string[] = [];
    await until(
      async () => {
        const status = await statusOf(lab.host(name));
        warnings = status.warnings;
        const isTold = warnings.some((each) => each.startsWith(`${asked} via `) && why.test(each));
        return isTold && status.verdict === 'degraded';
      },
      { what: `a warning: ${why}`, saw: () => warnings },
    );
  });
}
