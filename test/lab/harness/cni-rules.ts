/** Packet filters in the shapes that CNIs and other network software install. */

const fromPod = ['-N cali-from-wl-dispatch', '-A cali-from-wl-dispatch -j DROP'];

/** Arguments of `iptables`. */
export const firewallShapes = {
  Calico: [
    ...fromPod,
    '-N cali-wl-to-host',
    '-A cali-wl-to-host -j cali-from-wl-dispatch',
    '-N cali-INPUT',
    '-A cali-INPUT -p udp -m multiport --dports 4789 -m addrtype --dst-type LOCAL -j DROP',
    '-A cali-INPUT -i cali+ -g cali-wl-to-host',
    '-A cali-INPUT -m mark --mark 0x10000/0x10000 -j ACCEPT',
    '-A INPUT -j cali-INPUT',
    '-A FORWARD -i cali+ -j cali-from-wl-dispatch',
    '-A FORWARD -o cali+ -j DROP',
  ],
  'Calico in eBPF mode': [
    '-A INPUT -p tcp -m mark --mark 0x5000000/0x5000000 -j REJECT --reject-with tcp-reset',
    '-A INPUT -i cali+ -m mark ! --mark 0x1000000/0x1000000 -j DROP',
    '-A FORWARD -i cali+ -m mark ! --mark 0x1000000/0x1000000 -j DROP',
  ],
  Cilium: [
    '-N CILIUM_INPUT',
    '-A CILIUM_INPUT -m mark --mark 0x200/0xf00 -j ACCEPT',
    '-A INPUT -j CILIUM_INPUT',
    '-A FORWARD -o cilium_host -j ACCEPT',
    '-A FORWARD -i lxc+ -j ACCEPT',
  ],
  flannel: [
    '-N FLANNEL-FWD',
    '-A FLANNEL-FWD -s 10.244.0.0/16 -j ACCEPT',
    '-A FLANNEL-FWD -d 10.244.0.0/16 -j ACCEPT',
    '-A FORWARD -j FLANNEL-FWD',
  ],
  'kube-router': [
    '-N KUBE-POD-FW-A',
    '-A KUBE-POD-FW-A -m mark ! --mark 0x10000/0x10000 -j REJECT',
    ...['INPUT', 'FORWARD'].flatMap((hook) => [
      `-N KUBE-ROUTER-${hook}`,
      `-A KUBE-ROUTER-${hook} -s 10.244.255.3 -j KUBE-POD-FW-A`,
      `-A ${hook} -j KUBE-ROUTER-${hook}`,
    ]),
  ],
  Docker: [
    '-N DOCKER',
    '-A DOCKER ! -i docker0 -o docker0 -j DROP',
    '-A FORWARD -o docker0 -j DOCKER',
    '-A FORWARD -i docker0 -j ACCEPT',
  ],
  Tailscale: [
    '-N ts-input',
    '-A ts-input -s 100.115.92.0/23 ! -i tailscale0 -j RETURN',
    '-A ts-input -s 100.64.0.0/10 ! -i tailscale0 -j DROP',
    '-A ts-input -i tailscale0 -j ACCEPT',
    '-A INPUT -j ts-input',
    '-A FORWARD -s 100.64.0.0/10 -o tailscale0 -j DROP',
  ],
} as const satisfies Record<string, readonly string[]>;

/** A shell command that adds all of them. */
export const addFirewallShapes = `iptables-restore --noflush <<END
*filter
${Object.values(firewallShapes).flat().join('\n')}
COMMIT
END`;

/**
 * Commands after which eth0 sends no TCP segment from `client` except a SYN. Calico's eBPF mode
 * treats connections that it has not seen that way.
 */
export function dropUnknownFlows(client: string): readonly string[] {
  const match = client.includes(':')
    ? `prio 98 protocol ipv6 u32 match ip6 src ${client} match u8 0 2 at 53`
    : `prio 99 protocol ip u32 match ip src ${client} match u8 0 2 at 33`;
  const sink = client.includes(':') ? 'sink6' : 'sink4';
  return [
    `ip link add ${sink} up type veth`,
    `tc filter add dev eth0 egress ${match} action mirred egress redirect dev ${sink}`,
  ];
}

/** Commands that masquerade what the lab's pods send to anything but a pod, as flannel does. */
export const masquerading: readonly string[] = [
  ['iptables', '10.244.0.0/16'],
  ['ip6tables', 'fd44::/16'],
].map(
  ([program, pods]) =>
    `${program} -t nat -A POSTROUTING -s ${pods} ! -d ${pods} -j MASQUERADE --random-fully`,
);

/**
 * An nftables script that treats the client with this source port as Cilium's `bpf.masquerade`
 * treats a pod. The client's packets skip conntrack and leave from the port `outside`, and only
 * the replies that arrive on eth0 are translated back.
 */
export function masqueradeAtInterface(port: number, outside: number): string {
  return `table inet cni {
  chain leaving {
    type filter hook output priority raw;
    tcp sport ${port} tcp sport set ${outside} notrack
  }
  chain arriving {
    type filter hook prerouting priority raw;
    iifname eth0 tcp dport ${outside} tcp dport set ${port} notrack
  }
}
`;
}
