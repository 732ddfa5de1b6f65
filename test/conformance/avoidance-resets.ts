/** Checks that the open connections to the dead n3 of avoidance-node.ts end, and no others. */
import assert from 'node:assert/strict';
import type { Socket } from 'node:net';
import { patienceMs, until } from '../lab/harness/clock.ts';
import { dial, line, type Place } from '../vm/sockets.ts';
import { clients, kernel, rulesAgainstN3 } from './avoidance-node.ts';
import { inNamespace, run } from './netns.ts';

export const deadPods = ['10.244.3.2', 'fd44:3::2'];
const serviceAddresses = ['10.96.0.1', 'fd96::1', '10.78.0.1', 'fd78::1'];

/** Connects the client pod as flannel does. */
export function bridgePod(): void {
  run('sysctl -qw net.bridge.bridge-nf-call-iptables=1 net.bridge.bridge-nf-call-ip6tables=1');
  run('ip link add pods up type bridge');
  run('ip address flush dev pod1');
  run('ip link set pod1 master pods');
  run('ip link set pod1 type bridge_slave hairpin on');
  run('ip address add 10.244.1.1/24 dev pods');
  run('ip address add fd44:1::1/64 dev pods nodad');
  inNamespace(clients.pod, () => run('ip neighbor flush all'));
}

export function connectTo(node: string, from: Place, address: string, port = 80): Promise<Socket> {
  const attempt = async (): Promise<Socket | false> => {
    const connection = dial(from, address, port, 1_000);
    if (typeof connection === 'string') return false;
    if ((await line(connection)).startsWith(node)) return connection.unref().resume();
    connection.destroy();
    return false;
  };
  return until(attempt, { what: `${address} to lead to ${node}` });
}

/** @param list whether the address of n3's pod counts as a pod's or as the node's own */
export async function assertResets(list: 'resetPods' | 'resetHosts'): Promise<void> {
  await kernel.remove();
  const doomed = new Map<string, Socket>();
  const spared = new Map<string, Socket>();
  for (const [name, from] of Object.entries(clients)) {
    for (const address of serviceAddresses) {
      doomed.set(`${name} ${address}`, await connectTo('n3', from, address));
      spared.set(`${name} ${address}`, await connectTo('n2', from, address));
    }
    const direct = list === 'resetPods' ? doomed : spared;
    for (const address of name === 'outside' ? [] : deadPods)
      direct.set(`${name} ${address}`, await connectTo('n3', from, address, 8080));
  }
  await kernel.apply({ ...(await rulesAgainstN3()), [list]: deadPods }, 10 * patienceMs);
  const hanging = (): string[] => [...doomed].flatMap(([path, it]) => (it.errored ? [] : path));
  await until(() => hanging().length === 0, { what: 'the resets', saw: hanging });
  for (const [path, connection] of spared) {
    connection.write('open\n');
    assert.equal(await line(connection), 'open', path);
    connection.destroy();
  }
  for (const address of list === 'resetPods' ? deadPods : [])
    assert.equal(dial(clients.pod, address, 8080), 'refused');
}
