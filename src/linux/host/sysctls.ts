/**
 * Changes and restores network sysctls. The original value is written to a file before each change,
 * so that it can be restored later, unless another program has changed it meanwhile.
 */
import {
  appendFileSync,
  existsSync,
  readdirSync,
  readFileSync,
  readlinkSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs';
import { describeError, OperatingError } from '../../base/errors.ts';

const SYSCTL = '/proc/sys';
/** A container's own /proc/sys is read-only, so the manifests mount the host's net/ here. */
const MOUNTED_SYSCTL = '/host/proc/sys';
/** The administrator's sysctl configuration (sysctl.d(5)). */
const SYSCTL_DIRS = [
  '/etc/sysctl.d',
  '/run/sysctl.d',
  '/usr/local/lib/sysctl.d',
  '/usr/lib/sysctl.d',
];
/** Writing these overwrites other settings, so they are restored first. */
const MASTERS = ['net/ipv4/ip_forward', 'net/ipv6/conf/all/forwarding'];

interface Changed {
  /** The value before Holdfast changed the setting for the first time. */
  readonly was: string;
  readonly set: string;
}

interface Ledger {
  /** The boot and the network namespace that these settings belong to. */
  readonly of: string;
  readonly settings: Readonly<Record<string, Changed>>;
}

/** The file that records changes; null in processes that record none. */
let file: string | null = null;

/** Names the file that records the original values. Call it once, before any sysctl is changed. */
export function rememberSettingsIn(path: string): void {
  file = path;
}

/** The file through which this process writes the network sysctl `name`. */
export function writablePath(name: string): string {
  return `${existsSync(`${MOUNTED_SYSCTL}/net`) ? MOUNTED_SYSCTL : SYSCTL}/${name}`;
}

/**
 * @param name a path below /proc/sys
 * @throws OperatingError `sysctl-missing`
 */
export function readSetting(name: string): string {
  try {
    return readFileSync(`${SYSCTL}/${name}`, 'utf8').trim();
  } catch (cause) {
    throw new OperatingError({
      code: 'sysctl-missing',
      message: `this host has no ${dotted(name)}: ${describeError(cause)}`,
      hint: 'if that is IPv6, start the kernel without ipv6.disable=1',
      cause,
    });
  }
}

/**
 * Sets `name`, and records its previous value and those of the settings that change with it.
 *
 * @throws OperatingError `sysctl-missing`, `sysctl-refused`
 */
export function changeSetting(name: string, value: string, along: readonly string[] = []): void {
  // Record first, so that a crash cannot leave an unrecorded change.
  remember([name, ...along], (each) => (each === name ? value : readSetting(each)));
  try {
    writeFileSync(writablePath(name), value);
  } catch (cause) {
    throw new OperatingError({
      code: 'sysctl-refused',
      message: `cannot set ${dotted(name)} to ${value}: ${describeError(cause)}`,
      hint: `set it yourself: sysctl -w ${dotted(name)}=${value}`,
      cause,
    });
  }
  recordSideEffects(along);
}

/**
 * Like {@link changeSetting}, for changes that cannot wait for the disk, such as during a VIP
 * release. The change is recorded afterwards, in the next turn of the event loop.
 */
export function changeSettingAtOnce(name: string, value: string): void {
  const was = readSetting(name);
  writeFileSync(writablePath(name), value);
  setImmediate(() =>
    remember(
      [name],
      () => value,
      () => was,
    ),
  );
}

export interface Restored {
  /** As sysctl(8) writes them: `net.ipv4.ip_forward=0`. */
  readonly restored: readonly string[];
  readonly failed: readonly string[];
  /** The settings that stay because other programs rely on them. Absent rather than empty. */
  readonly inUse?: readonly string[];
}

/**
 * Restores the settings recorded in `path`, and deletes the record. A setting is left as it is if
 * another program has changed it since, if a sysctl.d(5) file asks for the value that we set, or if
 * `isInUse` says that another program relies on it.
 */
export function restoreSettings(
  path: string,
  isInUse = (_name: string): boolean => false,
): Restored {
  const ledger = readLedger(path);
  const changed = Object.entries(ledger?.settings ?? {});
  // Read all settings before writing any, because writing one may overwrite another.
  const ours = changed.filter(([name, { set }]) => settingOf(name) === set && !isWanted(name, set));
  ours.sort(([left], [right]) => Number(MASTERS.includes(right)) - Number(MASTERS.includes(left)));
  const restored: string[] = [];
  const failed: string[] = [];
  const inUse: string[] = [];
  for (const [name, { was, set }] of ours) {
    if (settingOf(name) === was) continue;
    if (isInUse(name)) {
      inUse.push(`${dotted(name)}=${set}`);
      continue;
    }
    try {
      writeFileSync(writablePath(name), was);
      restored.push(`${dotted(name)}=${was}`);
    } catch {
      failed.push(`${dotted(name)}=${was}`);
    }
  }
  rmSync(path, { force: true });
  return { restored, failed, ...(inUse.length > 0 && { inUse }) };
}

/** @param next the expected new value of each setting */
function remember(
  names: readonly string[],
  next: (name: string) => string,
  wasOf: (name: string) => string = readSetting,
): void {
  if (file === null) return;
  const known = readLedger(file)?.settings ?? {};
  const changed = names.map((name): [string, Changed] => {
    const [now, former] = [wasOf(name), known[name]];
    // If another program has changed the setting since our last change, that program's value
    // becomes the one to restore.
    const was = former === undefined || former.set !== now ? now : former.was;
    return [name, { was, set: next(name) }];
  });
  write(file, { ...known, ...Object.fromEntries(changed) });
}

/** Records settings that the kernel changed as a side effect. */
function recordSideEffects(names: readonly string[]): void {
  if (file === null || names.length === 0) return;
  const settings = { ...readLedger(file)?.settings };
  for (const name of names) {
    const { was } = settings[name] ?? { was: readSetting(name) };
    settings[name] = { was, set: readSetting(name) };
  }
  write(file, settings);
}

/**
 * Overwrites the file in place, padded with spaces. Replacing or truncating it would make ext4 wait
 * for the disk, and this runs on the thread that renews the lease. The record need not survive a
 * reboot.
 */
function write(path: string, settings: Ledger['settings']): void {
  const ledger: Ledger = { of: bootAndNetnsId(), settings };
  const text = Buffer.from(`${JSON.stringify(ledger, null, 2)}\n`);
  try {
    // The file grows first, so that a full disk leaves the earlier ledger intact.
    const size = statSync(path, { throwIfNoEntry: false })?.size ?? 0;
    appendFileSync(path, ' '.repeat(Math.max(0, text.length - size)), { mode: 0o600 });
    const padding = Buffer.alloc(Math.max(0, size - text.length), ' ');
    writeFileSync(path, Buffer.concat([text, padding]), { flag: 'r+' });
  } catch {
    // The disk is full. Serving clients matters more than being able to restore the setting.
  }
}

/** Null if there is no record, or it is from an earlier boot. */
function readLedger(path: string): Ledger | null {
  try {
    const ledger = JSON.parse(readFileSync(path, 'utf8')) as Ledger;
    return ledger.of === bootAndNetnsId() ? ledger : null;
  } catch {
    // The file is missing or truncated.
    return null;
  }
}

function bootAndNetnsId(): string {
  const boot = readFileSync(`${SYSCTL}/kernel/random/boot_id`, 'utf8').trim();
  return `${boot} ${readlinkSync('/proc/self/ns/net')}`;
}

/** Null if the setting no longer exists, for example because its interface was deleted. */
function settingOf(name: string): string | null {
  try {
    return readFileSync(`${SYSCTL}/${name}`, 'utf8').trim();
  } catch {
    return null;
  }
}

/** Whether the administrator's sysctl configuration sets `name` to exactly `value`. */
function isWanted(name: string, value: string): boolean {
  const files = SYSCTL_DIRS.flatMap((folder) => {
    try {
      return readdirSync(folder)
        .filter((each) => each.endsWith('.conf'))
        .map((each) => `${folder}/${each}`);
    } catch {
      return [];
    }
  });
  return [...files, '/etc/sysctl.conf'].some((path) => {
    const lines = textOf(path).split('\n');
    return lines.some((line) => {
      const [key = '', wanted = ''] = line.split('=').map((part) => part.trim());
      return key.replace(/^-/, '').replaceAll('.', '/') === name && wanted === value;
    });
  });
}

function textOf(path: string): string {
  try {
    return readFileSync(path, 'utf8');
  } catch {
    return '';
  }
}

function dotted(name: string): string {
  return name.replaceAll('/', '.');
}
