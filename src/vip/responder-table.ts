/**
 * Lets the controller (controller.ts) hold Service VIPs with the code that it uses for
 * control-plane VIPs. The controller adds and removes addresses in an `AddressTable`. A Service VIP
 * is not an address of the host: an eBPF program, the *responder*, answers ARP and NDP for it. In
 * this table, adding an address therefore makes the responder answer, and removing the address
 * makes it stop.
 *
 * The table remembers its entries, so listing them needs no query to the kernel.
 */
import { defined } from '../base/assert.ts';
import { announcement } from './frames.ts';
import type { AddressTable, Link, VipPlacement } from './ports.ts';
import type { Responder } from './responder.ts';

export interface ResponderTableDeps extends Pick<AddressTable, 'links' | 'defaultRoute'> {
  readonly responder: Responder;
  /**
   * Whether this host serves the VIP without answering ARP or NDP for it. With ECMP, several hosts
   * hold a VIP, and only one of them answers.
   */
  readonly isSilent?: (address: string) => boolean;
  /** The interfaces on which this host answers for the VIP, in addition to the VIP's own. */
  readonly otherLinks?: (address: string) => readonly Link[];
  /**
   * Whether the responder must go on answering after the controller has released the VIP. That is
   * so for a VIP which no other member can hold.
   */
  readonly stays?: (address: string) => boolean;
  readonly onFailure: (address: string, error: unknown) => void;
}

/** The table's `watch` never fires. The caller must notify the controller when `links` changes. */
export function responderTable(deps: ResponderTableDeps): AddressTable {
  const { responder, links, defaultRoute, onFailure } = deps;
  const answered = new Map<string, { readonly vip: VipPlacement; readonly link: Link }>();
  const answer = (vip: VipPlacement): void => {
    const found = links().find(({ name }) => name === vip.interface);
    const link = defined(found, `interface ${vip.interface}`);
    const replyOn = ({ mac }: Link): Uint8Array =>
      defined(announcement(vip.address, defined(mac, 'a MAC address')).at(-1), 'an announcement');
    const isSilent = deps.isSilent?.(vip.address) === true;
    const others = isSilent ? [] : (deps.otherLinks?.(vip.address) ?? []);
    const replies = others.map((each) => ({ index: each.index, reply: replyOn(each) }));
    responder.answer(vip.address, isSilent ? null : link, replyOn(link), replies);
    answered.set(vip.address, { vip, link });
  };
  return {
    links,
    defaultRoute,
    put(vips) {
      const failures = new Map<VipPlacement, unknown>();
      for (const vip of vips) {
        try {
          answer(vip);
        } catch (error) {
          failures.set(vip, error);
          onFailure(vip.address, error);
        }
      }
      return failures;
    },
    remove(addresses) {
      for (const address of addresses) {
        if (deps.stays?.(address) !== true) responder.silence(address);
        answered.delete(address);
      }
    },
    /**
     * Omits a VIP whose interface has a new MAC address or index, since its prepared reply is then
     * wrong. The controller takes the VIP for deleted and adds it again, which prepares a new
     * reply.
     */
    ours() {
      const macs = new Map(links().map(({ index, mac }) => [index, mac]));
      return [...answered.values()]
        .filter(({ link }) => macs.get(link.index) === link.mac)
        .map(({ vip }) => vip);
    },
    watch: () => ({ close: () => undefined }),
  };
}
