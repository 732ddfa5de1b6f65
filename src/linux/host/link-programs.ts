/**
 * Lists the eBPF programs on network interfaces. That includes programs attached with TCX, the
 * kernel's successor to tc filters, which tc(8) does not show.
 */
import { OperatingError } from '../../base/errors.ts';
import { isOurProgram } from '../bpf/attachment.ts';
import type { Direction } from '../bpf/fence-program.ts';
import { programName, queryTcx, Tcx } from '../bpf/syscall.ts';
import { interfaceIndex } from '../libc.ts';
import { NETLINK_ROUTE } from '../netlink/rtnetlink.ts';
import { NetlinkSocket } from '../netlink/socket.ts';
import { DIRECTIONS, listFilters } from '../netlink/traffic-control.ts';

/** Describes each TCX program of these interfaces in a line, in the order in which they run. */
export function programsOn(links: readonly string[]): readonly string[] {
  using socket = new NetlinkSocket(NETLINK_ROUTE);
  const lines = (link: string, direction: Direction): readonly string[] => {
    const index = interfaceIndex(link);
    return (queryTcx(index, Tcx[direction])?.ids ?? []).map((id) => {
      const owner = isOurProgram(socket, { index, direction }, id) ? 'ours' : "somebody else's";
      return `${link} ${direction}: program ${id}, ${programName(id) ?? 'nameless'}, ${owner}`;
    });
  };
  return links.flatMap((link) => DIRECTIONS.flatMap((direction) => lines(link, direction)));
}

/**
 * Whether other software has an eBPF program on the interface's incoming traffic. If the programs
 * cannot be listed, the answer is true.
 */
export function hasForeignProgram(link: string): boolean {
  using socket = new NetlinkSocket(NETLINK_ROUTE);
  try {
    const hook = { index: interfaceIndex(link), direction: 'ingress' } as const;
    const inTcx = queryTcx(hook.index, Tcx.ingress)?.ids ?? [];
    return (
      inTcx.some((id) => !isOurProgram(socket, hook, id)) ||
      listFilters(socket, hook).some(({ owner, id }) => owner === null && id !== null)
    );
  } catch (error) {
    if (error instanceof OperatingError) return true;
    throw error;
  }
}
