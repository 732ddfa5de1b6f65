/**
 * Self-test of the nftables and IPVS paths. A synthetic client sends a SYN through a TUN device
 * (self-test-device.ts) to an address that is DNATed to a backend, as the VIP would be. The packet
 * passes this host's real rules, routes and programs, and the reply must return to the device. The
 * test needs no VIP, and resets the connection as soon as the backend replies.
 *
 * IPVS traffic passes the input and output hooks instead of forward. To test it, the device's own
 * address gets a virtual server on the frontend's port.
 */

import { type Clock, type Millis, sleep } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import { type AddressPort, hostPort, type IpFamily, ipFamily, parseIp } from '../../base/ip.ts';
import type { Prng } from '../../base/prng.ts';
import { serial } from '../../base/serial.ts';
import { nextTurn } from '../../base/slices.ts';
import type { ForwardPlan, Path, SelfTest } from '../../lb/ports.ts';
import { bridgeInTheWay } from '../host/bridge-filter.ts';
import { type ClientLink, clientLinks } from '../host/client-links.ts';
import { arrivalLink, detour, linkTo } from '../host/client-routes.ts';
import { mtuMismatch } from '../host/mtu.ts';
import type { PlanHost } from '../ipvs/forwarder.ts';
import { type AddressRow, listAddresses, NETLINK_ROUTE, routeTo } from '../netlink/rtnetlink.ts';
import { NetlinkSocket } from '../netlink/socket.ts';
import { Firewall } from '../nftables/host-firewall.ts';
import { NETLINK_NETFILTER, nft, readCounter, removeTable, TABLE } from '../nftables/nft.ts';
import { deleteTable } from '../nftables/removal.ts';
import { rulesIn, TableCheck } from '../nftables/table-check.ts';
import { SELF_TEST_DEVICE, SelfTestDevice } from './self-test-device.ts';
import {
  decodePacket,
  encodeDatagram,
  encodeSegment,
  type Segment,
  TcpFlag,
} from './self-test-packets.ts';

export const SELF_TEST_TABLE = `${TABLE}_trial`;
const LET_IN = 'strangers';

/**
 * The addresses of the test's device and of its synthetic client. To avoid conflicts with real
 * ones, they are link-local for IPv4, and from a random unique local prefix for IPv6.
 */
const ADDRESSES = {
  4: { device: '169.254.72.69', client: '169.254.72.70' },
  6: { device: 'fd68:6f6c:6466:7472::1', client: 'fd68:6f6c:6466:7472::2' },
} as const;

/**
 * The test's NAT chains have the same priorities as those of the real forwarding table, so that
 * they too run before those of other software.
 */
const NAT_PRIORITY = -111;
const SOURCE_PRIORITY = 99;

/**
 * The times, from the start of a test, at which the SYN is sent. It is repeated so that one lost
 * packet does not fail the test.
 */
const SYN_AFTER_MS: readonly Millis[] = [0, 250, 500];
const PATIENCE_MS: Millis = 1_000;
const POLL_EVERY_MS: Millis = 5;
/** Each backend gets one port on the self-test's address, up to this limit. */
const MAX_TARGETS = 256;
/**
 * The source port tells the rules which test a packet belongs to. These are the first ports of
 * three ranges: for the nftables path, for the IPVS path, and for the test of whether the host
 * firewall admits an arbitrary client. Only the first range is DNATed.
 */
const FIRST_PORT = 20_000;
const IPVS_PORT = 30_000;
const ARBITRARY_CLIENT_PORT = 50_000;
const PORTS = 10_000;
/**
 * The priority of the chain that counts the test packets that the host firewall has admitted. It
 * runs after the host's filters (0) and those of SELinux (50), and before our rules for IPVS (97).
 */
const LET_IN_PRIORITY = 90;
/**
 * If the host has more addresses than this, the list of its addresses is cached briefly. Otherwise
 * a holder of 1,024 VIPs would read all 1,024 addresses once for each VIP that it tests.
 */
const SHORT_LIST = 64;
const REUSE_LIST_MS: Millis = 200;

export interface SelfTestDeps {
  readonly clock: Clock;
  readonly random: Prng;
  readonly virtualServers: PlanHost;
  /** The interfaces of this host's VIPs. */
  readonly vipLinks?: () => readonly string[];
}

