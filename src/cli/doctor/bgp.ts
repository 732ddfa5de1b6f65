/** One check for each BGP session of this host. Pure. */
import { bgpProblem } from '../../cluster/status/bgp.ts';
import { type Check, fail, ok, warn } from './check.ts';
import type { DoctorFacts } from './facts.ts';
import { known } from './host-checks.ts';

export function bgpChecks(facts: Pick<DoctorFacts, 'status'>): readonly Check[] {
  const status = known(facts.status);
  const sessions = status?.bgp?.sessions.filter(({ member }) => member === status.self.name) ?? [];
  const canAnnounce = sessions.some(({ families }) => families.length > 0);
  return sessions.map((session) => {
    const problem = bgpProblem(session);
    if (problem === null)
      return ok('bgp-session', `established with ${session.peer}; BFD is ${session.bfd}`);
    return (canAnnounce ? warn : fail)('bgp-session', problem.message, problem.remedy);
  });
}
