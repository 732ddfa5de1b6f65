/**
 * Reports the VIPs whose DNS name now resolves to another address, so that clients miss the VIP. A
 * lookup that merely fails is not reported.
 */
import type { Alarm } from '../base/alarm.ts';
import { ipFamily } from '../base/ip.ts';
import { abridged } from '../base/words.ts';
import type { VipSpec } from '../cluster/spec/spec.ts';
import type { DnsCache } from './dns-cache.ts';

export function vipNameAlarms(
  vips: readonly VipSpec[],
  dns: Pick<DnsCache, 'addresses' | 'error'>,
): readonly Alarm<'vip-name-changed'>[] {
  const own = new Set(vips.map(({ address }) => address));
  return vips.flatMap(({ address, dnsName }) => {
    if (dnsName === undefined) return [];
    const about = { code: 'vip-name-changed', subject: address } as const;
    if (dns.error(dnsName) === 'ENOTFOUND')
      return [{ ...about, message: `${dnsName} has no DNS record` }];
    const answer = dns.addresses(dnsName);
    const hasOther = answer.some((ip) => ipFamily(ip) === ipFamily(address) && !own.has(ip));
    if (answer.length === 0 || (answer.includes(address) && !hasOther)) return [];
    return [{ ...about, message: `${dnsName} now resolves to ${abridged(answer)}` }];
  });
}
