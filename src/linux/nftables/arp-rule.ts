/**
 * Keeps ARP for a VIP on the VIP's own interface. By default, Linux answers ARP for any of its IPv4
 * addresses on any interface (the weak host model). So an nftables rule drops ARP requests for a
 * VIP on all interfaces but the VIP's own. Unlike the fence, the rule needs no renewal, and it
 * stays if the agent is killed. ARP replies are not dropped, because this host must be able to
 * resolve clients on any interface.
 *
 * Linux also uses the VIP as the sender of its own ARP requests on other interfaces. Strict
 * neighbors, including most routers, ignore such requests, and other neighbors would learn a wrong
 * MAC for the VIP. So the sysctl `arp_announce` is set to make the kernel use the interface's own
 * address.
 *
 * IPv6 has neither problem. A host with only IPv6 VIPs still gets the nftables table, with an empty
 * chain. If an IPv4 VIP is added later, the table only has to be updated, which can be done in the
 * background without blocking the agent.
 */

import { Backoff } from '../../base/backoff.ts';
import type { Millis } from '../../base/clock.ts';
import { OperatingError } from '../../base/errors.ts';
import { sameData } from '../../base/same-data.ts';
import type { VipPlacement } from '../../vip/ports.ts';
import { type Gap, gapOf } from '../fence/guard-gap.ts';
import { setLooseRpFilter } from '../host/reverse-path.ts';
import { changeSetting, readSetting } from '../host/sysctls.ts';
import { NetlinkSocket } from '../netlink/socket.ts';
import { rawNow } from '../process/clock.ts';
import { BackgroundUpdates, type Update } from './background-updates.ts';
import {
  hasTable,
  NETLINK_NETFILTER,
  nftInterface,
  nftPatiently,
  nftSync,
  nftUrgently,
  oneOf,
  replaceTable,
  TABLE,
} from './nft.ts';
import { isNftFault } from './nft-errors.ts';
import { deleteTable, deleteTableLater } from './removal.ts';
import { rulesIn, TableCheck } from './table-check.ts';

const ARP_ANNOUNCE = 'net/ipv4/conf/all/arp_announce';
/**
 * The value of `arp_announce` that makes an ARP request's sender an address that suits its target
 * (ip-sysctl in the kernel docs).
 */
const BEST_LOCAL_ADDRESS = 2;
const ARP_IGNORE = 'net/ipv4/conf/all/arp_ignore';
/**
 * With these values of `arp_ignore`, the kernel answers ARP only for the addresses of the interface
 * on which the request arrived.
 */
const ownInterfaceOnly: readonly number[] = [1, 2];
/**
 * The delays before retrying a rule that nft has rejected. They are long because each attempt
 * spawns a process, and on a kernel without NF_TABLES_ARP every attempt fails.
 */
const FIRST_RETRY_MS: Millis = 10_000;
const MAX_RETRY_MS: Millis = 10 * 60_000;

