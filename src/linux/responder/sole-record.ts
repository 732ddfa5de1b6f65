/**
 * A file that lists this host's *sole* VIPs: the Service VIPs that no other member can hold. Since
 * they cannot move, the responder, the eBPF program for Service VIPs, goes on answering for them
 * while no agent runs. The next agent and `holdfast cleanup` read the file to learn which VIPs
 * those are.
 */

import { statSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import { writeAtomically } from '../../base/atomic-file.ts';
import { canonicalIp } from '../../base/ip.ts';
import { optionalText } from '../../base/optional-files.ts';
import type { SoleRecord } from '../../vip/responder.ts';
import { linksWithProgram } from '../bpf/attachment.ts';
import { NETLINK_ROUTE } from '../netlink/rtnetlink.ts';
import { NetlinkSocket } from '../netlink/socket.ts';
import { RESPONDER_FILTER } from '../netlink/traffic-control.ts';

export function soleRecordPath(dataDir: string): string {
  return join(dataDir, 'sole-vips');
}

export function soleRecord(dataDir: string): SoleRecord {
  const path = soleRecordPath(dataDir);
  let writes: Promise<void> = Promise.resolve();
  let latest: readonly string[] | null = null;
  const write = (addresses: readonly string[]): Promise<void> | undefined => {
    if (addresses !== latest) return undefined;
    return addresses.length === 0
      ? rm(path, { force: true })
      : writeAtomically(path, addresses.join('\n'), { sync: 'nothing' });
  };
  return {
    set(addresses) {
      if (addresses === latest) return writes;
      latest = addresses;
      // The file is written in the background, so that a slow disk cannot keep this thread from
      // renewing the lease. A failed write is ignored, because the worst result is one interruption
      // of these VIPs.
      writes = writes.then(() => write(addresses)).catch(() => undefined);
      return writes;
    },
    left() {
      const lines = optionalText(path)?.split('\n') ?? [];
      const addresses = lines.flatMap((line) => canonicalIp(line) ?? []);
      return addresses.length > 0 && hasResponder() ? addresses : [];
    },
    writtenWallMs: () => statSync(path, { throwIfNoEntry: false })?.mtimeMs,
  };
}

/**
 * Whether a responder is attached to any interface. After a reboot none is, although the file may
 * still exist.
 */
export function hasResponder(): boolean {
  using socket = new NetlinkSocket(NETLINK_ROUTE);
  return linksWithProgram(socket, RESPONDER_FILTER).length > 0;
}
