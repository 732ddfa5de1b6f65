/** What the HTTP port answers with, before it is written. */
import type { ServerResponse } from 'node:http';

export interface Answer {
  readonly status: number;
  readonly type: string;
  /** The whole of it, or who goes on writing. */
  readonly body: string | Buffer | ((response: ServerResponse) => void);
  readonly headers?: Readonly<Record<string, string>>;
}

export const TEXT = 'text/plain; charset=utf-8';
