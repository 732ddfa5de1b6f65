/** How many connections one server has, whichever members carry them. */
import { errorCode } from '../../base/errors.ts';
import type { Operations } from '../../cluster/operations.ts';
import { withoutSpeakers } from '../../cluster/state/roles.ts';
import { Members } from './members.ts';

/**
 * Counts the connections to `server` over all frontends. The result is a lower bound, because
 * members that cannot report are not counted.
 */
export async function connectionsTo(agent: Operations, server: string): Promise<number> {
  const { self, members, frontends } = await agent.status({ linearizable: false });
  const names = withoutSpeakers(members).map(({ name }) => name);
  const asked = new Members(agent, self.name, () => undefined);
  let all = 0;
  for (const { name, backends } of frontends) {
    const own = backends.find((backend) => backend.name === server);
    if (own === undefined) continue;
    // Members of an older version leave the connections of the `relay` data path out of their
    // answer to `counted`, but include them in the status. So the larger figure is used.
    const reported = own.connections ?? 0;
    all += Math.max(reported, (await counted(asked, name, names)).get(server) ?? 0);
  }
  return all;
}

async function counted(
  members: Members,
  frontend: string,
  names: readonly string[],
): Promise<ReadonlyMap<string, number>> {
  try {
    return await members.count(frontend, names);
  } catch (error) {
    // A local agent of an older version cannot count connections. The caller then uses the figure
    // from the status.
    if (errorCode(error) !== 'not-supported') throw error;
    return new Map();
  }
}
