/** The message exchanges of one DHCP client on one interface. Leases are tracked in leases.ts. */

import { randomInt } from 'node:crypto';
import { type Clock, type Millis, sleep } from '../../base/clock.ts';
import { subnetProblem, vipProblem } from '../../cluster/spec/vip-address.ts';
import type { DhcpSocket } from '../../linux/packets/dhcp-socket.ts';
import { isNear } from '../../vip/interface-choice.ts';
import type { AnnounceLink, Link } from '../../vip/ports.ts';
import { ipv4Subnets } from '../links.ts';
import { decodeReply, encodeRequest, type Reply, type Request } from './frames.ts';

/**
 * How long to wait for a reply after each transmission of a request. The waits are long because a
 * server may ping an address for 3 s before it offers that address.
 */
const waitsMs: readonly Millis[] = [2_000, 4_000, 4_000];
const REBIND_WAIT_MS: Millis = 250;
const POLL_MS: Millis = 25;
const MIN_LEASE_SECONDS = 10;
/**
 * ARP probes check that a leased address is unused. There are three, as in RFC 5227, but within 1 s
 * instead of about 7 s.
 */
const PROBES = 3;
const PROBE_WAIT_MS: Millis = 300;
/** The least time between a DHCPDECLINE and the next DHCPDISCOVER (RFC 2131, 3.1). */
export const DECLINE_WAIT_MS: Millis = 10_000;

export interface DhcpPorts {
  readonly clock: Clock;
  readonly open: (link: Link) => DhcpSocket;
  readonly arp: Pick<AnnounceLink, 'probe'>;
}

type Binding = Pick<Reply, 'address' | 'server'>;

/** One transmission, and the wait for a reply. */
interface Round {
  readonly requests: readonly Request[];
  readonly waitMs: Millis;
}

function roundsOf(...requests: Request[]): Round[] {
  return waitsMs.map((waitMs) => ({ requests, waitMs }));
}

export class DhcpClient {
  readonly #ports: DhcpPorts;
  readonly #link: Link;
  readonly #clientId: string;
  readonly #hostname: string | undefined;
  readonly #xid = randomInt(2 ** 32);

  constructor(ports: DhcpPorts, link: Link, clientId: string, hostname?: string) {
    this.#ports = ports;
    this.#link = link;
    this.#clientId = clientId;
    this.#hostname = hostname;
  }

