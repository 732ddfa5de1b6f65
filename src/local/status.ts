/** How the listener is, as it says itself by its socket to whoever connects. */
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
      /** Asked just now. */
      readonly answers: boolean;
      /** As a member saw it when it told the list. */
      readonly ready: boolean;
      readonly draining: boolean;
      readonly connections: number;
    }[];
  }[];
  /** Connections of this host to the VIPs are led to the listener. */
  readonly catchesVip: boolean;
  /** When a member told the list last, RFC 3339; null where none has since the start. */
  readonly toldAt: string | null;
  readonly problems: readonly string[];
  /** The pinned cluster CA. */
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
