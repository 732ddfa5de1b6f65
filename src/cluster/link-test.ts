/**
 * The operation behind the link self-test, which finds out whether the network delivers the packets
 * that members forward to each other. The leader calls it on each member, step by step.
 */
import type { NodeId } from '../raft/types.ts';

export const MAX_TESTED_VIPS = 1_024;
/**
 * The most links in one test. A test packet's sequence number encodes its link and its hosts, and
 * has room for this many links with `MAX_LINK_HOSTS` hosts each.
 */
export const MAX_TESTED_LINKS = 256;
/** The most hosts on one tested link. No cluster has this many members. */
export const MAX_LINK_HOSTS = 128;

export interface TestedVip {
  readonly address: string;
  /** The name of the VIP's pool; empty for a control-plane VIP. */
  readonly pool: string;
}

export interface TestedInterface {
  /** 0 if the host has no usable interface for the VIP. */
  readonly index: number;
  readonly mac: string;
  readonly mtu: number;
}

export interface TestedLink {
  /**
   * Identifies the link by one of its VIPs: this is that VIP's index in the `vips` of the `listen`
   * step.
   */
  readonly vip: number;
  /**
   * One of that VIP's ports. The test uses such a port because any firewall in front of the hosts
   * already has to admit it.
   */
  readonly port: number;
  readonly hosts: readonly { readonly id: NodeId; readonly mac: string; readonly mtu: number }[];
}

export interface LinkTestRequest {
  /**
   * 16 random bits that identify one run of the test, from its `listen` step to its `report` step.
   */
  readonly token: number;
  /**
   * - `listen`: starts to capture packets, and describes the interfaces of `vips`.
   * - `send`: sends `packets` to each other host of `links`.
   * - `report`: lists what has arrived from them, and ends the exchange.
   */
  readonly step: string;
  readonly vips: readonly TestedVip[];
  readonly links: readonly TestedLink[];
  /** Kinds of packets; see link-test/packets.ts. */
  readonly packets: readonly string[];
}

export interface LinkTestReply {
  /** The result of the `listen` step: this host's interface for each of the request's `vips`. */
  readonly interfaces: readonly TestedInterface[];
  /**
   * The result of the `report` step. It has one number for each host of each link, with a bit for
   * each kind of packet that has arrived from that host.
   */
  readonly received: readonly number[];
}

export interface LinkTestOperations {
  /** For the leader: runs one step on this member. */
  testLink(request: LinkTestRequest): Promise<LinkTestReply>;
}
