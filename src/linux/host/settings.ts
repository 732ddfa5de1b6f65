/**
 * Settings of the host's network that this program changes (sysctl(8)), and the way back. What was
 * there before is written to a file before it is changed, so that a host that is done with us gets
 * it back, unless somebody has set it meanwhile.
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
/** Where administrators keep what they want (sysctl.d(5)). */
const WANTED_IN = [
  '/etc/sysctl.d',
  '/run/sysctl.d',
  '/usr/local/lib/sysctl.d',
  '/usr/lib/sysctl.d',
];
/** To write these sets others: they are put back first. */
const MASTERS = ['net/ipv4/ip_forward', 'net/ipv6/conf/all/forwarding'];

interface Changed {
  /** Before this program changed it for the first time. */
  readonly was: string;
  readonly set: string;
}

interface Ledger {
  /** The life of the kernel, and the network namespace, whose settings these are. */
  readonly of: string;
  readonly settings: Readonly<Record<string, Changed>>;
}

/** The file where changes are remembered; null in programs that are none's host. */
let file: string | null = null;

/** To be called once, before anything is changed. */
export function rememberSettingsIn(path: string): void {
  file = path;
}

/** The file through which this process writes the network sysctl `name`. */
export function writablePath(name: string): string {
  return `${existsSync(`${MOUNTED_SYSCTL}/net`) ? MOUNTED_SYSCTL : SYSCTL}/${name}`;
}

/** @throws OperatingError `sysctl-missing`. @param name with slashes, below /proc/sys */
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
 * Sets `name`, and remembers what it was, with whatever else the kernel changes along with it.
 *
 * @throws OperatingError `sysctl-missing`, `sysctl-refused`
 */
export function changeSetting(name: string, value: string, along: readonly string[] = []): void {
  // Written down first: whoever ends in between has changed nothing that is not known.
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
  noteNow(along);
}

/**
 * The same for what cannot wait for a disk, such as the way to a drop: it is remembered in the next
 * turn of the loop.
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
}

/**
 * Puts back what is remembered in `path`, and forgets it. What somebody has changed since, or wants
 * by sysctl.d(5), stays.
 */
export function restoreSettings(path: string): Restored {
  const ledger = readLedger(path);
  const changed = Object.entries(ledger?.settings ?? {});
  // All are looked at before any is written: one may set another.
  const ours = changed.filter(([name, { set }]) => settingOf(name) === set && !isWanted(name, set));
  ours.sort(([left], [right]) => Number(MASTERS.includes(right)) - Number(MASTERS.includes(left)));
  const restored: string[] = [];
  const failed: string[] = [];
  for (const [name, { was }] of ours) {
    if (settingOf(name) === was) continue;
    try {
      writeFileSync(writablePath(name), was);
      restored.push(`${dotted(name)}=${was}`);
    } catch {
      failed.push(`${dotted(name)}=${was}`);
    }
  }
  rmSync(path, { force: true });
  return { restored, failed };
}

/** @param next what each will be, as far as is known */
function remember(
  names: readonly string[],
  next: (name: string) => string,
  wasOf: (name: string) => string = readSetting,
): void {
  if (file === null) return;
  const known = readLedger(file)?.settings ?? {};
  const changed = names.map((name): [string, Changed] => {
    const [now, former] = [wasOf(name), known[name]];
    // Somebody has set it since: that is what they want back.
    const was = former === undefined || former.set !== now ? now : former.was;
    return [name, { was, set: next(name) }];
  });
  write(file, { ...known, ...Object.fromEntries(changed) });
}

/** The kernel has changed these by itself. */
function noteNow(names: readonly string[]): void {
  if (file === null || names.length === 0) return;
  const settings = { ...readLedger(file)?.settings };
  for (const name of names) {
    const { was } = settings[name] ?? { was: readSetting(name) };
    settings[name] = { was, set: readSetting(name) };
  }
  write(file, settings);
}

/**
 * Overwrites in place, padded with spaces: ext4 waits for the disk when a file is replaced or
 * truncated, and this runs on the lease's thread. The ledger need not survive a reboot.
 */
function write(path: string, settings: Ledger['settings']): void {
  const ledger: Ledger = { of: presentKernel(), settings };
  const text = Buffer.from(`${JSON.stringify(ledger, null, 2)}\n`);
  try {
    // The file grows first, so that a full disk leaves the earlier ledger intact.
    const size = statSync(path, { throwIfNoEntry: false })?.size ?? 0;
    appendFileSync(path, ' '.repeat(Math.max(0, text.length - size)), { mode: 0o600 });
    const padding = Buffer.alloc(Math.max(0, size - text.length), ' ');
    writeFileSync(path, Buffer.concat([text, padding]), { flag: 'r+' });
  } catch {
    // The disk is full: clients that are served now are worth more than the way back.
  }
}

/** Null where nothing is remembered, or only of a kernel that has ended since. */
function readLedger(path: string): Ledger | null {
  try {
    const ledger = JSON.parse(readFileSync(path, 'utf8')) as Ledger;
    return ledger.of === presentKernel() ? ledger : null;
  } catch {
    // It is not there, or cut short.
    return null;
  }
}

function presentKernel(): string {
  const boot = readFileSync(`${SYSCTL}/kernel/random/boot_id`, 'utf8').trim();
  return `${boot} ${readlinkSync('/proc/self/ns/net')}`;
}

/** Null where the setting has gone, with its interface for instance. */
function settingOf(name: string): string | null {
  try {
    return readFileSync(`${SYSCTL}/${name}`, 'utf8').trim();
  } catch {
    return null;
  }
}

/** Whether an administrator's file sets it to this very value. */
function isWanted(name: string, value: string): boolean {
  const files = WANTED_IN.flatMap((folder) => {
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
