/**
 * A stand-in for Cilium in place of kube-proxy, for VIPs from 10.77.0.200 and fd77::200. As with
 * Cilium, conntrack sees none of their connections. Those to port 80 go to the node's own pod, and
 * are recorded in pinned eBPF maps. Those to port 443 end on the node, like a Gateway's.
 */
import type { Entries } from './cilium-tables.ts';
import type { Host } from './host.ts';
import type { CiliumConfig } from './programs/cilium-child.ts';
import { shell } from './proxied-cluster.ts';
import { podOf } from './spread-cluster.ts';
import { Station } from './station.ts';

export const [POD_SERVICE_PORT, GATEWAY_PORT] = [80, 443];
const [vips4, vips6] = ['10.77.0.192/26', 'fd77::200/120'];

export interface CiliumStandIn {
  addEntries(entries: Entries): Promise<unknown>;
}

/** @param host has a pod. Only the agents that it starts afterwards can see the maps. */
export async function startCilium(host: Host): Promise<CiliumStandIn> {
  const number = host.name.slice(1);
  const routes = (family: number, vips: string, pod: string): string =>
    `ip -${family} route add ${vips} via ${pod} table 80
    ip -${family} route add local ${vips} dev lo table 443
    ip -${family} rule add iif eth0 ipproto tcp dport ${POD_SERVICE_PORT} lookup 80
    ip -${family} rule add iif eth0 ipproto tcp dport ${GATEWAY_PORT} lookup 443`;
  const ports = `{ ${POD_SERVICE_PORT}, ${GATEWAY_PORT} }`;
  const untracked = (hook: string): string =>
    `chain ${hook} { type filter hook ${hook} priority raw;
      tcp dport ${ports} notrack; tcp sport ${ports} notrack; };`;
  await shell(
    host,
    `ip link add cilium_host type veth peer name cilium_net
    ip addr add 10.245.${number}.1/32 dev cilium_host
    ip link set cilium_net up; ip link set cilium_host up
    sysctl -qw net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.pod0.rp_filter=0
    ${routes(4, vips4, `10.244.${number}.2`)}
    ${routes(6, vips6, `fd44:${number}::2`)}
    nft 'table inet cilium { ${untracked('prerouting')} ${untracked('output')} }'`,
  );
  await shell(
    podOf(host),
    `sysctl -qw net.ipv4.conf.all.arp_announce=2
    ip route add local ${vips4} dev lo; ip -6 route add local ${vips6} dev lo`,
  );
  const start = async (place: CiliumConfig['place'], namespace: string): Promise<Station> => {
    const station = await Station.start({
      namespace,
      program: new URL('programs/cilium-child.ts', import.meta.url),
      config: { name: host.name, place } satisfies CiliumConfig,
      logFile: `${host.directory}/cilium-${place}.log`,
    });
    host.adopt(station.child);
    return station;
  };
  const [node] = await Promise.all([
    start('node', host.namespace),
    start('pod', podOf(host).namespace),
  ]);
  // Both the unit and the pods see the BPF file system read-only.
  const readOnly = 'mount -o remount,bind,ro /sys/fs/bpf; exec "$@"';
  host.agentWrapper = [
    ...['nsenter', `--target=${node.child.pid}`, '--mount', 'unshare', '--mount'],
    ...['sh', '-ec', readOnly, 'sh', ...host.agentWrapper],
  ];
  return { addEntries: (entries) => node.request('addEntries', entries) };
}
