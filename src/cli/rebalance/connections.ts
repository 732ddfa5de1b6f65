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
    // Older members report their relayed connections only in the status.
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
    // The local agent is an older version.
    if (errorCode(error) !== 'not-supported') throw error;
    return new Map();
  }
}
