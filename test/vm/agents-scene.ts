/**
 * Three hosts that carry the VIP on a bond, on a VLAN of a bond and on a plain interface, and the
 * agents of a cluster that was made outside, with the unit's capabilities. Everything waits for as
 * long as a busy machine may need.
 */
import { cpSync } from 'node:fs';
import { join } from 'node:path';
import { withAgentOf } from '../lab/harness/agent-view.ts';
import { asUnit } from '../lab/harness/as-unit.ts';
import { until } from '../lab/harness/clock.ts';
import type { Host } from '../lab/harness/host.ts';
import { createLab, type Lab, secondPort } from '../lab/harness/lab.ts';
import { Observer } from '../lab/harness/observer.ts';
import { must } from '../lab/harness/shell.ts';
import { SERVED_PORT } from '../lab/harness/wire.ts';
import { prepared } from './machine.ts';
import { dial, line, serve } from './sockets.ts';

/** Frames are a hundred times as expensive in the VM, and the agents need the CPU. */
const QUESTION_EVERY_MS = 100;
const VLAN = 77;

/** On which interface each host has the VIP's subnet. */
export const carriers = [
  { name: 'n2', what: 'a VLAN of a bond', link: `bond0.${VLAN}` },
  { name: 'n3', what: 'a plain interface', link: 'eth0' },
  { name: 'n1', what: 'a bond', link: 'bond0' },
] as const;

export interface AgentsScene {
  readonly lab: Lab;
  readonly observer: Observer;
}

export async function createScene(): Promise<AgentsScene> {
  const lab = await createLab({ hosts: 3 });
  await bond(lab, lab.host('n1'));
  await bond(lab, lab.host('n2'));
  await tag(lab, lab.host('n2'));
  for (const host of lab.hosts) {
    serve(host.namespace, host.name, SERVED_PORT);
    cpSync(join(prepared, host.name), host.dataDir, { recursive: true });
    host.agentWrapper = asUnit([host.directory]);
  }
  const observer = await Observer.start(lab, lab.vips, QUESTION_EVERY_MS);
  await Promise.all(lab.hosts.map((host) => host.startAgent()));
  return { lab, observer };
}

/** The timeout of each client attempt while the VIP moves. */
const ANSWER_MS = 5_000;

/** The server that replies to a VIP client, or the connection's error. */
async function answering({ client, vip }: Lab): Promise<string> {
  const connection = dial(client.namespace, vip, SERVED_PORT, ANSWER_MS);
  if (typeof connection === 'string') return connection;
  const [name = ''] = (await line(connection, ANSWER_MS)).split(' ');
  connection.destroy();
  return name;
}

/** Waits until a client of the VIP is served. */
export async function served({ lab, observer }: AgentsScene): Promise<void> {
  const ask = async () => (await answering(lab)) === observer.holder(lab.vip);
  await until(ask, { what: 'the holder to serve the client' });
}

/**
 * Requests transfers until the host has the VIP and serves a client. It calls the leader directly,
 * because a follower gives up on reaching it after a second. On a busy machine, the host may lose
 * the VIP again before it serves.
 */
export async function transferTo({ lab, observer }: AgentsScene, host: Host): Promise<void> {
  const ask = async (): Promise<boolean> => {
    const holder = observer.holder(lab.vip);
    if (holder === host.name) return (await answering(lab)) === host.name;
    if (holder !== null) await withAgentOf(lab.host(holder), (agent) => agent.transfer(host.name));
    return false;
  };
  const what = `the VIP to move to ${host.name}`;
  await until(ask, { everyMs: 200, what });
}

/** A bond of two links. The kernel itself announces nothing on failover. */
export async function bond(
  { switchNamespace }: Lab,
  host: Host,
  mode = 'active-backup',
): Promise<void> {
  const { name, namespace, mac, address, address6 } = host;
  const second = secondPort(name);
  await ip(
    switchNamespace,
    `link add ${second} type veth peer name eth1 netns ${namespace}`,
    `link set ${second} master br0 up`,
  );
  await ip(
    namespace,
    `link add bond0 address ${mac} type bond mode ${mode} miimon 100 num_grat_arp 0`,
    'addr flush dev eth0',
    ...['eth0', 'eth1'].flatMap((slave) => [
      `link set ${slave} down`,
      `link set ${slave} master bond0`,
    ]),
    'link set bond0 up',
    `addr add ${address}/24 dev bond0`,
    ...(address6 ? [`addr add ${address6}/64 dev bond0 nodad`] : []),
  );
}

/** The switch tags what it sends to this host by either cable, and takes from it what is tagged. */
async function tag({ switchNamespace }: Lab, { name, namespace, address }: Host) {
  await ip(
    switchNamespace,
    ...[name, secondPort(name)].flatMap((port) => [
      `link set ${port} nomaster`,
      `link add link ${port} name ${port}.${VLAN} type vlan id ${VLAN}`,
      `link set ${port}.${VLAN} master br0 up`,
    ]),
  );
  await ip(
    namespace,
    'addr flush dev bond0',
    `link add link bond0 name bond0.${VLAN} type vlan id ${VLAN}`,
    `link set bond0.${VLAN} up`,
    `addr add ${address}/24 dev bond0.${VLAN}`,
  );
}

async function ip(namespace: string, ...lines: readonly string[]): Promise<void> {
  await must(['ip', '-n', namespace, '-batch', '-'], { input: `${lines.join('\n')}\n` });
}
