/**
 * Ends the idle connections that a backend has above its fair share, as far as they pass through
 * this host, and reports the counts. The caller decides which backends have a surplus.
 */
import type { FrontendView, IdleLimit } from './ports.ts';

/**
 * One request ends at most this many connections per backend, because all those clients reconnect
 * at once.
 */
const AT_ONCE = 100;

export interface Shares {
  recount(): Promise<void>;
  view(): readonly FrontendView[];
  endIdle(frontend: string, backend: string, limit: IdleLimit): Promise<number>;
}

export interface Surplus {
  readonly frontend: string;
  readonly surplus: readonly { readonly server: string; readonly connections: number }[];
  readonly silentMs: number;
}

export async function rebalance(
  lb: Shares,
  { frontend, surplus, silentMs }: Surplus,
): Promise<readonly { server: string; connections: number; ended: number }[]> {
  await lb.recount();
  const backends = lb.view().find(({ name }) => name === frontend)?.backends ?? [];
  const carried: { server: string; connections: number; ended: number }[] = [];
  for (const { name: server, connections } of backends) {
    const asked = surplus.find((each) => each.server === server)?.connections ?? 0;
    const limit = { connections: Math.min(asked, connections, AT_ONCE), silentMs };
    const ended = limit.connections > 0 ? await lb.endIdle(frontend, server, limit) : 0;
    carried.push({ server, connections, ended });
  }
  return carried;
}
