/**
 * The weak host model: Linux answers ARP for any of its IPv4 addresses on any of its links. So a
 * static rule drops questions for a VIP on every link but its own; it needs no renewal, and stays
 * when the agent is killed. Answers to this host's own questions pass: it asks for its clients by
 * whatever link they are on.
 *
 * The same model lets it ask in the VIP's name on links where the VIP does not belong. Strict
 * neighbours, most routers among them, do not answer that, and careless ones would learn a wrong
 * MAC for the VIP. So the kernel is told to ask in the name of the link's own address.
 *
 * IPv6 does neither. Its VIPs get an empty chain, so that a first IPv4 VIP is an update in the
 * background too.
 */
import type { Millis } from '../../base/clock.ts';
import { OperatingError } from '../../base/errors.ts';
import { sameData } from '../../base/same-data.ts';
import type { VipPlacement } from '../../vip/ports.ts';
import { type Gap, gapOf } from '../fence/guard-gap.ts';
import { acceptAnyWayBack } from '../host/reverse-path.ts';
import { changeSetting, readSetting } from '../host/settings.ts';
import { NetlinkSocket } from '../netlink/socket.ts';
import { rawNow } from '../process/clock.ts';
import { BackgroundUpdates, type Update } from './background-updates.ts';
import {
  hasTable,
  NETLINK_NETFILTER,
  nft,
  nftInterface,
  nftSync,
  oneOf,
  removeTable,
  replaceTable,
  TABLE,
} from './nft.ts';

const ARP_ANNOUNCE = 'net/ipv4/conf/all/arp_announce';
/** "Always use the best local address for this target" (ip-sysctl of the kernel). */
const BEST_LOCAL_ADDRESS = 2;
/** A rule that was refused is tried again after so long: each attempt is a process. */
const RETRY_MS: Millis = 10_000;

export class WeakHostRule {
  /** Kept open: closing a netfilter socket waits for any nftables commit in progress. */
  readonly #netfilter = new NetlinkSocket(NETLINK_NETFILTER);
  readonly #updates = new BackgroundUpdates();
  /** The rules in force as this process set them; the kernel has them while the table exists. */
  #body: string | null = null;
  #refused: { readonly body: string; readonly gap: Gap; readonly retryAt: Millis } | null = null;
  #announces: Gap | null = null;
  #isNeeded = false;
  #wanted: { readonly vips: readonly VipPlacement[]; readonly body: string } = {
    vips: [],
    body: '',
  };

  /**
   * Makes exactly these VIPs' questions answered on their own links only; idempotent. A host that
   * refuses the rule holds its VIPs without it: nobody else holds them for that.
   *
   * @param mayWait whether a table that was removed may be restored in the background
   */
  set(vips: readonly VipPlacement[], mayWait = (): boolean => false): void {
    if (!sameData(vips, this.#wanted.vips)) this.#wanted = { vips, body: arpRules(vips) };
    const { body } = this.#wanted;
    this.#isNeeded = vips.some(isIpv4);
    this.#announces = this.#isNeeded ? askInOwnName() : null;
    acceptAnyWayBack(vips);
    const mayRetry = this.#isNeeded && rawNow() >= (this.#refused?.retryAt ?? 0);
    if (this.#refused?.body === body && !mayRetry) return;
    const isInstalled = hasTable(this.#netfilter, 'arp');
    if (this.#body === body && isInstalled === (body !== '')) return;
    if (this.#body && body !== '' && (isInstalled || mayWait())) {
      const update = this.#updateTo(body, vips);
      this.#body = body;
      if (!isInstalled) this.#updates.reset(null);
      this.#updates.request(isInstalled ? update : { ...update, run: () => this.#restore(body) });
      return;
    }
    this.#refused = null;
    this.#body = null;
    if (body !== '') this.#replace(body);
    else if (isInstalled) nftSync(removeTable('arp'));
    if (this.#refused === null) this.#body = body;
    this.#updates.reset(this.#body ? this.#updateTo(body, vips) : null);
  }

  /** Whether the rule for this VIP is still being installed. */
  lags(address: string): boolean {
    return this.#updates.lags(address);
  }

  #updateTo(body: string, vips: readonly VipPlacement[]): Update {
    return {
      run: () => nft(`flush chain arp ${TABLE} questions\ntable arp ${TABLE} {\n${body}}\n`),
      addresses: new Set(vips.map(({ address }) => address)),
      // The next call replaces the table, and reports a refusal.
      onFailure: () => {
        this.#body = null;
      },
    };
  }

  async #restore(body: string): Promise<void> {
    await nft(replaceTable('arp', body));
    if (this.#body === '') await nft(removeTable('arp'));
  }

  gaps(): readonly Gap[] {
    if (!this.#isNeeded) return [];
    return [this.#refused?.gap, this.#announces].filter((gap) => gap != null);
  }

  #replace(body: string): void {
    try {
      nftSync(replaceTable('arp', body));
    } catch (error) {
      if (!(error instanceof OperatingError)) throw error;
      const follows = 'this host answers ARP for its VIPs on every interface';
      const gap = gapOf(
        'fence-arp',
        follows,
        error,
        'use Debian 12 or a newer kernel and nftables',
      );
      this.#refused = { body, gap, retryAt: rawNow() + RETRY_MS };
    }
  }
}

/** It stays so until this host is done with us. */
function askInOwnName(): Gap | null {
  try {
    if (Number(readSetting(ARP_ANNOUNCE)) >= BEST_LOCAL_ADDRESS) return null;
    changeSetting(ARP_ANNOUNCE, String(BEST_LOCAL_ADDRESS));
    return null;
  } catch (error) {
    // A container may not change it: neighbours on the VIP's own link answer all the same.
    const follows = 'routers on links other than the VIP’s may not answer this host';
    const cure = `set net.ipv4.conf.all.arp_announce to ${BEST_LOCAL_ADDRESS}`;
    return gapOf('arp-announce', follows, error, cure);
  }
}

function isIpv4({ address }: VipPlacement): boolean {
  return !address.includes(':');
}

function arpRules(vips: readonly VipPlacement[]): string {
  if (vips.length === 0) return '';
  const ipv4 = vips.filter(isIpv4);
  const rules = [...Map.groupBy(ipv4, (vip) => vip.interface)].map(([link, here]) => {
    const elsewhere = `iifname != ${nftInterface(link)}`;
    const addresses = oneOf(here.map(({ address }) => address));
    return `    ${elsewhere} arp operation request arp daddr ip ${addresses} drop\n`;
  });
  return `  chain questions {
    type filter hook input priority 0; policy accept;
${rules.join('')}  }
`;
}
