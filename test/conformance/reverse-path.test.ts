/** Which hosts get a loose `rp_filter`, on a real kernel. Needs root. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setLooseRpFilter } from '../../src/linux/host/reverse-path.ts';
import { settingOf } from '../../src/linux/host/sysctls.ts';
import { enterFreshNamespace, run } from './netns.ts';

/** Its peer stands for a switch port or a pod, and has a name that makes it count for nothing. */
const veth = (name: string): string[] => [
  `link add ${name} type veth peer name veth-${name}`,
  `link set veth-${name} up`,
  `link set ${name} up`,
];
const addressOn = (name: string): string => `addr add 10.78.0.1/24 dev ${name}`;
const bridge = (name: string, port: string): string[] => [
  `link add ${name} up type bridge`,
  ...veth(port),
  `link set ${port} master ${name}`,
];
const child = (name: string, parent: string): string =>
  `link add ${name} link ${parent} up type macvlan`;

/** Sets up a strict host, and returns the interfaces that become loose. */
function loosened(commands: readonly string[], vipLink = 'eth0', evenWithOneWay = false): string {
  enterFreshNamespace();
  run('sysctl -qw net.ipv4.conf.all.rp_filter=1 net.ipv4.conf.default.rp_filter=1');
  for (const command of commands) run(`ip ${command}`);
  run('ip addr add 10.77.0.1/24 dev eth0');
  run('ip route add default via 10.77.0.254');
  setLooseRpFilter([{ address: '10.77.0.100', interface: vipLink }], evenWithOneWay);
  const links = JSON.parse(run('ip -json link')) as { ifname: string }[];
  const names = links.map(({ ifname }) => ifname).filter((name) => name !== 'lo');
  return names.filter((name) => settingOf(`net/ipv4/conf/${name}/rp_filter`) === '2').join();
}

const nic = veth('eth0');
const cases: readonly (readonly [string, readonly string[], boolean])[] = [
  ['one NIC', nic, false],
  ['a bridge over the NIC', bridge('eth0', 'nic0'), false],
  ['one sub-interface of a trunk', [...veth('nic0'), child('eth0', 'nic0')], false],
  ['a spare NIC that is down', [...nic, ...veth('eth1'), 'link set eth1 down'], false],
  ['a bridge of pods', [...nic, ...bridge('cni0', 'veth1'), addressOn('cni0')], false],
  ['an empty bridge', [...nic, 'link add docker0 up type bridge', addressOn('docker0')], false],
  ['routed pods', [...nic, ...veth('cali1'), 'route add 10.244.0.2 dev cali1'], false],
  ['a second NIC', [...nic, ...veth('eth1'), addressOn('eth1')], true],
  ['a second NIC without an address', [...nic, ...veth('eth1')], true],
  ['a bridge over a second NIC', [...nic, ...bridge('br1', 'eth1'), addressOn('br1')], true],
  ['a sub-interface of the NIC', [...nic, child('sub', 'eth0'), addressOn('sub')], true],
  ['an addressed trunk', [...veth('nic0'), child('eth0', 'nic0'), addressOn('nic0')], true],
  ['an overlay', [...nic, 'link add vx up type vxlan id 1 dstport 8472 dev eth0'], true],
];

for (const [host, commands, isLoose] of cases) {
  test(`a host with ${host} ${isLoose ? 'becomes loose' : 'stays strict'}`, () => {
    assert.equal(loosened(commands), isLoose ? 'eth0' : '');
  });
}

test("a VIP on a second NIC loosens that NIC and the default route's, and no third", () => {
  assert.equal(loosened([...nic, ...veth('eth1'), ...veth('eth2')], 'eth1'), 'eth0,eth1');
});

test("a pool's gateway loosens even the only NIC", () => {
  assert.equal(loosened(nic, 'eth0', true), 'eth0');
});
