/**
 * Works around a kernel bug that breaks connections whose source port conntrack has remapped.
 * Conntrack does that when a new connection would otherwise have the same addresses and ports as an
 * open one.
 *
 * The kernel's "early demux" picks a TCP packet's socket before the input hook remaps the port.
 * Before Linux 6.7 that choice is kept, so the packet goes to the socket of the other, open
 * connection.
 */
import { release } from 'node:os';
import type { Logger } from '../../base/log.ts';
import { changeSetting, readSetting } from '../host/sysctls.ts';

/** Despite `ipv4` in its name, this sysctl also applies to IPv6. */
const SETTING = 'net/ipv4/tcp_early_demux';

export function disableBrokenEarlyDemux(log: Logger): void {
  const [major = 0, minor = 0] = release()
    .split('.')
    .map((part) => Number.parseInt(part, 10));
  const isFixed = major > 6 || (major === 6 && minor >= 7);
  if (isFixed || readSetting(SETTING) === '0') return;
  changeSetting(SETTING, '0');
  log.info('host.early-demux-disabled', { sysctl: SETTING.replaceAll('/', '.') });
}
