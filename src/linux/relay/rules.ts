/**
 * Builds the nftables table of the `relay` data path. Pure. The table works together with the
 * relay's eBPF program (relay.bpf.c), with which the holder offers a packet to one member after
 * another, until one accepts it. The chains are:
 *
 * - `take` applies DNAT to the packets that the program has accepted for this host's backend. That
 *   is needed because the VIP is not an address of this host, and the backend may listen on one
 *   address only. A packet that came straight from a client is translated only on the holder, even
 *   if the program is missing.
 * - `unconfirmed` drops packets of unknown connections unless the program has accepted them.
 *   Another eBPF program may keep ours from seeing the packets. Without this chain, the holder
 *   would then reset the connections that other members serve.
 * - `choose` balances clients on this host and in its pods, as the `nftables` data path does. If
 *   this host holds the VIP and uses another data path for a frontend (the `standby` sets), the
 *   chain leaves those clients to that path. On the holder, the chain also gets a client on another
 *   member if only that member's own backend is left. Without IP forwarding, the chain cannot
 *   serve a client on another link. `arriving` gives that client to this host's backend
 *   (`unforwarded`), or leaves it to the proxy while that backend is not eligible (`proxied`).
 * - `retried` gives those local clients another backend when one refuses (retry-rules.ts). For
 *   clients on other hosts, the program does that by trying the next member.
 * - `unknown` resets packets that a member has forwarded here and that were not translated. They
 *   belong to a connection that this host had on another data path. The chain also drops forwarded
 *   packets for the VIP's other ports. The fence admits members' packets for any port of the VIP,
 *   and two hosts with stale neighbor entries would otherwise route them in a loop.
 * - `bridged` postpones conntrack and NAT on a bridge. With br_netfilter, the prerouting hooks run
 *   at the bridge port, before the fence and the program see the frame on the bridge. The program
 *   later reinjects the packets that stay on this host, so that they pass the hooks again. This is
 *   done even without br_netfilter, which may be enabled at any time. The chain also resets a
 *   former holder's own clients if all members have declined their packets. It does that before
 *   conntrack, so that the reset reaches a masqueraded pod too.
 */

import { hostPort } from '../../base/ip.ts';
import type { ForwardPlan, RelayMember, RelayPlan } from '../../lb/ports.ts';
import { declareDispatcher, dispatchRule, elementOf } from '../nftables/dispatch.ts';
import {
  CHOOSING,
  type ChainRules,
  chainOf,
  counterOf,
  type ForwardTable,
  familyOf,
  forwardRules,
  NAT_PRIORITY,
  OPENS,
  REFUSING,
  SENDING,
} from '../nftables/forwarding-rules.ts';
import { nftInterface, TABLE } from '../nftables/nft.ts';
import { retryChains } from '../nftables/retry-rules.ts';
import { ADDRESS_TYPE, declareSet, endpointKey } from '../nftables/sets.ts';

export const RELAY_TABLE = `${TABLE}_relay`;

/** A plan with this host's backend, if it has one. */
export interface HostedPlan extends ForwardPlan {
  readonly relay: RelayPlan & {
    readonly own: RelayMember | null;
    /** The backend's previous address, which older connections still use. */
    readonly former: string | null;
  };
  /**
   * Whether the frontend has moved to another data path, or the agent has stopped. `backends` is
   * then no longer kept up to date.
   */
  readonly isRetired?: boolean;
  /**
   * The kind of interface on which the eBPF program handles this frontend. Null while the program
   * does not handle it yet.
   */
  readonly attachedTo?: 'bridge' | 'other' | null;
  /**
   * This host's MAC on the link. The rules need it to recognize frames for this host, because with
   * br_netfilter they also see other hosts' frames.
   */
  readonly ownMac?: string | null;
}

/** enum tag in relay.bpf.c */
const Tag = {
  bridged: '4846:1',
  accepted: '4846:2',
  tentative: '4846:3',
  declined: '4846:4',
  balanced: '4846:5',
} as const;

/**
 * These rules run before the table of the `nftables` data path, which would otherwise choose a
 * backend again for packets that were relayed here.
 */
const PRIORITY = NAT_PRIORITY - 1;

