/**
 * Undoes what version 0.14.0 has done to a host that did not forward. That version turned
 * forwarding on with a value of its own, dropped other programs' forwarded packets in a table, and
 * set `accept_ra` to 2. A killed agent has left all three, and a saved ruleset may have the table.
 */
import type { IpFamily } from '../../base/ip.ts';
import { optionalNames } from '../../base/optional-files.ts';
import { RT_SCOPE_UNIVERSE } from '../constants.ts';
import { interfaceIndex, interfaceName } from '../libc.ts';
import { listAddresses, NETLINK_ROUTE } from '../netlink/rtnetlink.ts';
import { NetlinkSocket } from '../netlink/socket.ts';
import { TABLE } from '../nftables/nft.ts';
import { deleteTable, deleteTableLater } from '../nftables/removal.ts';
import { watchTable } from '../nftables/watched-tables.ts';
import { ARBITRARY_CLIENT, linkTo } from './client-routes.ts';
import { FORWARDING } from './ip-forwarding.ts';
import { recordedSettings, revertSettings, settingOf, writeSetting } from './sysctls.ts';

const OLD_TABLE = `${TABLE}_transit`;
/** A program that needs forwarding has replaced this value with 1. */
const OLD_VALUE = '7443';
/** linux/if_addr.h */
const IFA_F_PERMANENT = 0x80;

const linksOf = (family: IpFamily): readonly string[] =>
  optionalNames(`/proc/sys/net/ipv${family}/conf`);
const ipv6 = (link: string, name: string): string => `net/ipv6/conf/${link}/${name}`;

/** Turns the old forwarding off, and then removes its table. Describes what was removed. */
export function sweepOldForwarding(): string[] {
  if (settingOf(FORWARDING[6]) === OLD_VALUE) {
    // The kernel copies the global setting to each interface, so their own values are put back.
    const own = linksOf(6)
      .flatMap((link) => [ipv6(link, 'forwarding'), ipv6(link, 'force_forwarding')])
      .filter((name) => settingOf(name) === '1');
    writeSetting(FORWARDING[6], '0');
    for (const name of own) if (settingOf(name) === '0') writeSetting(name, '1');
  }
  for (const name of linksOf(4).map((link) => `net/ipv4/conf/${link}/forwarding`)) {
    if (settingOf(name) === OLD_VALUE) writeSetting(name, settingOf(FORWARDING[4]) ?? '0');
  }
  return deleteTable('inet', OLD_TABLE);
}

/** For a starting agent. It also removes the table whenever a firewall reload brings it back. */
export function undoOldForwarding(): void {
  watchTable('inet', OLD_TABLE, () => deleteTableLater('inet', OLD_TABLE));
  sweepOldForwarding();
  restoreAcceptRa();
}

/**
 * With `accept_ra=1`, an interface that forwards ignores router advertisements. So if another
 * program has turned forwarding on, the value 2 stays where the host may depend on them.
 */
function restoreAcceptRa(): void {
  const recorded = recordedSettings().flatMap(
    (name) => /^net\/ipv6\/conf\/(.+)\/accept_ra$/.exec(name)?.[1] ?? [],
  );
  if (recorded.length === 0) return;
  using socket = new NetlinkSocket(NETLINK_ROUTE);
  const learned = listAddresses(socket).filter(
    ({ address, scope, flags }) =>
      address.includes(':') && scope === RT_SCOPE_UNIVERSE && (flags & IFA_F_PERMANENT) === 0,
  );
  const advertised = new Set(learned.map(({ index }) => interfaceName(index)));
  advertised.add(linkTo(socket, ARBITRARY_CLIENT[6]));
  const unneeded = recorded.filter(
    (link) => !advertised.has(link) || settingOf(ipv6(link, 'forwarding')) === '0',
  );
  // The interfaces that were created later have no record. They got the value from `default`.
  const newest = recorded.includes('default')
    ? Math.max(...recorded.map(interfaceIndex))
    : Infinity;
  const later = linksOf(6).filter((link) => interfaceIndex(link) > newest && !advertised.has(link));
  const names = [...unneeded, ...later].map((link) => ipv6(link, 'accept_ra'));
  revertSettings(names, { set: '2', was: '1' });
}
