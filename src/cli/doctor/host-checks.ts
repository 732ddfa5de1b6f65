/** Evaluates the host's facts: fences, capabilities, kernel, clock and disk. Pure. */
import { agentHints } from '../../base/agent-hints.ts';
import { isDispensable } from '../../cluster/status/warnings.ts';
import type { Inspected } from '../../linux/host/inspection.ts';
import { type Check, fail, ok, warn } from './check.ts';
import type { DoctorFacts } from './facts.ts';

const MIB = 1024 * 1024;
const DISK_FAIL_BYTES = 64 * MIB;
const DISK_WARN_BYTES = 512 * MIB;
/**
 * `doctor` warns if an fsync takes longer than this. A slow disk delays a failover twice, because
 * an election syncs first the vote and then the new leader's first log entry.
 */
const FSYNC_WARN_MS = 20;
const FSYNC_FAIL_MS = 500;
/** How much memory the agent should be allowed to lock, including room for its heap. */
const LOCK_WANTED_BYTES = 256 * MIB;
/** The oldest tested kernel. */
const KERNEL_MINIMUM = [5, 10] as const;
/** From this kernel on, eBPF memory is charged to the cgroup instead of RLIMIT_MEMLOCK. */
const KERNEL_BPF_MEMCG = [5, 11] as const;
/** The first kernel with the nftables egress hook. */
const KERNEL_WANTED = [5, 16] as const;
/** The first kernel with TCX, a way of attaching eBPF programs to an interface. */
const KERNEL_BEST = [6, 6] as const;
/** The load average per CPU at which a host counts as overloaded. */
const BUSY_LOAD = 2;
/**
 * A clock that shows a time before this was never set. No Holdfast certificate is valid that early.
 */
const FIRST_WALL_MS = Date.UTC(2024, 0, 1);

export function hostChecks(facts: DoctorFacts): readonly Check[] {
  return [
    ...guardChecks(facts),
    capabilities(facts),
    memoryLock(facts),
    kernel(facts),
    clock(facts),
    ...disk(facts),
  ];
}

const WATCHED = 'an agent that hangs is restarted';
/** The message for each guard when it works. */
const HEALTHY_GUARD_TEXT: Readonly<Record<string, string>> = {
  'fence-nft': 'the nftables fence works',
  'fence-arp': 'ARP requests for a VIP are answered only on its interface',
  steering: 'eBPF socket lookup steers VIP connections to the proxy',
  'real-time': 'the agent can use real-time priority',
  'fence-watchdog': WATCHED,
};
/**
 * The guards whose absence is a failure and not a warning. Without them, a VIP may be protected by
 * only one fence, or by none.
 */
const CRITICAL: ReadonlySet<string> = new Set(['fence', 'fence-nft']);
const DENIED = /not permitted|permission denied|lacks CAP_/i;

function guardChecks(facts: DoctorFacts): readonly Check[] {
  const { guards, unit, isRoot, load } = facts;
  const where = guards.from === 'agent' ? '' : ' for an agent with the capabilities of its unit';
  const checks = guards.list.flatMap(({ name, problem, cure: remedy, slow }): readonly Check[] => {
    const healthy = name === 'fence-ebpf' ? healthyEbpfText(facts) : HEALTHY_GUARD_TEXT[name];
    if (problem === null) return healthy === undefined ? [] : [ok(name, `${healthy}${where}`)];
    // `doctor` has tested the guard itself, without root, and was denied. That says nothing about
    // the agent, which has more privileges.
    if (!isRoot && guards.from === 'probe' && DENIED.test(problem))
      return [warn(name, 'not checked', 'run `sudo holdfast doctor`')];
    if (isDispensable(name, guards.list))
      return [ok(name, `${problem}; if two of them are on the VIP's link, ${remedy}`)];
    // The test of this guard ran a program that timed out. The program is thus installed, and may
    // work on a less busy host, so this is only a warning.
    if (slow === true)
      return [warn(name, problem, withLoadHint(load, remedy ?? 'run doctor again'))];
    const asRoot = isRoot || guards.from === 'agent' ? '' : 'run doctor as root to be sure; ';
    const judge = CRITICAL.has(name) ? fail : warn;
    return [judge(name, problem, `${asRoot}${remedy ?? agentHint(facts, 'readLog')}`)];
  });
  return [
    ...checks,
    ok('fence-lifetime', 'the VIP address expires within seconds if the agent stops'),
    // A running agent has already reported on its watchdog above.
    ...(guards.from === 'agent'
      ? []
      : [unitLine('fence-watchdog', unit, /^WatchdogSec=/m, WATCHED)]),
    facts.inPod === true
      ? ok('fence-exec-stop-post', 'the container cleans up after it')
      : unitLine(
          'fence-exec-stop-post',
          unit,
          /^ExecStopPost=.*cleanup/m,
          'systemd cleans up after it',
        ),
  ];
}

function healthyEbpfText({ kernelRelease }: DoctorFacts): string {
  return isSince(KERNEL_BEST, kernelRelease)
    ? 'the eBPF fence loads, at the head of TCX and in clsact'
    : 'the eBPF fence loads, in clsact alone (TCX needs Linux 6.6)';
}

function unitLine(name: string, unit: DoctorFacts['unit'], line: RegExp, good: string): Check {
  const there = unit !== null && line.test(unit.text);
  if (there) return ok(name, good);
  const what = unit === null ? 'the unit is not installed' : `${unit.path} lacks it`;
  return warn(name, what, 'install the packaged systemd unit');
}

