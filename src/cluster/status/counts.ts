/**
 * Merges the members' connection counts. With the data path `relay`, each member counts only the
 * connections to its own backend, so no member has the total. The counts are fetched only when
 * someone asks for the status. Pure.
 */

import { abridged } from '../../base/words.ts';
import { hostOf } from '../assign.ts';
import type { Detection } from '../findings/finding.ts';
import type { FrontendStatus, SpreadNodeStatus, StatusDocument } from './document.ts';
import { withOwnSpread, withSpreadCounts } from './spread.ts';
import { endpointOf } from './words.ts';

type BackendStatus = FrontendStatus['backends'][number];
type Counts = Pick<BackendStatus, 'connections' | 'totalConnections'>;

export function areRelayed({ dataPath }: FrontendStatus): boolean {
  return dataPath === 'relay';
}

const BRIEF_BACKENDS = 1_024;

/**
 * Shortens a status for another member. If there are many backends, it keeps only those of `relay`
 * frontends, because the other member needs their connection counts.
 */
export function briefly(document: StatusDocument): StatusDocument {
  const count = document.frontends.reduce((sum, { backends }) => sum + backends.length, 0);
  if (count <= BRIEF_BACKENDS) return document;
  const frontends = document.frontends.map((each) =>
    areRelayed(each) ? each : { ...each, backends: [] },
  );
  return { ...document, frontends };
}

/**
 * This host's status with all members' counts. The counts of a backend are
 * null if its host did not reply.
 *
 * @param others the other members' statuses by ID; null if one did not reply
 */
export function withCountsOf(
  here: StatusDocument,
  others: ReadonlyMap<string, StatusDocument | null>,
): StatusDocument {
  const silent = here.members.filter(({ id }) => others.get(id) === null);
  const isOnSilentHost = ({ name, address }: BackendStatus): boolean =>
    silent.some((member) => member.name === name || hostOf(member.address) === address);
  const replies = [...others.values()].filter((document) => document !== null);
  const countOf = (frontend: FrontendStatus, backend: BackendStatus): Counts => {
    if (isOnSilentHost(backend)) return { connections: null, totalConnections: null };
    const all = [backend, ...replies.flatMap((each) => sameIn(each, frontend.name, backend.name))];
    return {
      connections: all.reduce((sum, { connections }) => sum + (connections ?? 0), 0),
      totalConnections: all.reduce((sum, { totalConnections }) => sum + (totalConnections ?? 0), 0),
    };
  };
  return {
    ...withSpreadCounts(here, replies),
    frontends: here.frontends.map((each) => counted(each, countOf)),
  };
}

/** The faults of a host's data paths, which may fail clients while every backend is healthy. */
export function dataPathFaults(
  host: { readonly name: string },
  frontends: readonly Pick<
    FrontendStatus,
    'name' | 'address' | 'port' | 'dataPath' | 'dataPathTrouble' | 'dataPathPending'
  >[],
): Detection[] {
  const faults = frontends.flatMap(
    ({ name, dataPath, dataPathTrouble: problem, ...at }): Detection[] => {
      if (problem === undefined) return [];
      const message =
        `${name} via ${dataPath} on ${host.name}: ` + `${problem}; this affects ${endpointOf(at)}`;
      return [{ code: 'data-path-failing', subject: name, message }];
    },
  );
  const pending = frontends.flatMap(({ name, dataPathPending }) => (dataPathPending ? name : []));
  if (pending.length === 0) return faults;
  const message =
    `${host.name} is still installing the data path of ${abridged(pending)}, and refuses their ` +
    'clients until then';
  return [...faults, { code: 'data-path-pending', message }];
}

/**
 * `frontends`, in which those that use `relay` get their connection counts from `whole`, a status
 * that has the counts of all members.
 */
export function countedAs(
  frontends: readonly FrontendStatus[],
  whole: StatusDocument,
): readonly FrontendStatus[] {
  return frontends.map((frontend) =>
    counted(frontend, ({ name }, backend) => sameIn(whole, name, backend.name)[0] ?? backend),
  );
}

/**
 * The `services` part of the leader's status, in which the fields that describe a single host are
 * replaced with those of this host.
 */
export function leaderServices(
  here: StatusDocument,
  { services }: StatusDocument,
): Pick<StatusDocument, 'services'> {
  if (services === undefined) return {};
  const { heldHere = 0, problems = [], proxy } = here.services ?? {};
  const { proxy: _, ...shared } = withOwnSpread(services, here.services);
  return { services: { ...shared, heldHere, problems, ...(proxy && { proxy }) } };
}

function counted(
  frontend: FrontendStatus,
  countOf: (frontend: FrontendStatus, backend: BackendStatus) => Counts,
): FrontendStatus {
  if (!areRelayed(frontend)) return frontend;
  const backends = frontend.backends.map((backend) => {
    const { connections, totalConnections } = countOf(frontend, backend);
    return { ...backend, connections, totalConnections };
  });
  return { ...frontend, backends };
}

function sameIn(
  { frontends }: StatusDocument,
  frontend: string,
  backend: string,
): readonly BackendStatus[] {
  return frontends
    .filter(({ name }) => name === frontend)
    .flatMap(({ backends }) => backends.filter(({ name }) => name === backend));
}

export function connectionsText({ connections, totalConnections }: SpreadNodeStatus): string {
  return connections === null ? 'unknown' : `${connections} (${totalConnections} total)`;
}
