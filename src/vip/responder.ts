/**
 * The port for VIPs that are not addresses of the host: the kernel answers ARP and NDP for them
 * until the fence's deadline, and lets packets to their ports through to the host's DNAT rules.
 */
import type { Claim, Fence, Link } from './ports.ts';

export interface OpenPort {
  /** `tcp`, `udp` or `sctp`. */
  readonly protocol: string;
  readonly port: number;
}

export interface Responder extends Fence {
  /** Answers for an armed VIP on `link`. `reply` is its gratuitous ARP reply or unsolicited NA. */
  answer(address: string, link: Pick<Link, 'index'>, reply: Uint8Array): void;
  /** Stops answering for a VIP, which stays armed. Idempotent. */
  silence(address: string): void;
  /** Opens exactly these ports of a VIP. */
  allow(address: string, ports: readonly OpenPort[]): void;
  /** Other hosts' claims of armed VIPs since the last call. */
  claims(): readonly Claim[];
}

export interface ResponderHost {
  /** Throws if this host cannot have a responder. */
  create(): Responder;
  /** Removes the responder of a previous agent. */
  sweep(): void;
}
