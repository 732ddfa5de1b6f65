/** Faults that look like the network's or the servers', but whose cause is on a member's host. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { fileURLToPath } from 'node:url';
import type { StatusDocument } from '../../../src/cluster/status/document.ts';
import { ApiServer } from '../harness/api-server.ts';
import { until } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import type { Host } from '../harness/host.ts';
import { createLab } from '../harness/lab.ts';

const onlyPort = fileURLToPath(new URL('../harness/programs/only-port.ts', import.meta.url));

async function untilStatus(host: Host, ...patterns: readonly RegExp[]): Promise<StatusDocument> {
  let status: StatusDocument | undefined;
  return await until(
    async () => {
      status = JSON.parse((await host.cli(['status', '-o', 'json'])).stdout) as StatusDocument;
      const text = status.warnings.join('\n');
      return patterns.every((it) => it.test(text)) && status;
    },
    { everyMs: 500, what: `${patterns.join(' and ')} in status`, saw: () => status?.warnings },
  );
}

async function shell(host: Host, command: string): Promise<string> {
  const { code, stdout, stderr } = await host.exec(['sh', '-ec', command]);
  assert.equal(code, 0, stderr);
  return stdout;
}

test("a VIP or a pool in a tunnel's subnet is refused or reported, with the tunnel", async () => {
  await using lab = await createLab({ hosts: 1 });
  const n1 = lab.host('n1');
  await shell(n1, 'ip tuntap add vpn0 mode tun; ip link set vpn0 up');
  await shell(n1, 'ip addr add 198.51.100.1/24 dev vpn0');
  const init = ['init', '--name', 'n1', '--vip', '198.51.100.50'];

  for (const more of [[], ['--interface', 'vpn0']]) {
    const { code, stderr } = await n1.cli([...init, ...more]);
    assert.equal(code, 1);
    assert.match(stderr, /subnet of vpn0, a tunnel without layer 2.*Ethernet interface: eth0\n/s);
  }

  const placed = await n1.cli([...init, '--interface', 'eth0']);
  assert.match(placed.stderr, /warning: 198.51.100.50 is in the subnet of vpn0/);
  await n1.startAgent();
  const status = await untilStatus(n1, /the VIP 198.51.100.50 is in the subnet of vpn0/);
  assert.equal(status.verdict, 'degraded');
  assert.match((await n1.cli(['doctor'])).stdout, /WARN +vip-in-tunnel .*vpn0/);

  await n1.must(['pool', 'add', 'far', '198.51.100.64/28', '--interface', 'route:auto']);
  await untilStatus(n1, /the pool far is in the subnet of vpn0/);

  // A subnet as wide as this one may only overlap addresses that a router brings to eth0.
  await shell(n1, 'ip addr flush dev vpn0; ip addr add 198.51.0.1/16 dev vpn0');
  await until(async () => (await untilStatus(n1, /subnet of vpn0/)).verdict === 'healthy', {
    what: 'only advice',
  });

  await shell(n1, 'ip link delete vpn0');
  await untilStatus(n1, /^(?!.*vpn0)/s);
});

test("a policy that denies the agents' connections is named, and nothing else is", async () => {
  await using lab = await createLab();
  await ApiServer.startAll(lab.hosts);
  for (const host of lab.hosts) host.agentWrapper = [process.execPath, onlyPort, '7443'];
  const cluster = await Cluster.initialise(lab, lab.host('n1'), ['--for', 'kubeadm']);
  for (const host of lab.hosts.slice(1)) await cluster.join(host);

  const denial = (name: string, target: string): RegExp =>
    new RegExp(`a policy on ${name}, such as SELinux.*denies the agent's connections .*${target}`);
  for (const host of lab.hosts) {
    const all = [denial('n1', 'backends'), denial('n2', lab.vip), denial('n3', lab.vip)];
    const { findings = [], verdict } = await untilStatus(host, ...all);
    assert.equal(verdict, 'degraded');
    assert.deepEqual([...new Set(findings.map(({ code }) => code))], ['connections-denied']);
    const { stdout } = await host.cli(['status']);
    assert.doesNotMatch(stdout, /switch port|kubeadm init|cannot reach/);
  }

  const follower = (await cluster.leader())?.name === 'n3' ? lab.host('n2') : lab.host('n3');
  await follower.stopAgent();
  follower.agentWrapper = [process.execPath, onlyPort, '1'];
  await follower.startAgent();
  const { warnings } = await untilStatus(follower, denial(follower.name, 'other members'));
  assert.doesNotMatch(`${warnings}`, /is not reachable/);
});
