/**
 * The file that records a migration while it can still be rolled back. It lists what was added to
 * the spec. It also has the settings of the old tool's election, which may include a password. The
 * agent uses them to take part in that election, so that the old tool on other hosts does not take
 * the VIP back.
 */
import { mkdirSync, readFileSync, rmSync, statSync } from 'node:fs';
import * as z from 'zod';
import { writeAtomicallySync } from '../base/atomic-file.ts';
import { errorCode, OperatingError } from '../base/errors.ts';
import { migrationNote, type Paths } from '../config/paths.ts';
import type { Election } from './vrrp-advertiser.ts';

export interface MigratedPools {
  readonly pools: readonly string[];
  /** Those of `pools` that only assign addresses, and do not announce them. */
  readonly unannounced?: readonly string[] | undefined;
}

export interface KubernetesRecord extends MigratedPools {
  readonly kubeconfig: string;
  /** API paths of the old tool's DaemonSets and Deployments. */
  readonly workloads: readonly string[];
  readonly isRouted: boolean;
  /** Holdfast was connected to Kubernetes before the migration. */
  readonly wasConnected: boolean;
}

export interface MigrationRecord {
  readonly version: 1;
  /**
   * `begun` while `migrate run` is under way. `taken` once it has stopped the old tool on this host
   * and passed its checks.
   */
  readonly phase: 'begun' | 'taken';
  readonly vips: readonly string[];
  readonly elections: readonly Election[];
  /** kube-vip's Lease and the kubeconfig that may update it; null for other tools. */
  readonly lease: {
    readonly namespace: string;
    readonly name: string;
    readonly kubeconfig: string;
    /** The identity of this host's kube-vip. */
    readonly identity?: string | undefined;
  } | null;
  /** Present if the old tool runs in Kubernetes, as kube-vip and MetalLB do. */
  readonly kubernetes?: KubernetesRecord | undefined;
  /** The frontends that were not migrated, and that HAProxy must therefore go on serving. */
  readonly left: readonly string[];
  readonly leftWithNginx?: readonly string[] | undefined;
  /** The old tools' configuration files. */
  readonly files: {
    readonly keepalived: string | null;
    readonly haproxy: string | null;
    readonly nginx?: string | null | undefined;
    readonly kubeVip: string | null;
  };
}

const path = z.string().nullable();
const recordSchema = z.object({
  version: z.literal(1),
  phase: z.enum(['begun', 'taken']),
  vips: z.array(z.string()),
  elections: z.array(
    z.object({
      interface: z.string(),
      version: z.union([z.literal(2), z.literal(3)]),
      routerId: z.int(),
      advertMs: z.int(),
      password: z.string().nullable(),
      source: z.string().nullable(),
      peers: z.array(z.string()),
      group: z.string().optional(),
      addresses: z.array(z.string()),
    }),
  ),
  lease: z
    .object({
      namespace: z.string(),
      name: z.string(),
      kubeconfig: z.string(),
      identity: z.string().optional(),
    })
    .nullable(),
  kubernetes: z
    .object({
      kubeconfig: z.string(),
      workloads: z.array(z.string()),
      pools: z.array(z.string()),
      unannounced: z.array(z.string()).optional(),
      isRouted: z.boolean(),
      wasConnected: z.boolean(),
    })
    .optional(),
  left: z.array(z.string()),
  leftWithNginx: z.array(z.string()).optional(),
  files: z.object({ keepalived: path, haproxy: path, nginx: path.optional(), kubeVip: path }),
});

/**
 * Null if no migration is in progress.
 *
 * @throws OperatingError `migration-unreadable`
 */
export function readMigration(paths: Pick<Paths, 'dataDir'>): MigrationRecord | null {
  const file = migrationNote(paths);
  try {
    // The VIP's holder calls this every second, and there is usually no file. Testing for the file
    // first avoids an expensive exception.
    if (statSync(file, { throwIfNoEntry: false }) === undefined) return null;
    return recordSchema.parse(JSON.parse(readFileSync(file, 'utf8')));
  } catch (error) {
    if (errorCode(error) === 'ENOENT') return null;
    throw new OperatingError({
      code: 'migration-unreadable',
      // Never quote the contents, which may include a password.
      message: `${file} cannot be read, or was not written by this version`,
      hint: 'remove it, and begin again with `holdfast migrate run`',
    });
  }
}

export function writeMigration(paths: Pick<Paths, 'dataDir'>, record: MigrationRecord): void {
  mkdirSync(paths.dataDir, { recursive: true, mode: 0o700 });
  writeAtomicallySync(migrationNote(paths), `${JSON.stringify(record)}\n`);
}

export function removeMigration(paths: Pick<Paths, 'dataDir'>): void {
  rmSync(migrationNote(paths), { force: true });
}
