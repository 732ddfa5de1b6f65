/** The cgroups of a booted host, on cgroup v2 or v1 (hybrid). Each is named after its namespace. */
import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { runSync } from './shell.ts';

const base = '/sys/fs/cgroup';
const kubeletControllers = ['cpu', 'cpuset', 'memory', 'pids'];
/** A cgroup stays busy until its killed processes have exited. */
const REMOVAL_ATTEMPTS = 100;

export function unifiedRoot(): string | undefined {
  return /^\S+ (\S+) cgroup2 /m.exec(readFileSync('/proc/mounts', 'utf8'))?.[1];
}

/**
 * Returns the directories of the cgroups that the host's first process has to enter.
 * @param withControllers whether the host needs resource controllers, as a kubelet does
 */
export function createCgroups(name: string, withControllers: boolean): readonly string[] {
  const root = unifiedRoot();
  if (root === undefined) throw new Error('systemd needs a cgroup2 file system: mount one');
  const unified = join(root, name);
  mkdirSync(unified, { recursive: true });
  if (!withControllers) return [unified];
  if (root !== base) return [unified, ...createV1Cgroups(name)];
  const enable = kubeletControllers.map((controller) => `+${controller}`).join(' ');
  try {
    writeFileSync(join(root, 'cgroup.subtree_control'), enable);
  } catch (cause) {
    const remedy = 'in a container, delegate them and move all processes out of its root cgroup';
    throw new Error(`cannot enable the cgroup controllers ${enable}; ${remedy}`, { cause });
  }
  return [unified];
}

/** One per hierarchy, below the caller's own cgroup so that the caller's limits still apply. */
function createV1Cgroups(name: string): readonly string[] {
  const own = readFileSync('/proc/self/cgroup', 'utf8').matchAll(/^\d+:(?:name=)?([^:\n]+):(.*)/gm);
  return [...own].map(([, hierarchy = '', path = '']) => {
    const parent = join(base, hierarchy, path);
    const group = join(parent, name);
    mkdirSync(group, { recursive: true });
    // A new cpuset is empty and accepts no process.
    for (const file of hierarchy === 'cpuset' ? ['cpuset.cpus', 'cpuset.mems'] : []) {
      writeFileSync(join(group, file), readFileSync(join(parent, file)));
    }
    return group;
  });
}

/** Removes a host's cgroups from all hierarchies. Synchronous, for exit handlers. */
export function removeCgroups(name: string): void {
  const root = unifiedRoot();
  if (root === undefined || !existsSync(join(root, name))) return;
  const found = runSync(['find', base, '-type', 'd', '-name', name, '-prune']).split('\n');
  const groups = [...new Set([join(root, name), ...found])].filter(existsSync);
  for (let attempt = 0; attempt < REMOVAL_ATTEMPTS && groups.some(existsSync); attempt++) {
    if (attempt > 0) runSync(['sleep', '0.1']);
    runSync(['find', ...groups, '-depth', '-type', 'd', '-delete']);
  }
}
