/** How many connections one server has, whichever members carry them. */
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
    if (backends.some((backend) => backend.name === server))
      all += (await asked.count(name, names)).get(server) ?? 0;
  }
  return all;
}
