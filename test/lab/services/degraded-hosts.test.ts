/** What clients of a `keep` pool see of hosts with a /128, a full disk or a killed agent. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { withAgentOf } from '../harness/agent-view.ts';
import { asUnit } from '../harness/as-unit.ts';
import { BgpRouter, HOST_ASN, ROUTER_ASN, withoutPassword } from '../harness/bgp-router.ts';
import { until } from '../harness/clock.ts';
import { Held } from '../harness/held.ts';
import type { Host } from '../harness/host.ts';
import { createLab, type Lab, type LabOptions, logTails } from '../harness/lab.ts';
import { shell } from '../harness/proxied-cluster.ts';
import { formSeeded } from '../harness/seeded-services.ts';
import { untilStatus } from '../harness/service.ts';
import {
  SERVICE_PORT,
  seededPool,
  serveOnEachHost,
  untilAnswered,
} from '../harness/service-cluster.ts';

const [vip, vip6] = ['10.77.0.200', 'fd77::200'];

async function labOf(options: LabOptions): Promise<Lab> {
  const lab = await createLab({ ipv6: true, ...options });
  // The unit's capabilities do not reach a lab disk, which is in another mount namespace.
  if (!options.disks) for (const host of lab.hosts) host.agentWrapper = asUnit([host.directory]);
  await serveOnEachHost(lab);
  return lab;
}

function untilServedBy(lab: Lab, { name }: Host): Promise<unknown> {
  return until(
    async () => (await lab.client.fetch(`line://${vip}:80/whoami`)).body.includes(name),
    { what: `a reply from ${name}`, saw: () => logTails(lab) },
  );
}

async function voterAndSpeaker(lab: Lab): Promise<readonly [Host, Host]> {
  const [n1, n2] = [lab.host('n1'), lab.host('n2')];
  const seed = seededPool('kept', [vip], 'keep');
  const cluster = await formSeeded(lab, { timing: 'wan', ...seed }, []);
  await cluster.join(n2, n1, ['--role', 'speaker']);
  return [n1, n2];
}

/** The voter refuses the VIP while that is one of its own addresses. */
async function moveToSpeaker(lab: Lab): Promise<void> {
  const [n1, n2] = [lab.host('n1'), lab.host('n2')];
  await shell(n1, `ip addr add ${vip}/32 dev lo`);
  await untilStatus(n2, 'the VIP', ({ services }) => services?.heldHere === 1);
  await shell(n1, `ip addr del ${vip}/32 dev lo`);
  await shell(lab.client, 'ip neigh flush all');
  await untilServedBy(lab, n2);
}

/** Writes log entries until the agent notices. */
async function fillDisk(host: Host, leader: Host): Promise<void> {
  host.disk.fill();
  await until(
    async () => {
      await leader.cli(['token', 'create']);
      return host.agent.log().includes('no space left');
    },
    { what: `the full disk of ${host.name}`, saw: () => host.agent.log().slice(-1_000) },
  );
}

test('a host with a /128 serves an IPv6 VIP, and its flows outlive a killed agent', async () => {
  await using lab = await labOf({ hosts: 1 });
  const n1 = lab.host('n1');
  await shell(
    n1,
    `ip addr del ${n1.address6}/64 dev eth0; ip addr add ${n1.address6}/128 dev eth0 nodad`,
  );
  await formSeeded(lab, { timing: 'wan', ...seededPool('kept', [vip, vip6], 'keep') });
  await untilAnswered(lab, [vip], /^n1$/);
  await untilAnswered(lab, [vip6], /^$/);
  await shell(n1, 'ip route add fd77::/64 dev eth0 proto ra');
  await untilAnswered(lab, [vip6], /^n1$/);

  const clients = await Promise.all(
    [vip, vip6].map((address, at) =>
      Held.open(lab.client, {
        address,
        port: SERVICE_PORT,
        count: 2,
        firstPort: 10_000 + 100 * at,
      }),
    ),
  );
  const assertAlive = async (): Promise<void> => {
    for (const held of clients)
      assert.deepEqual(await held.speak(), { answered: 2, ended: {}, silent: 0 });
  };
  // How long a client keeps an unconfirmed neighbor is not under test.
  for (const address of [vip, vip6])
    await shell(lab.client, `ip neigh replace ${address} lladdr ${n1.mac} dev eth0`);
  await n1.killAgent();
  await assertAlive();
  // No other member could take these VIPs, so they stay.
  await untilAnswered(lab, [vip, vip6], /^n1$/);
  await n1.startAgent();
  await untilAnswered(lab, [vip, vip6], /^n1$/);
  await assertAlive();
});

test("with every voter's disk full, a dead holder's VIP is adopted until it returns", async () => {
  await using lab = await labOf({ hosts: 2, disks: 64 });
  const [n1, n2] = await voterAndSpeaker(lab);
  await moveToSpeaker(lab);
  await fillDisk(n1, n1);
  await n2.killAgent();
  await untilServedBy(lab, n1);
  assert.match(n1.agent.log(), /services\.vip-adopted/);
  await n2.startAgent();
  await untilAnswered(lab, [vip], /^n2$/);
  await untilServedBy(lab, n2);
});

test('a BGP member with a full disk withdraws a VIP that another member has taken', async () => {
  await using lab = await labOf({ hosts: 2, disks: 64, routed: true });
  // The control-plane VIP needs a subnet.
  await shell(lab.host('n1'), 'ip addr add 10.77.0.97/28 dev eth0');
  const router = await BgpRouter.start(lab, 'frr', withoutPassword);
  await shell(router, `ip route add 10.77.0.97 via ${lab.host('n1').address}`);
  const [n1, n2] = await voterAndSpeaker(lab);
  await withAgentOf(n1, async (agent) => {
    const document = (await agent.getSpec({ local: false })) as { spec: { pools: object[] } };
    const bgp = { peers: [{ address: 'gateway', peerAs: ROUTER_ASN, localAs: HOST_ASN }] };
    const pools = document.spec.pools.map((pool) => ({ ...pool, announce: 'bgp' }));
    await agent.applySpec({
      document: { ...document, spec: { ...document.spec, bgp, pools } },
      dryRun: false,
      yes: true,
    });
  });
  await untilStatus(
    n2,
    'a session',
    ({ bgp }) => bgp?.sessions.some((it) => it.state === 'established') === true,
  );
  await moveToSpeaker(lab);
  await fillDisk(n2, n1);
  // A follower reports a full disk while small entries still fit in its log's last page.
  await until(
    async () => {
      await Promise.all(Array.from({ length: 4 }, () => n1.must(['token', 'create'])));
      return (await router.paths(vip)).includes(n1.address);
    },
    { what: 'the VIP to move', saw: () => logTails(lab) },
  );
  await until(async () => !(await router.paths(vip)).includes(n2.address), {
    what: 'n2 to withdraw its route',
  });
  await untilServedBy(lab, n1);
});
