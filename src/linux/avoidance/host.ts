/**
 * The parts of dead-node avoidance that every agent needs. The rest of this directory is loaded
 * only when a node dies.
 */

import { AF_UNIX, SOL_SOCKET } from '../constants.ts';
import { bootId } from '../host/sysctls.ts';
import { hasKubeIpvsDevice } from '../ipvs/kube-proxy.ts';
import { check, closeFd, getSocketOption, interfaceIndex, socket } from '../libc.ts';
import { hasLegacyTable } from '../nftables/legacy-tables.ts';
import { hasChain, querySocket, tableExists } from '../nftables/nft.ts';
import { deleteTable } from '../nftables/removal.ts';
import { endRecorded } from './redirected.ts';
import { AVOID_TABLE } from './rules.ts';

/** SOCK_DGRAM | SOCK_CLOEXEC */
const SOCKET_TYPE = 2 | 0x80000;
const SO_NETNS_COOKIE = 71;

/**
 * An ID that changes when this host reboots. It combines the kernel's boot ID with an ID of the
 * network namespace, because a node that runs in a container restarts with a new namespace while
 * the kernel keeps running.
 */
export function readBootId(): string {
  const cookie = Buffer.alloc(8);
  const fd = check(socket(AF_UNIX, SOCKET_TYPE, 0), 'open a socket');
  // Before Linux 5.14 this fails, and the cookie stays zero.
  getSocketOption(fd, SOL_SOCKET, SO_NETNS_COOKIE, cookie, Uint32Array.of(cookie.length));
  closeFd(fd);
  return `${bootId()}/${cookie.toString('hex')}`;
}

/**
 * Removes the table that keeps connections away from dead nodes. Returns descriptions of what was
 * removed.
 */
export function removeAvoidance(): string[] {
  endRecorded();
  return deleteTable('inet', AVOID_TABLE);
}

/** What translates the addresses of Services on this host. */
export function proxyKind(): { kind: 'rules' | 'ipvs' | 'none'; hasCilium: boolean } {
  const hasCilium = interfaceIndex('cilium_host') !== 0;
  if (hasKubeIpvsDevice()) return { kind: 'ipvs', hasCilium };
  // kube-router binds the addresses of its IPVS services to this device. It is checked for first,
  // because it also has NAT rules, which the check below would take for kube-proxy's.
  if (interfaceIndex('kube-dummy-if') !== 0) return { kind: 'none', hasCilium };
  const hasRules =
    (['ip', 'ip6'] as const).some(
      (family) =>
        tableExists(family, 'kube-proxy') ||
        hasChain(querySocket(), family, 'nat', 'KUBE-SERVICES'),
    ) || hasLegacyTable('nat');
  return { kind: hasRules ? 'rules' : 'none', hasCilium };
}