function capabilities({ missingCapabilities, isRoot }: DoctorFacts): Check {
  const name = 'capabilities';
  if (missingCapabilities.length === 0) return ok(name, 'NET_ADMIN, NET_RAW and BPF are available');
  const message = `${missingCapabilities.join(', ')} missing`;
  if (!isRoot) return warn(name, `${message} for this user`, 'run doctor as root');
  return fail(name, message, 'add these capabilities to the container or unit');
}

/**
 * Checks how much memory the agent may lock. If the systemd unit lifts the limit, the check passes.
 * Otherwise it judges by the limit of the shell in which `doctor` runs.
 */
function memoryLock({ lockableBytes, unit, inPod, kernelRelease }: DoctorFacts): Check {
  const name = 'memory-lock';
  if (unit !== null && /^LimitMEMLOCK=infinity$/m.test(unit.text)) {
    return ok(name, 'the unit lets the agent lock its memory');
  }
  if ('unknown' in lockableBytes) return warn(name, lockableBytes.unknown, 'check ulimit -l');
  const { value } = lockableBytes;
  if (value === null) return ok(name, 'memory may be locked without limit');
  if (value >= LOCK_WANTED_BYTES) return ok(name, `${mib(value)} may be locked`);
  if (inPod === true && isSince(KERNEL_BPF_MEMCG, kernelRelease)) {
    return ok(name, 'eBPF maps do not count as locked memory on this kernel');
  }
  const where = inPod === true ? "the container runtime's unit" : 'the unit';
  return warn(name, `only ${mib(value)} may be locked`, `set LimitMEMLOCK=infinity in ${where}`);
}

function kernel({ kernelRelease }: DoctorFacts): Check {
  const message = `Linux ${kernelRelease}`;
  if (isSince(KERNEL_BEST, kernelRelease)) return ok('kernel', `${message} supports all features`);
  if (isSince(KERNEL_WANTED, kernelRelease))
    return ok('kernel', `${message} supports all features except TCX (6.6)`);
  if (isSince(KERNEL_MINIMUM, kernelRelease))
    return ok('kernel', `${message} is supported; the nftables fence covers only ingress`);
  return warn('kernel', `${message} is not supported`, 'use Linux 5.10 or newer');
}

type KernelVersion = readonly [major: number, minor: number];

function isSince([wantedMajor, wantedMinor]: KernelVersion, release: string): boolean {
  const [major = 0, minor = 0] = release.split(/[.-]/).map(Number);
  return major > wantedMajor || (major === wantedMajor && minor >= wantedMinor);
}

function clock({ clockSynchronized, wallNowMs }: DoctorFacts): Check {
  const name = 'clock';
  if (wallNowMs < FIRST_WALL_MS) {
    const now = new Date(wallNowMs).toISOString();
    return fail(
      name,
      `the system time is ${now}`,
      'set the clock: certificates are rejected until then',
    );
  }
  if ('unknown' in clockSynchronized) {
    return warn(name, clockSynchronized.unknown, 'check that a time daemon is running');
  }
  if (clockSynchronized.value) return ok(name, 'the clock is synchronised');
  const hint = 'start chrony or systemd-timesyncd: certificates and logs depend on it';
  return warn(name, 'the clock is not synchronised', hint);
}

function disk({ disk: found, isRoot, load }: DoctorFacts): readonly Check[] {
  if ('unknown' in found) {
    if (!isRoot) return [warn('disk-space', found.unknown, 'run doctor as root')];
    return [fail('disk-space', found.unknown, 'the data directory must be writable')];
  }
  const { path, freeBytes, fsyncMs } = found.value;
  const free = `${mib(freeBytes)} free at ${path}`;
  const space =
    freeBytes < DISK_FAIL_BYTES
      ? fail('disk-space', free, 'free disk space: a member with a full disk cannot vote')
      : freeBytes < DISK_WARN_BYTES
        ? warn('disk-space', free, 'free disk space before it runs out')
        : ok('disk-space', free);
  const took = `fdatasync takes ${fsyncMs.median.toFixed(1)} ms, ${fsyncMs.max.toFixed(1)} at most`;
  const slow = withLoadHint(
    load,
    'move the data directory to a faster disk: elections and writes wait for it',
  );
  const sync =
    fsyncMs.median > FSYNC_FAIL_MS
      ? fail('disk-sync', took, slow)
      : fsyncMs.median > FSYNC_WARN_MS
        ? warn('disk-sync', took, slow)
        : ok('disk-sync', took);
  return [space, sync];
}

export function agentHint({ inPod }: DoctorFacts, name: keyof typeof agentHints): string {
  return agentHints[name][inPod === true ? 'podHint' : 'hint'];
}

/** The hint for a slow operation. If the whole host is overloaded, mentions that first. */
export function withLoadHint(load: number | undefined, hint: string): string {
  if (load === undefined || load < BUSY_LOAD) return hint;
  const busy = `the load is ${load.toFixed(0)} per CPU`;
  return `${busy}: check again when this host is idle, and then: ${hint}`;
}

function mib(bytes: number): string {
  return `${Math.floor(bytes / MIB)} MiB`;
}

/** The value, or null where it is not known. */
export function known<T>(found: Inspected<T>): T | null {
  return 'value' in found ? found.value : null;
}