export const relayTable: ForwardTable = {
  name: RELAY_TABLE,
  rulesOf: (plans, before, slots) => {
    const hosted = plans.filter((plan): plan is HostedPlan => plan.relay !== undefined);
    const led = forwardRules(hosted.filter(balancesLocalClients), before, slots);
    const chains = new Map(led.chains);
    const counters = new Map(led.counters);
    const sets = new Map([...led.sets].map(([name, elements]) => [name, new Set(elements)]));
    const dispatching: string[] = [];
    const put = (set: string, element: string): void => {
      sets.set(set, (sets.get(set) ?? new Set()).add(element));
    };
    for (const plan of hosted) {
      const { link, leads, own, macs, cannotForward } = plan.relay;
      put('links', nftInterface(link));
      for (const mac of macs) put('members', mac);
      if (plan.ownMac != null) put('own_macs', plan.ownMac);
      const family = familyOf(plan);
      put(`relayed${family}`, plan.address);
      const end = elementOf(plan);
      if (plan.attachedTo != null) put(`attached${family}`, end);
      if (plan.attachedTo === 'bridge') put('bridges', nftInterface(link));
      if (!leads) put(`standby${family}`, end);
      if (leads && cannotForward) {
        const isOwnEligible = plan.backends.some(({ address }) => address === own?.address);
        put(`${isOwnEligible ? 'unforwarded' : 'proxied'}${family}`, end);
      }
      if (own === null) continue;
      const chain = `own_${chainOf(plan)}`;
      const counter = counterOf(plan, own);
      chains.set(chain, giveTo(own, counter));
      const counting = chainOf(plan);
      counters.set(counting, new Set([...(counters.get(counting) ?? []), counter]));
      put(`ends${family}`, end);
      dispatching.push(dispatchRule(plan, chain));
      if (leads) put(`taken${family}`, end);
    }
    return {
      chains,
      counters,
      sets,
      dispatchers: new Map(led.dispatchers).set('ends', dispatching),
    };
  },
  frame: `${declarations()}  chain postpone {
    meta priority ${Tag.accepted} accept
    meta priority ${Tag.tentative} accept
    meta priority ${Tag.balanced} accept
    ether saddr != @members fib daddr type != local accept
    meta priority set ${Tag.bridged} notrack
  }
  chain bridged {
    type filter hook prerouting priority raw - 1; policy accept;
    meta priority ${Tag.declined} reject with tcp reset
    iifname != @bridges accept
    ip daddr . meta l4proto . th dport @attached4 goto postpone
    ip6 daddr . meta l4proto . th dport @attached6 goto postpone
  }
  chain unconfirmed {
    ip daddr . meta l4proto . th dport @attached4 drop
    ip6 daddr . meta l4proto . th dport @attached6 drop
  }
  chain take {
    meta priority ${Tag.balanced} goto choose
    tcp flags & syn == 0 meta priority != ${Tag.accepted} jump unconfirmed
    ${OPENS} ip daddr . meta l4proto . th dport @refused4 return
    ${OPENS} ip6 daddr . meta l4proto . th dport @refused6 return
    fib daddr type local goto hold
    ether saddr @members ip daddr . meta l4proto . th dport @ends4 goto ends
    ether saddr @members ip6 daddr . meta l4proto . th dport @ends6 goto ends
  }
  chain hold {
    ip daddr . meta l4proto . th dport @taken4 goto ends
    ip6 daddr . meta l4proto . th dport @taken6 goto ends
  }
  chain unknown {
    type filter hook prerouting priority dstnat + 1; policy accept;
    meta priority ${Tag.tentative} ct state != { established, related } drop
    ether saddr != @members return
    meta priority ${Tag.bridged} return
    fib daddr type local return
    ip daddr . meta l4proto . th dport @ends4 reject with tcp reset
    ip6 daddr . meta l4proto . th dport @ends6 reject with tcp reset
    ether daddr @own_macs ip daddr @relayed4 meta l4proto tcp drop
    ether daddr @own_macs ip6 daddr @relayed6 meta l4proto tcp drop
  }
  chain choose {
    ip daddr . meta l4proto . th dport @standby4 fib daddr type local return
    ip6 daddr . meta l4proto . th dport @standby6 fib daddr type local return
${CHOOSING}  }
  chain arriving {
    type nat hook prerouting priority ${PRIORITY}; policy accept;
    iifname @links goto take
    ip daddr . meta l4proto . th dport @unforwarded4 goto ends
    ip6 daddr . meta l4proto . th dport @unforwarded6 goto ends
    ip daddr . meta l4proto . th dport @proxied4 return
    ip6 daddr . meta l4proto . th dport @proxied6 return
    jump choose
  }
  chain leaving {
    type nat hook output priority ${PRIORITY}; policy accept;
    jump choose
  }
${SENDING}${REFUSING}${retryChains('oifname != @links')}`,
};

/**
 * Whether this host's rules choose the backend for the clients on this host, instead of sending
 * them to the holder. That is needed whenever the holder may be using the relay, even if this host
 * would not use it as the holder.
 *
 * The holder serves a member's own clients too, but it does not balance them, and must keep a
 * record of each connection (relay.bpf.c). So they go there only once the agent has stopped, and
 * no longer keeps the list of backends up to date.
 */
function balancesLocalClients({ relay, backends, isRetired = false }: HostedPlan): boolean {
  return relay.leads || (!isRetired && backends.length > 0);
}

/** Whether the rules reset the frontend's new connections, even those that the program accepts. */
export function refusesClients(plan: HostedPlan): boolean {
  return balancesLocalClients(plan) && plan.backends.length === 0;
}

function declarations(): string {
  const byFamily = ([4, 6] as const).flatMap((family) => [
    declareSet(`relayed${family}`, [ADDRESS_TYPE[family]]),
    ...['taken', 'standby', 'attached', 'unforwarded', 'proxied'].map((name) =>
      declareSet(name + family, endpointKey(family)),
    ),
  ]);
  return [
    declareDispatcher('ends'),
    ...byFamily,
    ...['links', 'bridges'].map((name) => declareSet(name, ['ifname'])),
    ...['members', 'own_macs'].map((name) => declareSet(name, ['ether_addr'])),
  ].join('');
}

function giveTo({ address, port }: RelayMember, counter: string): ChainRules {
  const dnat = `dnat ${address.includes(':') ? 'ip6' : 'ip'} to ${hostPort(address, port)}`;
  const rule = `meta l4proto tcp counter name "${counter}" ${dnat}`;
  return { meaning: rule, turn: 0, rules: [rule] };
}
