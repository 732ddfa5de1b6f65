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
 * Enables IP forwarding for `family`, even if another program has disabled it since the last call.
 * A forwarding host ignores IPv6 router advertisements by default, and would lose the routes from
 * them. So the interfaces that accept advertisements now are set to keep accepting them.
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
 * Lists the sysctls that the kernel overwrites when the family's global forwarding sysctl is
 * written. Their values must be recorded too, so that they can be restored together with it.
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
 * Stops this host from sending ICMP redirects. When it forwards a client's packet to a backend on
 * the same link, it would tell the client to use the direct path, which bypasses NAT. The client
 * ignores such redirects, but they use up the kernel's rate limit for ICMP, so that ICMP errors
 * which the client needs would not be sent.
 */
function stopRedirects(): void {
  for (const link of readdirSync('/proc/sys/net/ipv4/conf')) {
    const redirects = `net/ipv4/conf/${link}/send_redirects`;
    if (read(redirects) === '1') changeSetting(redirects, '0');
  }
}
