/** Presents a responder to the VIP controller as an address table that needs no kernel dumps. */
import { defined } from '../base/assert.ts';
import { announcement } from './frames.ts';
import type { AddressTable, Link, VipPlacement } from './ports.ts';
import type { Responder } from './responder.ts';

export interface ResponderTableDeps extends Pick<AddressTable, 'links' | 'defaultRoute'> {
  readonly responder: Responder;
  /** Whether another holder of the VIP answers its ARP and NDP requests. */
  readonly isSilent?: (address: string) => boolean;
  /** The links on which it answers in addition to the VIP's own. */
  readonly otherLinks?: (address: string) => readonly Link[];
  /** Whether the kernel must go on answering for a VIP that the controller releases. */
  readonly stays?: (address: string) => boolean;
  readonly onFailure: (address: string, error: unknown) => void;
}

/** The table reports no changes: its owner calls the controller when `links` changes. */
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
    /** Omits entries with an outdated MAC or index, so that the controller restores them. */
    ours() {
      const macs = new Map(links().map(({ index, mac }) => [index, mac]));
      return [...answered.values()]
        .filter(({ link }) => macs.get(link.index) === link.mac)
        .map(({ vip }) => vip);
    },
    watch: () => ({ close: () => undefined }),
  };
}