  /**
   * Broadcasts a DHCPDISCOVER, and resolves with the first usable offer.
   *
   * @param refusal returns why an offered address cannot be used, or null if it can
   */
  discover(address: string, refusal: (address: string) => string | null): Promise<Reply> {
    return this.#exchange(roundsOf(this.#message('discover', { address, server: '' })), (reply) => {
      if (reply.type !== 'offer') return 'sent no offer';
      const problem = offerProblem(reply, this.#link) ?? refusal(reply.address);
      return problem && `offers ${reply.address}, which ${problem}`;
    });
  }

  /** Requests the offered address, and resolves with the server's ACK or NAK. */
  accept(offer: Binding): Promise<Reply> {
    return this.#exchange(roundsOf(this.#message('request', offer)), (reply) =>
      answerProblem(reply, offer),
    );
  }

  /**
   * Extends the lease with a REBINDING request (RFC 2131, 4.4.5), and resolves with an ACK or a
   * NAK. A server that has forgotten the lease restores it from that request.
   *
   * The server may send its ACK to the leased address. If another member holds that address, this
   * host never sees the ACK. So each retransmission also sends an INIT-REBOOT request, which the
   * server answers by broadcast.
   *
   * The first NAK for an INIT-REBOOT request is ignored. It may come from an authoritative server
   * that has forgotten the lease and missed the REBINDING request, and that will restore the lease
   * when the next REBINDING request arrives.
   */
  renew(lease: Binding): Promise<Reply> {
    const rebind = this.#message('rebind', { address: lease.address, server: '' });
    const verify: Request = { ...rebind, type: 'request', xid: (rebind.xid + 1) % 2 ** 32 };
    const rounds = [{ requests: [rebind], waitMs: REBIND_WAIT_MS }, ...roundsOf(rebind, verify)];
    let naks = 0;
    return this.#exchange(rounds, (reply, request) => {
      const problem = answerProblem(reply, lease);
      if (problem !== null || reply.type !== 'nak' || request !== verify) return problem;
      return ++naks === 1 ? 'did not confirm the lease' : null;
    });
  }

  /**
   * Returns the MAC of a host that uses the address, which may be this host. Returns null if the
   * address is unused.
   */
  async userOf(address: string, ignoredMacs: readonly string[] = []): Promise<string | null> {
    const { name, mac, addresses } = this.#link;
    const counts = (user: string): boolean => !ignoredMacs.includes(user);
    if (mac !== null && counts(mac) && addresses.some((it) => it.address === address)) return mac;
    const request = { addresses: [address], waitMs: PROBE_WAIT_MS };
    for (let sent = 0; sent < PROBES; sent++) {
      const user = (await this.#ports.arp.probe(name, request)).get(address)?.find(counts);
      if (user !== undefined) return user;
    }
    return null;
  }

  decline(lease: Binding): void {
    this.#notify(this.#message('decline', lease));
  }

  release(lease: Binding): void {
    this.#notify(this.#message('release', lease));
  }

  #notify(message: Request): void {
    const socket = this.#ports.open(this.#link);
    try {
      socket.send(encodeRequest(message, this.#link.mac ?? ''));
    } finally {
      socket.close();
    }
  }

  #message(type: Request['type'], { address, server }: Binding): Request {
    return {
      type,
      address,
      server,
      xid: this.#xid,
      clientId: this.#clientId,
      hostname: this.#hostname,
    };
  }

  async #exchange(
    rounds: readonly Round[],
    problemOf: (reply: Reply, request: Request) => string | null,
  ): Promise<Reply> {
    const { clock, open } = this.#ports;
    const socket = open(this.#link);
    let failure = `no DHCP server replied on ${this.#link.name} (down, or out of addresses)`;
    let elapsedMs = 0;
    try {
      for (const { requests, waitMs } of rounds) {
        for (const message of requests)
          socket.send(encodeRequest(message, this.#link.mac ?? '', Math.floor(elapsedMs / 1_000)));
        for (const end = clock.now() + waitMs; clock.now() < end; ) {
          await sleep(clock, POLL_MS);
          for (const [reply, request] of repliesTo(requests, socket)) {
            const problem = problemOf(reply, request);
            if (problem === null) return reply;
            failure = `the DHCP server ${reply.server} ${problem}`;
          }
        }
        elapsedMs += waitMs;
      }
    } finally {
      socket.close();
    }
    throw new Error(failure);
  }
}

function* repliesTo(requests: readonly Request[], socket: DhcpSocket): Generator<[Reply, Request]> {
  for (const frame of socket.receive()) {
    for (const request of requests) {
      const reply = decodeReply(frame, request);
      if (reply !== null) yield [reply, request];
    }
  }
}

export function nakText({ server, message }: Reply): string {
  return `the DHCP server ${server} sent a NAK${message && ` (${message})`}`;
}

function offerProblem({ address, server }: Reply, link: Link): string | null {
  if (address === server) return 'is its own address';
  if ((vipProblem(address) ?? subnetProblem(address, [link])) !== null)
    return 'is not a host address';
  const isOffLink = ipv4Subnets(link).length > 0 && !isNear(address, link);
  return isOffLink ? `is in no subnet of ${link.name}` : null;
}

/**
 * Why `reply` is not a valid answer for this lease, or null. An ACK may come from another server,
 * such as a DHCP failover partner, but a NAK counts only from the server that granted the lease.
 */
function answerProblem(reply: Reply, { address, server }: Binding): string | null {
  if (reply.type === 'nak')
    return reply.server === server ? null : `sent a NAK for a lease from ${server}`;
  if (reply.type !== 'ack' || reply.address !== address) return `did not acknowledge ${address}`;
  if (reply.leaseSeconds === 0) return 'sent no lease time';
  return reply.leaseSeconds < MIN_LEASE_SECONDS ? `leases for under ${MIN_LEASE_SECONDS} s` : null;
}