export class WeakHostRule {
  /**
   * This socket stays open, because closing a netfilter socket blocks the thread until any nftables
   * transaction in progress has been committed.
   */
  readonly #netfilter = new NetlinkSocket(NETLINK_NETFILTER);
  readonly #updates = new BackgroundUpdates();
  readonly #check = new TableCheck('arp', TABLE, this.#netfilter);
  /**
   * The text of the rules that this process last installed. It describes the kernel's table only as
   * long as no other program has damaged that table.
   */
  #body: string | null = null;
  #refused: { readonly body: string; readonly gap: Gap; readonly retryAt: Millis } | null = null;
  readonly #retry = new Backoff({ firstMs: FIRST_RETRY_MS, maxMs: MAX_RETRY_MS });
  #announces: Gap | null = null;
  #isNeeded = false;
  #wanted: { readonly vips: readonly VipPlacement[]; readonly body: string } = {
    vips: [],
    body: '',
  };
  #mayBlock = true;
  /** Set while a missing or damaged table is being created in the background. */
  #creation: 'normal' | 'urgent' | null = null;

  /**
   * Sets whether {@link set} may block the thread while nft creates or removes the table. The
   * permission ends by itself once `set` has tried to create the table. Later changes run in the
   * background.
   */
  allowBlocking(isAllowed: boolean): void {
    this.#mayBlock = isAllowed;
  }

  /**
   * Restricts ARP replies for exactly these VIPs to their own interfaces. Idempotent. If the kernel
   * rejects the rule, the host holds its VIPs anyway, because answering on extra interfaces cannot
   * give a VIP a second holder.
   *
   * @param mayWait returns whether the VIPs can safely do without the table for a moment
   */
  set(vips: readonly VipPlacement[], mayWait = (): boolean => false): void {
    if (!sameData(vips, this.#wanted.vips)) this.#wanted = { vips, body: arpRules(vips) };
    this.#isNeeded = vips.some(isIpv4);
    this.#announces = this.#isNeeded ? setArpAnnounce() : null;
    setLooseRpFilter(vips);
    const mayRetry = this.#isNeeded && rawNow() >= (this.#refused?.retryAt ?? 0);
    if (this.#refused?.body !== this.#wanted.body || mayRetry) this.#converge(mayWait);
  }

  /** Checks whether the table has lost rules. If it has, the next {@link set} restores them. */
  verify(): void {
    // An update in progress runs the same check when it ends.
    if (!this.#updates.isIdle) return;
    this.#check.verify();
    // Loading a saved ruleset may bring the table back although there are no VIPs. set() is not
    // called again in that case, so the table is removed here.
    if (this.#body === '') this.#converge(() => true);
  }

  #converge(mayWait: () => boolean): void {
    const { body } = this.#wanted;
    const isInstalled = hasTable(this.#netfilter, 'arp');
    const isMissing = body !== '' && (!isInstalled || this.#check.isDamaged);
    if (this.#body === body && !isMissing && isInstalled === (body !== '')) return;
    if (this.#mayBlock) {
      this.#writeSync(isInstalled, mayWait);
      return;
    }
    const creates = isMissing && this.#creation === null;
    if (creates) {
      this.#updates.reset(null);
      this.#creation = 'normal';
    }
    if (isMissing && this.#creation === 'normal' && this.#refused === null && !mayWait()) {
      this.#creation = 'urgent';
      const urgent = (signal: AbortSignal): Promise<void> =>
        nftUrgently(replaceTable('arp', body), signal);
      this.#updates.request({ ...this.#update(mayWait), urgent });
    } else if (creates || this.#body !== body || this.#updates.isIdle) {
      this.#updates.request(this.#update(mayWait));
    }
    this.#body = body;
  }

  #writeSync(isInstalled: boolean, mayWait: () => boolean): void {
    const { body } = this.#wanted;
    // The code below aborts any creation of the table that runs in the background, but its nft
    // process may still commit. In that case the wanted state must be written again afterwards.
    const mayReturn = this.#creation !== null;
    this.#creation = null;
    this.#updates.reset(null);
    if (body !== '') {
      this.#mayBlock = false;
      try {
        nftSync(replaceTable('arp', body));
      } catch (error) {
        this.#refuse(body, error);
        return;
      }
    } else if (isInstalled) deleteTable('arp');
    this.#refused = null;
    this.#body = body;
    this.#check.expect(rulesIn(body));
    if (body !== '' || mayReturn) this.#updates.reset(this.#update(mayWait));
  }

  /**
   * Whether the VIP must wait because its rule is still being installed. The answer is false once
   * nft has rejected the rule, so that the VIP is not held up by the retries.
   */
  lags(address: string): boolean {
    return this.#refused === null && this.#updates.lags(address);
  }

  #update(mayWait: () => boolean): Update {
    const { body, vips } = this.#wanted;
    return {
      run: (signal) => this.#write(body, signal),
      addresses: new Set(vips.map(({ address }) => address)),
      onSuccess: () => {
        this.#refused = null;
        this.#creation = null;
        this.#check.expect(rulesIn(body));
        this.#check.verify();
        // Another program may have removed or flushed the table during the update. Nothing would
        // call set() again because of that, so check the table now.
        if (body !== '' && body === this.#wanted.body) this.#converge(mayWait);
      },
      onFailure: (error) => this.#refuse(body, error),
    };
  }

  async #write(body: string, signal: AbortSignal): Promise<void> {
    const replace = (): Promise<void> => nftPatiently(replaceTable('arp', body), signal);
    if (!hasTable(this.#netfilter, 'arp')) {
      if (body !== '') await replace();
    } else if (body === '')
      await deleteTableLater('arp', TABLE, (script) => nftPatiently(script, signal));
    else if (this.#check.isDamaged) await replace();
    else {
      // Flush the chain instead of replacing it. Deleting a chain would drop the packets that other
      // software has waiting in NFQUEUE.
      const change = `flush chain arp ${TABLE} questions\ntable arp ${TABLE} {\n${body}}\n`;
      await nftPatiently(change, signal).catch(replace);
    }
  }

  gaps(): readonly Gap[] {
    if (!this.#isNeeded) return [];
    const isAnswering = this.#refused !== null && !ignoresOtherInterfaces();
    return [isAnswering ? this.#refused?.gap : null, this.#announces].filter((gap) => gap != null);
  }

  #refuse(body: string, error: unknown): void {
    this.#body = null;
    this.#creation = null;
    if (!(error instanceof OperatingError)) throw error;
    // Remove the old rules, which may tie a VIP to an interface that it has left.
    if (isNftFault(error)) deleteTable('arp');
    const follows = 'this host answers ARP for its VIPs on every interface';
    const remedy = 'set net.ipv4.conf.all.arp_ignore to 1, or use a kernel with NF_TABLES_ARP';
    const gap = gapOf('fence-arp', follows, error, remedy);
    if (this.#refused === null) this.#retry.reset();
    this.#refused = { body, gap, retryAt: rawNow() + this.#retry.next() };
  }
}

function ignoresOtherInterfaces(): boolean {
  try {
    return ownInterfaceOnly.includes(Number(readSetting(ARP_IGNORE)));
  } catch {
    return false;
  }
}

/**
 * Makes the kernel send ARP requests from the interface's own address instead of a VIP. The sysctl
 * stays until Holdfast restores the host's settings. If it cannot be set, returns a description of
 * the problem and its remedy.
 */
function setArpAnnounce(): Gap | null {
  try {
    if (Number(readSetting(ARP_ANNOUNCE)) >= BEST_LOCAL_ADDRESS) return null;
    changeSetting(ARP_ANNOUNCE, String(BEST_LOCAL_ADDRESS));
    return null;
  } catch (error) {
    // A container may lack permission to write the sysctl. That is only reported, because neighbors
    // on the VIP's own link still answer this host's ARP requests.
    const follows = 'routers on links other than the VIP’s may not answer this host';
    const remedy = `set net.ipv4.conf.all.arp_announce to ${BEST_LOCAL_ADDRESS}`;
    return gapOf('arp-announce', follows, error, remedy);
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
