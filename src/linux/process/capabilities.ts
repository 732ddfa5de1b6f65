/**
 * Lists the Linux capabilities that the agent needs and those that its systemd unit grants, and
 * runs code with only a given set of capabilities.
 */
import { readFileSync } from 'node:fs';
import { capget, capset, check } from '../libc.ts';

/** Names of capabilities. */
export type Rights = ReadonlySet<string>;

/** linux/capability.h, in the order of the numbers. */
const NAMES: readonly string[] = (
  'CHOWN DAC_OVERRIDE DAC_READ_SEARCH FOWNER FSETID KILL SETGID SETUID SETPCAP LINUX_IMMUTABLE ' +
  'NET_BIND_SERVICE NET_BROADCAST NET_ADMIN NET_RAW IPC_LOCK IPC_OWNER SYS_MODULE SYS_RAWIO ' +
  'SYS_CHROOT SYS_PTRACE SYS_PACCT SYS_ADMIN SYS_BOOT SYS_NICE SYS_RESOURCE SYS_TIME ' +
  'SYS_TTY_CONFIG MKNOD LEASE AUDIT_WRITE AUDIT_CONTROL SETFCAP MAC_OVERRIDE MAC_ADMIN SYSLOG ' +
  'WAKE_ALARM BLOCK_SUSPEND AUDIT_READ PERFMON BPF CHECKPOINT_RESTORE'
)
  .split(' ')
  .map((name) => `CAP_${name}`);

export const EVERY_RIGHT: Rights = new Set(NAMES);

/**
 * The capabilities that the agent needs. For each entry, any one of the capabilities in `anyOf` is
 * enough. There are alternatives because, before Linux 5.8, CAP_BPF was part of CAP_SYS_ADMIN.
 */
const NEEDED: readonly { readonly name: string; readonly anyOf: readonly string[] }[] = [
  { name: 'CAP_NET_ADMIN', anyOf: ['CAP_NET_ADMIN'] },
  { name: 'CAP_NET_RAW', anyOf: ['CAP_NET_RAW'] },
  { name: 'CAP_BPF', anyOf: ['CAP_BPF', 'CAP_SYS_ADMIN'] },
];

/**
 * The capabilities that the packaged systemd unit grants. They are assumed on hosts where no unit
 * is installed.
 */
export const UNIT_RIGHTS: Rights = new Set([
  'CAP_NET_ADMIN',
  'CAP_NET_RAW',
  'CAP_BPF',
  'CAP_NET_BIND_SERVICE',
  'CAP_SYS_NICE',
  'CAP_CHOWN',
]);

/** struct __user_cap_header_struct: version 3, this thread. */
const HEADER = Uint32Array.of(0x20080522, 0);
/**
 * The 32-bit words that capget(2) fills: effective, permitted and inheritable for capabilities 0 to
 * 31, and the same for 32 to 63.
 */
const SETS = 6;

/** The effective capabilities in a /proc/PID/status file. */
export function rightsIn(status = readFileSync('/proc/self/status', 'utf8')): Rights {
  const effective = BigInt(`0x${/^CapEff:\s*([0-9a-f]+)$/m.exec(status)?.[1] ?? '0'}`);
  return new Set(NAMES.filter((_, number) => ((effective >> BigInt(number)) & 1n) === 1n));
}

/** The names of the capabilities that an agent needs and `rights` lacks, for display. */
export function missingAmong(rights: Rights): string[] {
  return NEEDED.filter(({ anyOf }) => !anyOf.some((name) => rights.has(name))).map(
    ({ name }) => name,
  );
}

/**
 * The capabilities that a unit's CapabilityBoundingSet= lines allow (systemd.exec(5)). Lines
 * accumulate, `~` subtracts, and an empty line resets the set.
 */
export function rightsOfUnit(text: string): Rights {
  let rights: Set<string> | null = null;
  for (const [, inverted, names = ''] of text.matchAll(/^CapabilityBoundingSet=(~?)(.*)$/gm)) {
    const named = names.split(/\s+/).filter((name) => name !== '');
    if (named.length === 0) rights = new Set(inverted === '~' ? NAMES : []);
    else if (inverted === '~') {
      rights ??= new Set(NAMES);
      for (const name of named) rights.delete(name);
    } else rights = new Set([...(rights ?? []), ...named]);
  }
  return rights ?? EVERY_RIGHT;
}

/**
 * Runs the synchronous `action` with only these capabilities in effect. Those that this process is
 * not permitted to have stay off. The restriction applies only to this thread, and not to programs
 * that it starts as root.
 */
export function withRights<T>(rights: Rights, action: () => T): T {
  const restore = takeRights(rights);
  try {
    return action();
  } finally {
    restore();
  }
}

/** Like {@link withRights}, until the returned function is called. */
export function takeRights(rights: Rights): () => void {
  const before = new Uint32Array(SETS);
  check(capget(HEADER, before), 'read the capabilities of this process');
  const now = Uint32Array.from(before);
  for (const half of [0, 1]) {
    const names = NAMES.slice(32 * half, 32 * (half + 1));
    const wanted = names.reduce((bits, name, i) => (rights.has(name) ? bits | (1 << i) : bits), 0);
    // struct __user_cap_data_struct: effective, permitted, inheritable.
    now[3 * half] = wanted & (before[3 * half + 1] ?? 0);
  }
  check(capset(HEADER, now), 'change capabilities');
  return () => void check(capset(HEADER, before), 'restore capabilities');
}
