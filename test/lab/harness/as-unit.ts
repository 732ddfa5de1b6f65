/**
 * Applies the unit's restrictions without systemd: capabilities, limits, no new privileges, and
 * read-only paths. All are read from the unit file.
 */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { mkdirSync, readFileSync } from 'node:fs';
import { fileURLToPath } from 'node:url';
import { rightsIn, rightsOfUnit } from '../../../src/linux/process/capabilities.ts';
import type { Host } from './host.ts';

const unit = readFileSync(new URL('../../../systemd/holdfast.service', import.meta.url), 'utf8');
/** Replaces CacheDirectory=. Without a compile cache, an agent starts slowly. */
const compiled = fileURLToPath(new URL('../../../.cache/compiled', import.meta.url));

function setting(name: string): string {
  const value = new RegExp(`^${name}=(.*)$`, 'm').exec(unit)?.[1];
  if (value === undefined) throw new Error(`the unit has no ${name}`);
  return value;
}

/** Like systemd, stays within the current hard limit where it may not be raised. */
function closestLimit(name: string): string {
  const wanted = setting(`Limit${name}`).replace('infinity', 'unlimited');
  if (rightsIn().has('CAP_SYS_RESOURCE')) return wanted;
  const query = [`--${name.toLowerCase()}`, '--output=HARD', '--noheadings'];
  const hard = execFileSync('prlimit', query, { encoding: 'utf8' }).trim();
  return hard === 'unlimited' || Number(wanted) <= Number(hard) ? wanted : hard;
}

/** ProtectSystem=strict and ProtectKernelTunables=, in the mounts that `ip netns exec` has made. */
const protect = `
for path in $1; do mount --bind "$path" "$path"; done
mount -o remount,bind,ro /
mount --bind /proc/sys /proc/sys
for path in $2; do mount --bind "$path" "$path"; done
mount -o remount,bind,ro /proc/sys
shift 2
exec "$@"
`;

/** To be put before the command that starts an agent, which may write in `writable` alone. */
export function asUnit(writable: readonly string[]): readonly string[] {
  mkdirSync(compiled, { recursive: true });
  const limits = ['NOFILE', 'RTPRIO', 'MEMLOCK'].map((name) => {
    return `--${name.toLowerCase()}=${closestLimit(name)}`;
  });
  const rights = [...rightsOfUnit(unit)].map((name) => `+${name.slice(4).toLowerCase()}`);
  const privileges = setting('NoNewPrivileges') === 'yes' ? ['--no-new-privs'] : [];
  return [
    ...['sh', '-ec', protect, 'sh', [...writable, compiled].join(' '), setting('ReadWritePaths')],
    ...['prlimit', ...limits, '--'],
    ...['setpriv', '--bounding-set', ['-all', ...rights].join(), '--inh-caps', '-all'],
    ...[...privileges, '--'],
  ];
}

/** Asserts that the host's agent has exactly the unit's privileges. */
export function assertUnitRights({ name, agent }: Pick<Host, 'name' | 'agent'>): void {
  const status = readFileSync(`/proc/${agent.pid}/status`, 'utf8');
  assert.deepEqual([...rightsIn(status)].sort(), [...rightsOfUnit(unit)].sort(), name);
  assert.match(status, /^NoNewPrivs:\s*1$/m, name);
}
