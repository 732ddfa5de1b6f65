/** The status that the listener sends to each client of its Unix socket. */
import { connect } from 'node:net';
import { text } from 'node:stream/consumers';
import { errorCode, OperatingError } from '../base/errors.ts';
import type { LocalPaths } from '../config/paths.ts';

/** What `holdfast local status -o json` prints; scripts depend on it. */
export interface LocalStatus {
  readonly ports: readonly {
    readonly port: number;
    readonly vips: readonly string[];
    readonly servers: readonly {
      readonly address: string;
      readonly port: number;
      /** Whether the server has answered a probe that was sent for this status. */
      readonly answers: boolean;
      /** Whether the server is ready, according to the member that sent the list. */
      readonly ready: boolean;
      readonly draining: boolean;
      readonly connections: number;
    }[];
  }[];
  /** Connections of this host to the VIPs are redirected to the listener. */
  readonly catchesVip: boolean;
  /**
   * When a member last sent the list of servers, in RFC 3339. Null if none has since this process
   * started.
   */
  readonly toldAt: string | null;
  readonly problems: readonly string[];
  /** The hash of the cluster CA that this host trusts. */
  readonly caHash?: string;
}

/** @throws OperatingError `listener-down`, `permission-denied` */
export async function askStatus(paths: LocalPaths): Promise<LocalStatus> {
  try {
    return JSON.parse(await text(connect(paths.socket))) as LocalStatus;
  } catch (cause) {
    if (errorCode(cause) === 'EACCES') {
      const message = 'permission denied to query the local proxy';
      throw new OperatingError({ code: 'permission-denied', message, hint: 'use sudo', cause });
    }
    const run =
      paths.given === null
        ? '`systemctl enable --now holdfast-local`'
        : `\`holdfast local run --data-dir ${paths.given}\``;
    throw new OperatingError({
      code: 'listener-down',
      message: 'the local proxy is not running on this host',
      hint: `start it with ${run}`,
      cause,
    });
  }
}
