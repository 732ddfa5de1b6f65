/** A second switch in a lab: every host, and a router, get another cable and another subnet. */
import type { Lab } from './lab.ts';
import type { Router } from './router.ts';
import { must } from './shell.ts';

/** The router's addresses in the second subnets. */
export const secondGateway = { 4: '10.78.0.254', 6: 'fd78::254' } as const;

/** `eth1` of each host in 10.78.0.0/24 and fd78::/64, with the last number of its first address. */
export async function addSecondNetwork(lab: Lab, router: Router): Promise<void> {
  const { switchNamespace, hosts } = lab;
  await batch(switchNamespace, ['link add br1 type bridge forward_delay 0', 'link set br1 up']);
  const ends = [
    ...hosts.map(({ namespace }, at) => ({ namespace, name: 'eth1', last: 11 + at })),
    { namespace: router.namespace, name: 'second', last: 254 },
  ];
  for (const { namespace, name, last } of ends) {
    await batch(switchNamespace, [
      `link add second${last} type veth peer name ${name} netns ${namespace}`,
      `link set second${last} master br1 up`,
    ]);
    await batch(namespace, [
      `addr add 10.78.0.${last}/24 dev ${name}`,
      `addr add fd78::${last}/64 dev ${name} nodad`,
      `link set ${name} up`,
    ]);
  }
}

async function batch(namespace: string, lines: readonly string[]): Promise<void> {
  await must(['ip', '-n', namespace, '-batch', '-'], { input: `${lines.join('\n')}\n` });
}
