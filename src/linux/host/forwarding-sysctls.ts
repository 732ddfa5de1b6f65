/**
 * The sysctls that the kernel data paths need. IP forwarding is enabled if it is off, and stays on
 * until the host's settings are restored.
 */
import { readdirSync } from 'node:fs';
import type { IpFamily } from '../../base/ip.ts';
import type { Logger } from '../../base/log.ts';
import { changeSetting, readSetting as read } from './sysctls.ts';

const FORWARDING: Readonly<Record<IpFamily, string>> = {
  4: 'net/ipv4/ip_forward',
  6: 'net/ipv6/conf/all/forwarding',
};

/**
 * Enables forwarding for `family`, also if another program has disabled it again. Forwarding makes
 * a host ignore IPv6 router advertisements, so interfaces that accept them are set to keep doing
 * so.
 */
export function enableForwarding(family: IpFamily, log: Logger): void {
  if (family === 4) stopRedirects();
  const name = FORWARDING[family];
  if (read(name) === '1') return;
  if (family === 6) {
    for (const link of readdirSync('/proc/sys/net/ipv6/conf')) {
      const acceptRa = `net/ipv6/conf/${link}/accept_ra`;
      if (read(acceptRa) === '1') changeSetting(acceptRa, '2');
    }
  }
  changeSetting(name, '1', setAlong(family));
  log.warn('host.forwarding-enabled', { sysctl: name.replaceAll('/', '.'), why: 'it was off' });
}

/**
 * Writing the family's global forwarding sysctl also overwrites these settings, so they must be
 * restored with it.
 */
function setAlong(family: IpFamily): readonly string[] {
  const folder = `net/ipv${family}/conf`;
  const forwarding = readdirSync(`/proc/sys/${folder}`)
    .filter((link) => link !== 'all')
    .map((link) => `${folder}/${link}/forwarding`)
    .filter((name) => read(name) === '1');
  return family === 4 ? [`${folder}/all/accept_redirects`, ...forwarding] : forwarding;
}

/**
 * Stops this host from sending ICMP redirects. A client on the backends' link would get redirects
 * to a path that bypasses NAT. The client ignores them, but they use up the kernel's rate limit for
 * ICMP, which also applies to the errors that the client needs.
 */
function stopRedirects(): void {
  for (const link of readdirSync('/proc/sys/net/ipv4/conf')) {
    const redirects = `net/ipv4/conf/${link}/send_redirects`;
    if (read(redirects) === '1') changeSetting(redirects, '0');
  }
}
