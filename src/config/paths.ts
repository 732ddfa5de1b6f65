/**
 * The locations of a node's files. With `--data-dir` all are in that directory, so that several
 * nodes can share a machine. Otherwise they follow Debian's conventions.
 */
import { homedir } from 'node:os';
import * as native from 'node:path';

/** A member's paths are always Linux paths, even when the CLI writes a manifest on Windows. */
const { dirname, join, resolve } = native.posix;

export interface Paths {
  readonly dataDir: string;
  /** This node's configuration. */
  readonly config: string;
  /** The admin socket of the running agent. */
  readonly socket: string;
  readonly pki: string;
  readonly raft: string;
  /** This host's event log; see `holdfast events`. */
  readonly events: string;
  /** Records the host settings that were changed, with their original values. */
  readonly hostSettings: string;
  /** The compile cache; null if the node has none of its own. */
  readonly cache: string | null;
  /** The value of `--data-dir`, repeated in suggested commands; null for the defaults. */
  readonly given: string | null;
}

/** A file that exists until this host has seen the cluster's first API server healthy. */
export function firstServerMark({ dataDir }: Pick<Paths, 'dataDir'>): string {
  return join(dataDir, 'awaits-first-server');
}

/**
 * A file that the operator creates to permit `holdfast bootstrap` to create a new cluster. The
 * permission is good for one use. By default the file is in /run.
 */
export function createPermission({ socket }: Pick<Paths, 'socket'>): string {
  return join(dirname(socket), 'may-create');
}

/**
 * A file that `holdfast bootstrap` writes when it first gets an answer from the VIP. A cluster
 * exists then, so `bootstrap` never creates one while this file is there.
 */
export function vipSeenMark({ dataDir }: Pick<Paths, 'dataDir'>): string {
  return join(dataDir, 'vip-seen');
}

/**
 * A file that marks the data directory of a voter's pod as never used by an agent. The file is
 * written before the host creates or joins a cluster, and removed when its agent starts.
 */
export function unusedMark({ dataDir }: Pick<Paths, 'dataDir'>): string {
  return join(dataDir, 'unused');
}

/**
 * The record of what `holdfast migrate` has done on this host. Only root can read it, because it
 * may contain a password.
 */
export function migrationNote({ dataDir }: Pick<Paths, 'dataDir'>): string {
  return join(dataDir, 'migration.json');
}

const defaultDataDir = '/var/lib/holdfast';

/** @param dataDir the operator's `--data-dir`, relative to the working directory; null for none */
export function pathsFor(dataDir: string | null): Paths {
  const base = dataDir === null ? defaultDataDir : resolve(dataDir);
  return {
    dataDir: base,
    config: dataDir === null ? '/etc/holdfast/agent.yaml' : join(base, 'agent.yaml'),
    socket: dataDir === null ? '/run/holdfast/agent.sock' : join(base, 'agent.sock'),
    pki: join(base, 'pki'),
    raft: join(base, 'raft'),
    events: join(base, 'events'),
    hostSettings: join(base, 'host-settings.json'),
    cache: dataDir === null ? '/var/cache/holdfast' : null,
    given: dataDir,
  };
}

/** The files of `holdfast local`, which runs on hosts without an agent. */
export interface LocalPaths {
  /** The members to query, and the token. */
  readonly settings: string;
  /** The last list of API servers received from a member. */
  readonly servers: string;
  /** The status socket of the running listener. */
  readonly socket: string;
  /** The value of `--data-dir`; null for the defaults. */
  readonly given: string | null;
}

export function localPathsFor(dataDir: string | null): LocalPaths {
  if (dataDir === null) {
    // The settings contain a token. Windows ignores the file modes that would protect it, so
    // outside Linux the files go into the home directory, which other users cannot read.
    if (process.platform !== 'linux') return localPathsFor(native.join(homedir(), '.holdfast'));
    return {
      settings: '/etc/holdfast/local.json',
      servers: '/var/lib/holdfast/local-servers.json',
      socket: '/run/holdfast-local/status.sock',
      given: null,
    };
  }
  const base = native.resolve(dataDir);
  const pipe = `\\\\.\\pipe\\holdfast-${base.toLowerCase().replaceAll('\\', '-')}`;
  return {
    settings: native.join(base, 'local.json'),
    servers: native.join(base, 'local-servers.json'),
    socket: process.platform === 'win32' ? pipe : join(base, 'local.sock'),
    given: dataDir,
  };
}

/**
 * A file that makes a removed voter join again at its agent's next start. It lists the peers to
 * join through.
 */
export function rejoinMark(paths: Paths): string {
  return join(paths.dataDir, 'rejoin');
}
