/** DHCP leases and UPnP port mappings for the status document. Pure. */

import { count, shortTime } from '../../base/words.ts';
import type { Detection } from '../findings/finding.ts';
import { isoTime } from '../spec/duration.ts';
import { type DhcpLease, noLan, unleasedVips } from '../state/lan.ts';
import type { ClusterState } from '../state/state.ts';

const MAX_WARNINGS = 3;
const INFINITE_LEASE_MS = 0xffff_ffff * 1_000;

export interface LanStatus {
  /** Absent rather than empty. Those with a problem come first. */
  readonly dhcpLeases?: readonly {
    /** Null until a server has assigned one. */
    readonly address: string | null;
    /** The Service that the lease is for; null for a control-plane VIP. */
    readonly service: string | null;
    readonly clientId: string;
    readonly state: 'bound' | 'renewing' | 'unbound';
    readonly server: string | null;
    /** Null while unbound, and for an infinite lease. */
    readonly expires: string | null;
    readonly reason: string;
  }[];
  /** Absent rather than empty. Those with a problem come first. */
  readonly portMappings?: readonly {
    readonly service: string;
    readonly address: string;
    /** Like `443/tcp`. */
    readonly port: string;
    readonly state: 'mapped' | 'pending' | 'failed';
    readonly gateway: string | null;
    readonly externalAddress: string | null;
    readonly reason: string;
  }[];
}

export function lanStatus({ lan: { leases, mappings } = noLan }: ClusterState): LanStatus {
  return {
    ...(leases.length > 0 && {
      dhcpLeases: problemsFirst(leases).map((lease) => ({
        address: lease.address || null,
        service: lease.service || null,
        clientId: lease.clientId,
        state: !lease.isBound ? 'unbound' : lease.problem === '' ? 'bound' : 'renewing',
        server: lease.server || null,
        expires:
          lease.isBound && lease.durationMs < INFINITE_LEASE_MS
            ? isoTime(lease.expiresWallMs)
            : null,
        reason: lease.problem,
      })),
    }),
    ...(mappings.length > 0 && {
      portMappings: problemsFirst(mappings).map((mapping) => ({
        service: mapping.service,
        address: mapping.address,
        port: `${mapping.port}/${mapping.protocol}`,
        state: mapping.problem !== '' ? 'failed' : mapping.isMapped ? 'mapped' : 'pending',
        gateway: mapping.gateway || null,
        externalAddress: mapping.externalAddress || null,
        reason: mapping.problem,
      })),
    }),
  };
}

function problemsFirst<T extends { readonly problem: string }>(records: readonly T[]): T[] {
  return records.toSorted((a, b) => Number(a.problem === '') - Number(b.problem === ''));
}

export function lanFaults(state: ClusterState): Detection[] {
  const { leases, mappings } = state.lan ?? noLan;
  const failing = leases.filter(({ problem }) => problem !== '');
  const faults = [
    ...unleasedVips(state).map((vip): Detection => {
      const why = failing.find(({ address }) => address === vip)?.problem ?? 'requesting one';
      const message = `the VIP ${vip} is down because it has no DHCP lease: ${why}`;
      return { code: 'vip-unleased', subject: vip, message };
    }),
    ...failing
      .filter(({ isBound, service }) => isBound || service !== '')
      .map(
        (it): Detection => ({
          code: 'dhcp-lease',
          subject: it.service || it.address,
          message: leaseFault(it),
        }),
      ),
    ...mappings
      .filter(({ problem }) => problem !== '')
      .map(({ port, protocol, service, problem }): Detection => {
        const subject = `${port}/${protocol} of ${service}`;
        return {
          code: 'upnp-mapping',
          subject,
          message: `UPnP failed for port ${subject}: ${problem}`,
        };
      }),
  ];
  const more = faults.splice(MAX_WARNINGS);
  if (more[0] === undefined) return faults;
  const message = count(more.length, 'more DHCP or UPnP error');
  const remedy = 'see `holdfast status -o json`';
  return [...faults, { code: more[0].code, subject: '*', message, remedy }];
}

function leaseFault({ isBound, address, service, expiresWallMs, problem }: DhcpLease): string {
  if (!isBound) return `the Service ${service} has no DHCP lease: ${problem}`;
  const expires = shortTime(isoTime(expiresWallMs));
  return `cannot renew the DHCP lease of ${address}, which expires at ${expires}: ${problem}`;
}
