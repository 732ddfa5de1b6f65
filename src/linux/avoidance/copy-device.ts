/** The device that turns one duplicate of a packet into several copies, and the links it serves. */
import { close } from 'node:fs';
import { isOurProgram } from '../bpf/attachment.ts';
import { relocate } from '../bpf/loader.ts';
import { loadClassifier, queryTcx, Tcx } from '../bpf/syscall.ts';
import { closeFd, interfaceIndex } from '../libc.ts';
import { listLinks, NETLINK_ROUTE } from '../netlink/rtnetlink.ts';
import { NetlinkSocket } from '../netlink/socket.ts';
import {
  type Filter,
  interfacesWithClsact,
  listFilters,
  putFilter,
} from '../netlink/traffic-control.ts';
import { createTunDevice } from '../packets/self-test-device.ts';
import { copyProgram } from './gen/copy.ts';
import { COPY_DEVICE, type IngressLinks } from './rules.ts';

const COPY_FILTER: Filter = { name: 'holdfast_copy', programName: 'holdfast_copy', handle: 1 };

/** Returns the function that removes the device. It also goes when the agent exits. */
export function createCopyDevice(): () => Promise<void> {
  const device = createTunDevice(COPY_DEVICE);
  const socket = new NetlinkSocket(NETLINK_ROUTE);
  let program: number | undefined;
  try {
    program = loadClassifier(relocate(copyProgram, {}), COPY_FILTER.programName);
    const hook = { index: interfaceIndex(COPY_DEVICE), direction: 'egress' } as const;
    putFilter(socket, hook, program, COPY_FILTER);
  } catch (error) {
    closeFd(device);
    throw error;
  } finally {
    socket.close();
    if (program !== undefined) closeFd(program);
  }
  // In another thread, because removing a device takes tens of milliseconds.
  return () => new Promise((resolve) => close(device, () => resolve()));
}

/**
 * The Ethernet links, on which clients and pods send their first packets. A link with a foreign
 * program is left out, as are those below it: that program could clear the mark of a copy, which
 * would then reach the pod as a duplicate.
 */
export function ingressLinks(): IngressLinks {
  const socket = new NetlinkSocket(NETLINK_ROUTE);
  try {
    const links = listLinks(socket).filter(({ mac }) => mac !== null);
    const withClsact = new Set(interfacesWithClsact(socket));
    const foreign = links.filter(({ index }) => {
      const hook = { index, direction: 'ingress' } as const;
      const filters = withClsact.has(index) ? listFilters(socket, hook) : [];
      return (
        filters.some(({ owner, id }) => owner === null && id !== null) ||
        queryTcx(index, Tcx.ingress)?.ids.some((id) => !isOurProgram(socket, hook, id))
      );
    });
    const skipped = new Set(foreign.flatMap((it) => [it.index, it.isPair ? null : it.parent]));
    skipped.delete(null);
    const usable = links.filter(
      ({ index, master, name, up }) =>
        up && !skipped.has(index) && !skipped.has(master) && /^[\w.@-]+$/.test(name),
    );
    return { names: usable.map(({ name }) => name), macs: links.flatMap(({ mac }) => mac ?? []) };
  } finally {
    socket.close();
  }
}
