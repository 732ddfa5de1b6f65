/** Connects the copy check (copy-check.ts) to the host's interfaces, disk and peers. */
import type { Clock } from '../base/clock.ts';
import type { Logger } from '../base/log.ts';
import type { ClusterState } from '../cluster/state/state.ts';
import { replay } from '../cluster/state/state-machine.ts';
import type { AgentConfig } from '../config/agent-config.ts';
import type { Paths } from '../config/paths.ts';
import { hostMacs } from '../linux/host/macs.ts';
import { createAddressTable } from '../linux/netlink/address-table.ts';
import { createPacketLink } from '../linux/packets/packet-link.ts';
import type { NodeKeys } from '../pki/files.ts';
import type { LogReader } from '../raft/types.ts';
import { memberClient } from '../rpc/admin/member-client.ts';
import { NodeTls } from '../rpc/tls/material.ts';
import { probeCodec } from '../vip/frames.ts';
import { refuseCopies } from './copy-check.ts';

/**
 * How long to wait for a reply to an ARP or NDP probe. It usually takes microseconds, but a busy
 * host needs longer.
 */
const PROBE_MS = 200;

export interface IdentityDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly config: AgentConfig;
  readonly paths: Paths;
  readonly keys: NodeKeys & { readonly ca: { readonly certificate: string } };
  readonly storage: LogReader;
}

/** @throws OperatingError as {@link refuseCopies} */
export async function checkIdentity(deps: IdentityDeps): Promise<void> {
  const { clock, log, config, paths, keys, storage } = deps;
  const state = storedState(storage);
  using table = createAddressTable(clock);
  const vips = new Set(state?.spec.vips.map(({ address }) => address));
  const own = table
    .links()
    .flatMap((link) =>
      link.addresses
        .filter(({ address }) => !vips.has(address))
        .map(({ address }) => [address, link.name] as const),
    );
  const tls = new NodeTls({
    clusterId: config.cluster.id,
    nodeId: config.node.id,
    certificate: keys.certificate,
    key: keys.key,
    caCertificate: keys.ca.certificate,
  });
  await refuseCopies({
    clock,
    log,
    state,
    nodeId: config.node.id,
    dataDir: paths.dataDir,
    suffix: paths.given === null ? '' : ` --data-dir ${paths.dataDir}`,
    macs: () => hostMacs(table.links()),
    addresses: new Set(own.map(([address]) => address)),
    connect: (peer, copy) => memberClient({ tls, clock, peer, copy, onTimeAlarm: () => undefined }),
    async claimants(address) {
      const link = new Map(own).get(address);
      if (link === undefined) return [];
      const request = { addresses: [address], waitMs: PROBE_MS };
      const answers = await createPacketLink(clock, probeCodec)
        .probe(link, request)
        .catch(() => null);
      return answers?.get(address) ?? [];
    },
  });
}

/** The committed state on disk; null if there is none or it is unreadable. */
function storedState(storage: LogReader): ClusterState | null {
  const snapshot = storage.snapshot();
  if (snapshot.meta.index === 0) return null;
  const { commit } = storage.initialState().hard;
  const first = storage.firstIndex();
  const committed = commit < first ? [] : storage.entries(first, commit + 1, Number.MAX_VALUE);
  try {
    return replay(snapshot, committed);
  } catch {
    // The error need not be reported here. The Raft node reads the same log when it starts, and
    // reports it then.
    return null;
  }
}
