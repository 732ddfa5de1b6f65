/** A lab with the manual's host names and subnet, so that its examples run unchanged. */
import type { Host } from './host.ts';
import { createLab, type Lab } from './lab.ts';
import { shell } from './proxied-cluster.ts';

/** The address of the client, which is also the hosts' default gateway. */
export const clientAddress = '10.0.0.1';

/** `node1` for the host n1. */
export const nodeName = ({ name }: Host): string => `node${name.slice(1)}`;

/** `10.0.0.11` for the host n1. */
export const nodeAddress = ({ name }: Host): string => `10.0.0.1${name.slice(1)}`;

/** The options with which `init` and `join` take that name and address. */
export function identityOf(host: Host): readonly string[] {
  return ['--name', nodeName(host), '--advertise', nodeAddress(host)];
}

export async function createManualSite(hosts: number): Promise<Lab> {
  const lab = await createLab({ hosts, ipv6: true });
  await shell(lab.client, `ip addr add ${clientAddress}/24 dev eth0`);
  for (const host of lab.hosts) {
    await shell(host, `ip addr add ${nodeAddress(host)}/24 dev eth0`);
    await shell(host, `ip route replace default via ${clientAddress}`);
  }
  return lab;
}