export class TunSelfTest implements SelfTest {
  readonly #deps: SelfTestDeps;
  readonly #netfilter = new NetlinkSocket(NETLINK_NETFILTER);
  readonly #check = new TableCheck('inet', SELF_TEST_TABLE, this.#netfilter);
  readonly #route = new NetlinkSocket(NETLINK_ROUTE);
  readonly #ways = new NetlinkSocket(NETLINK_ROUTE);
  readonly #firewall = new Firewall(this.#netfilter, () => this.#recentLinks());
  #links: { readonly rows: readonly ClientLink[]; readonly until: Millis } | null = null;
  #device: SelfTestDevice | null = null;
  /**
   * The backends under test. Port N of the self-test's address is DNATed to the Nth of them, by the
   * rules in the kernel's table.
   */
  #targets: AddressPort[] = [];
  readonly #queue = serial();
  #isClosed = false;
  #longList: { readonly rows: readonly AddressRow[]; readonly until: Millis } | null = null;

  constructor(deps: SelfTestDeps) {
    this.#deps = deps;
    this.#ways.filter();
  }

  isRemote(address: string): boolean {
    return !listAddresses(this.#route).some((row) => row.address === address);
  }

  run(backend: AddressPort, way: Path): Promise<string | null> {
    return this.#inTurn(() => this.#run(backend, way));
  }

  detour(vip: string, backends: readonly AddressPort[], isUdp = false): Promise<string | null> {
    return this.#inTurn(async () => {
      const addresses = [...new Set(backends.map(({ address }) => address))];
      const way = await detour(this.#ways, vip, addresses, this.#recentAddresses());
      if (way !== null) return way;
      const from = arrivalLink(this.#ways, vip, this.#recentAddresses());
      if (from === null) return null;
      for (const backend of backends) {
        // Yield to the event loop, because each backend costs several netlink requests.
        await nextTurn();
        const to = linkTo(this.#ways, backend.address);
        const chain = to && (await this.#firewall.chainInBetween(backend, { from, to }, isUdp));
        if (chain !== null) return `${SILENCE}: see chain ${chain}`;
      }
      return null;
    });
  }

  keepsOut(vip: string, port: number, isUdp = false): Promise<string | null> {
    return this.#inTurn(async () => {
      const chain = await this.#firewall.chainAgainstSome(vip, port, isUdp);
      if (chain !== null) return closed(port, `chain ${chain} filters by source`);
      const family = ipFamily(vip) ?? 4;
      // The synthetic client connects to the test device's address, so firewall rules that name the
      // VIP do not apply to it. Look for such rules separately.
      const missed = await this.#bypassed(
        { address: vip, port },
        { address: ADDRESSES[family].device, port },
        isUdp,
      );
      if (missed !== null) return missed;
      const device = this.#deviceFor(family);
      if (!this.#check.verify()) await this.#writeTable();
      const syn = this.#synTo(family, port, ARBITRARY_CLIENT_PORT);
      const before = this.#letIn();
      const packet = isUdp ? encodeDatagram(syn) : encodeSegment(syn);
      const answer = await this.#probe(device, syn, packet, () => this.#letIn() > before);
      return answer === true ? null : closed(port, 'a test client was blocked');
    });
  }

  async blocksUdp(vip: string, port: number): Promise<string | null> {
    await nextTurn();
    // A firewall that cannot be read is no evidence of a fault.
    return this.#queue(() => this.#firewall.chainAgainstAll(vip, port)).catch(() => null);
  }

  bypassesFirewall(vip: AddressPort, backend: AddressPort): Promise<string | null> {
    return this.#inTurn(() => this.#bypassed(vip, backend));
  }

  hasRoute(address: string): boolean {
    const bytes = parseIp(address);
    return bytes !== null && routeTo(this.#route, bytes, null) !== null;
  }

  async #bypassed(
    vip: AddressPort,
    translated: AddressPort,
    isUdp = false,
  ): Promise<string | null> {
    const chain = await this.#firewall.chainBypassed(vip, translated, isUdp);
    return chain === null ? null : closed(vip.port, `chain ${chain} has a rule for the VIP`);
  }

  #inTurn(action: () => Promise<string | null>): Promise<string | null> {
    return this.#queue(() => {
      this.#requireOpen();
      return action();
    }).catch((error: unknown) => `cannot run the data-path self-test: ${describeError(error)}`);
  }

  /**
   * How many test packets the host firewall has accepted from the synthetic client that stands for
   * an arbitrary client.
   */
  #letIn(): number {
    return readCounter(this.#netfilter, 'inet', SELF_TEST_TABLE, LET_IN);
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    this.#device?.close();
    deleteTable('inet', SELF_TEST_TABLE);
    // Wait for any test in progress before closing the sockets, because it may still be reading a
    // dump or loading the table.
    await this.#queue(() => undefined);
    for (const socket of [this.#netfilter, this.#route, this.#ways]) socket.close();
    deleteTable('inet', SELF_TEST_TABLE);
  }

  #requireOpen(): void {
    if (this.#isClosed) throw new Error('the agent is stopping');
  }

  async #run(backend: AddressPort, { kind, port }: Path): Promise<string | null> {
    const family = ipFamily(backend.address) ?? 4;
    // Check separately for a bridge on the way to the backend that would break forwarding. The
    // synthetic client arrives on its own interface, so it would not run into that fault.
    const bridge = bridgeInTheWay(this.#route, backend.address);
    if (bridge !== null) return bridge;
    const device = this.#deviceFor(family);
    const server = { address: ADDRESSES[family].device, port };
    if (kind === 'ipvs') await this.#deps.virtualServers.installSelfTest(planFor(server, backend));
    const syn =
      kind === 'ipvs'
        ? this.#synTo(family, port, IPVS_PORT)
        : this.#synTo(family, await this.#portOf(backend));
    const answer = await this.#probe(device, syn);
    const where = `${backend.address} port ${backend.port}`;
    if (answer === null) return `${SILENCE} (${where} did not reply)`;
    if (answer === true) return null;
    if (answer === 'unreachable') return `${REFUSAL} (${where} is unreachable)`;
    if ((answer.flags & TcpFlag.rst) !== 0) return `${REFUSAL} (for ${where})`;
    device.send(encodeSegment({ ...syn, sequence: answer.acknowledges, flags: TcpFlag.rst }));
    return mtuMismatch(this.#route, backend.address, answer.mss);
  }

  #deviceFor(family: IpFamily): SelfTestDevice {
    this.#requireOpen();
    this.#device ??= new SelfTestDevice();
    // Set up only the address family under test, because the host may have disabled the other
    // family.
    this.#device.connect(this.#route, ADDRESSES[family].device, ADDRESSES[family].client);
    return this.#device;
  }

  #recentLinks(): readonly ClientLink[] {
    const now = this.#deps.clock.now();
    if (this.#links === null || now >= this.#links.until) {
      const rows = clientLinks(this.#route, this.#deps.vipLinks?.());
      this.#links = { rows, until: now + REUSE_LIST_MS };
    }
    return this.#links.rows;
  }

  #recentAddresses(): readonly AddressRow[] {
    const now = this.#deps.clock.now();
    if (this.#longList !== null && now < this.#longList.until) return this.#longList.rows;
    const rows = listAddresses(this.#route);
    this.#longList = rows.length > SHORT_LIST ? { rows, until: now + REUSE_LIST_MS } : null;
    return rows;
  }

  async #portOf({ address, port }: AddressPort): Promise<number> {
    const at = this.#targets.findIndex((each) => each.address === address && each.port === port);
    if (at >= 0 && this.#check.verify()) return at + 1;
    if (at < 0) this.#targets = [...this.#targets, { address, port }].slice(-MAX_TARGETS);
    await this.#writeTable();
    return this.#targets.findIndex((each) => each.address === address && each.port === port) + 1;
  }

  async #writeTable(): Promise<void> {
    const script = selfTestRules(this.#targets);
    this.#check.forget();
    await nft(script);
    this.#check.expect(rulesIn(script));
  }

  #synTo(family: IpFamily, toPort: number, firstPort = FIRST_PORT): Segment {
    const { random } = this.#deps;
    const { client, device } = ADDRESSES[family];
    return {
      from: client,
      to: device,
      toPort,
      flags: TcpFlag.syn,
      acknowledges: 0,
      fromPort: firstPort + Math.floor(random() * PORTS),
      sequence: Math.floor(random() * 2 ** 32),
    };
  }

  /**
   * Sends `syn`, repeatedly if need be, and returns the reply, or null on timeout.
   *
   * @param packet what is sent for `syn`
   * @param isDone checked while waiting. If it returns true, the wait ends and the result is true.
   */
  async #probe(
    device: SelfTestDevice,
    syn: Segment,
    packet = encodeSegment(syn),
    isDone: () => boolean = () => false,
  ): Promise<Segment | 'unreachable' | true | null> {
    const { clock } = this.#deps;
    this.#requireOpen();
    while (device.receive() !== null);
    const began = clock.now();
    const due = [...SYN_AFTER_MS];
    for (;;) {
      const elapsed = clock.now() - began;
      if (elapsed >= PATIENCE_MS) return null;
      if (elapsed >= (due[0] ?? PATIENCE_MS)) {
        due.shift();
        device.send(packet);
      }
      if (isDone()) return true;
      const answer = answerTo(device, syn);
      if (answer !== null) return answer;
      await sleep(clock, POLL_EVERY_MS);
      this.#requireOpen();
    }
  }
}

