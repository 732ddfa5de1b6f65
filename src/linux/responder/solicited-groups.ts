/**
 * Makes this host join the solicited-node multicast group of each IPv6 VIP. Neighbor solicitations
 * for a VIP are sent to that group, and NICs and switches with MLD snooping would discard them if
 * the host had not joined it. The kernel leaves the groups when this process ends.
 */
import { ipBytes } from '../../base/ip.ts';
import { IPPROTO_IPV6 } from '../constants.ts';
import { check, closeFd, Errno, setSocketOption, socket, unless } from '../libc.ts';
import { u32 } from '../netlink/message.ts';
import { AF_INET6 } from '../netlink/rtnetlink.ts';

const SOCK_DGRAM_CLOEXEC = 2 | 0x80000;
const IPV6_JOIN_GROUP = 20;
const IPV6_LEAVE_GROUP = 21;
/** ff02::1:ff00:0/104 */
const PREFIX = Buffer.from('ff0200000000000000000001ff', 'hex');
/**
 * The memberships are spread over several sockets, because on older kernels `net.core.optmem_max`
 * limits one socket to about 300.
 */
const GROUPS_PER_SOCKET = 128;

interface GroupSocket {
  readonly fd: number;
  count: number;
}

export class SolicitedGroups {
  readonly #sockets: GroupSocket[] = [];
  readonly #joined = new Map<string, { readonly owner: GroupSocket; readonly request: Buffer }>();

  /**
   * Joins the group of `address` on the interface `index`.
   *
   * @param id a name for this membership. An earlier membership with the same name is replaced.
   */
  join(address: string, index: number, id = address): void {
    const suffix = ipBytes(address).subarray(PREFIX.length);
    // struct ipv6_mreq
    const request = Buffer.concat([PREFIX, suffix, u32(index)]);
    if (this.#joined.get(id)?.request.equals(request)) return;
    this.leave(id);
    const join = ({ fd }: GroupSocket): void => {
      const result = setSocketOption(fd, IPPROTO_IPV6, IPV6_JOIN_GROUP, request, request.length);
      check(result, `join the solicited-node group of ${address}`);
    };
    // Several VIPs may share a group, but one socket can join a group only once (EADDRINUSE). So
    // each of those VIPs joins on a different socket, and the host stays in the group until the
    // last of them has left.
    for (let at = 0; ; at++) {
      const owner = this.#sockets[at] ?? this.#open();
      if (owner.count >= GROUPS_PER_SOCKET) continue;
      if (!unless([Errno.EADDRINUSE], () => join(owner))) continue;
      owner.count++;
      this.#joined.set(id, { owner, request });
      return;
    }
  }

  leave(id: string): void {
    const joined = this.#joined.get(id);
    if (joined === undefined) return;
    const { owner, request } = joined;
    setSocketOption(owner.fd, IPPROTO_IPV6, IPV6_LEAVE_GROUP, request, request.length);
    owner.count--;
    this.#joined.delete(id);
  }

  leaveAll(): void {
    for (const { fd } of this.#sockets.splice(0)) closeFd(fd);
    this.#joined.clear();
  }

  #open(): GroupSocket {
    const fd = check(socket(AF_INET6, SOCK_DGRAM_CLOEXEC, 0), 'open an IPv6 socket');
    const opened = { fd, count: 0 };
    this.#sockets.push(opened);
    return opened;
  }
}
