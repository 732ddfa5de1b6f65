/** Starts the program that only sends or answers heartbeats (floor-child.ts). */
import { selfSigned } from '../../test/lab/harness/api-server.ts';
import type { Child } from '../../test/lab/harness/children.ts';
import type { Host } from '../../test/lab/harness/host.ts';
import { Station } from '../../test/lab/harness/station.ts';
import type { FloorConfig } from './floor-child.ts';

/** @param followers that run it already; none for a follower */
export async function startFloor(
  host: Host,
  followers: readonly Host[],
  everyMs: number,
): Promise<Child> {
  const addresses = followers.map(({ address }) => address);
  const { child } = await Station.start({
    namespace: host.namespace,
    program: new URL('floor-child.ts', import.meta.url),
    config: { ...(await selfSigned()), everyMs, followers: addresses } satisfies FloorConfig,
    logFile: `${host.directory}/floor.log`,
  });
  host.adopt(child);
  return child;
}