function planFor(server: AddressPort, { address, port }: AddressPort): ForwardPlan {
  const backend = { name: SELF_TEST_DEVICE, address, port, weight: 1, mode: 'masquerade' } as const;
  return {
    ...server,
    name: SELF_TEST_DEVICE,
    protocol: 'tcp',
    scheduler: 'round-robin',
    backends: [backend],
  };
}

const SILENCE = 'a firewall or eBPF program on this host drops forwarded packets';
const REFUSAL = 'a firewall on this host rejects forwarded packets';

const closed = (port: number, why: string): string =>
  `this host's firewall restricts port ${port} (${why}), and DNAT bypasses such rules`;

/** The reply to `syn`: a TCP segment, or an ICMP unreachable error. */
function answerTo(device: SelfTestDevice, syn: Segment): Segment | 'unreachable' | null {
  for (let packet = device.receive(); packet !== null; packet = device.receive()) {
    const segment = decodePacket(packet);
    if (segment === 'unreachable') return segment;
    if (segment?.toPort === syn.fromPort && segment.fromPort === syn.toPort) return segment;
  }
  return null;
}

export function selfTestRules(targets: readonly AddressPort[]): string {
  const chains = ([4, 6] as const).map((family) => {
    const ip = family === 4 ? 'ip' : 'ip6';
    const { device } = ADDRESSES[family];
    const rules = targets.flatMap(({ address, port }, index) => {
      if (ipFamily(address) !== family) return [];
      const target = hostPort(address, port);
      return `    ${ip} daddr ${device} tcp dport ${index + 1} dnat ${ip} to ${target}\n`;
    });
    if (rules.length === 0) return { arriving: '', sending: '' };
    return {
      arriving: rules.join(''),
      sending: `    ct original ${ip} daddr ${device} masquerade\n`,
    };
  });
  const isArbitraryClient = `iifname "${SELF_TEST_DEVICE}" th sport >= ${ARBITRARY_CLIENT_PORT}`;
  return `${removeTable('inet', SELF_TEST_TABLE)}table inet ${SELF_TEST_TABLE} {
  counter ${LET_IN} { packets 0 bytes 0 }
  chain let_in {
    type filter hook input priority ${LET_IN_PRIORITY}; policy accept;
    meta l4proto != tcp meta l4proto != udp return
    ${isArbitraryClient} counter name ${LET_IN} drop
  }
  chain arriving {
    type nat hook prerouting priority ${NAT_PRIORITY}; policy accept;
    iifname != "${SELF_TEST_DEVICE}" return
    tcp sport >= ${IPVS_PORT} return
${chains.map(({ arriving }) => arriving).join('')}  }
  chain sending {
    type nat hook postrouting priority ${SOURCE_PRIORITY}; policy accept;
    ct status & dnat != dnat return
${chains.map(({ sending }) => sending).join('')}  }
}
`;
}
