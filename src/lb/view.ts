/** Describes a frontend for status, metrics and events. Changes nothing. */
import {
  awaitsLinkTest,
  isKernel,
  linkProblem,
  mayRelay,
  type ResolvedDataPath,
} from './data-path.ts';
import type { KernelPaths } from './kernel/paths.ts';
import { reportOf } from './kernel/plans.ts';
import type {
  BackendView,
  DesiredBackend,
  DesiredFrontend,
  Forwarder,
  ForwardPlan,
  FrontendView,
} from './ports.ts';
import { preferenceInWords } from './preference.ts';
import type { Tally } from './tally.ts';
import type { BackendReport, FrontendReport } from './worker/protocol.ts';

export interface FrontendState {
  readonly frontend: DesiredFrontend;
  readonly path: ResolvedDataPath;
  readonly report: FrontendReport | undefined;
  readonly plan: ForwardPlan | undefined;
  readonly isPending: boolean;
  readonly preferred: readonly string[];
  readonly kernel: KernelPaths;
  readonly tally: Tally;
  /** Why the workers have sent no report on this frontend, and since when. */
  readonly absence: string;
  readonly absentSinceWallMs: number;
  readonly workerFailure: string | null;
  readonly steeringError: string | null;
  /** The firewall chain that drops all clients of this UDP frontend, if one does. */
  readonly blockingChain?: string | undefined;
  readonly loops: (backend: DesiredBackend) => boolean;
}

const REFUSED = 'connections are refused: no backend accepts TCP';
const PENDING = 'connections are refused until the data path is installed';

export function frontendView(state: FrontendState): FrontendView {
  const { frontend, report, preferred } = state;
  const { name, address, port } = frontend;
  const { dataPath, reason, missingSysctl } = state.path;
  if (dataPath === 'none')
    return { name, address, port, dataPath, dataPathReason: reason, backends: [] };
  const problem = isKernel(dataPath) ? kernelProblem(state, dataPath) : proxyProblem(state);
  const serving = report?.backends.filter(isServing).map((each) => each.name);
  const preference = preferenceInWords(frontend, preferred, serving ?? null);
  const reasons = [reason, preference, problem ?? whyUnserved(state)];
  return {
    name,
    address,
    port,
    dataPath,
    dataPathReason: reasons.filter((each) => each !== null).join('; '),
    backends: frontend.backends.map((each, index) => backendView(state, each, index)),
    ...(missingSysctl !== undefined && { missingSysctl }),
    ...(problem !== null && { dataPathTrouble: problem }),
    ...(problem === null && state.isPending && { dataPathPending: true }),
    ...((serving?.length ?? 0) > 1 && hasFallenBack(state) && { relayFallback: true }),
  };
}

function hasFallenBack({ frontend, path, kernel }: FrontendState): boolean {
  if (path.dataPath === 'relay') return false;
  if (frontend.dataPath === 'relay') return true;
  if (!mayRelay(frontend, kernel) || awaitsLinkTest(frontend)) return false;
  return linkProblem(frontend) !== null || !kernel.isDeciding(frontend.name, 'relay');
}

/** Why the proxy cannot serve clients. Without a report, the backends show the reason. */
function proxyProblem(state: FrontendState): string | null {
  const { frontend, report, workerFailure, steeringError, blockingChain } = state;
  if (report === undefined) return null;
  if (workerFailure !== null) return `the proxy worker ${workerFailure}; retrying`;
  if (report.error !== null) return `cannot listen: ${report.error}`;
  if (blockingChain !== undefined)
    return `the firewall's chain ${blockingChain} drops all clients: open ${frontend.port}/udp`;
  if (steeringError === null) return null;
  return `the VIP is not steered to the proxy, retrying: ${steeringError}`;
}

/** Why a kernel path fails clients or bypasses the firewall, or null. */
function kernelProblem(
  { frontend, kernel }: FrontendState,
  kind: Forwarder['kind'],
): string | null {
  const { name, dataPath, allowedSources } = frontend;
  if (allowedSources !== undefined && kernel.access.error !== null) {
    return `all clients are refused until allowedSources is installed: ${kernel.access.error}`;
  }
  const error = kernel.error(kind);
  if (error !== null) return `the VIP is not forwarded, retrying: ${error}`;
  const problems = [kind === 'relay' ? linkProblem(frontend) : null, kernel.problem(name, kind)];
  const problem = problems.filter((each) => each !== null).join('; ');
  if (problem === '') return null;
  return dataPath === 'auto' ? problem : `${problem}; set dataPath: auto`;
}

function whyUnserved(state: FrontendState): string | null {
  const { plan, report, absence } = state;
  const { dataPath } = state.path;
  if (state.isPending) return PENDING;
  if (isKernel(dataPath) && plan?.backends.length === 0) return REFUSED;
  // Without a worker, a kernel path continues with the last health results.
  if (report === undefined) return absence;
  // The proxy counts as serving if a backend is, even while it does not listen yet. Until it does,
  // the frontend's previous kernel path serves the clients.
  const isUsed = (backend: BackendReport): boolean =>
    isServing(backend) || backend.lastResort === true;
  return isKernel(dataPath) || report.backends.some(isUsed) ? null : REFUSED;
}

export function isServing({ state, standby }: BackendView): boolean {
  return (state === 'up' || state === 'degraded') && standby !== true;
}

/** Copies each field by name, because an object rest pattern (`...rest`) is many times slower. */
function backendView(
  state: FrontendState,
  backend: DesiredBackend,
  index: number,
): FrontendView['backends'][number] {
  const { frontend, report, kernel, tally } = state;
  const { name, address, port, weight } = backend;
  const seen = reportOf(report, backend, index);
  const unseen = report === undefined ? state.absence : 'no probe has completed yet';
  const handshakes = kernel.handshakes(frontend.name, address);
  const view: Mutable<FrontendView['backends'][number]> = {
    name,
    address,
    port,
    weight,
    state: seen?.state ?? 'down',
    sinceWallMs: seen?.sinceWallMs ?? state.absentSinceWallMs,
    reason: state.loops(backend) ? 'is a frontend itself: never used' : (seen?.reason ?? unseen),
    connections: kernel.connections(frontend.name, name) + (seen?.connections ?? 0),
    totalConnections: tally.connections(frontend.name, name, seen?.totalConnections ?? 0),
  };
  if (handshakes !== null) view.handshakes = handshakes;
  if (seen === undefined) return view;
  if (seen.failingChecks !== undefined) view.failingChecks = seen.failingChecks;
  if (seen.certExpires !== undefined) view.certExpires = seen.certExpires;
  for (const flag of FLAGS) if (seen[flag] !== undefined) view[flag] = seen[flag];
  return view;
}

const FLAGS = [
  'refuses',
  'unauthorized',
  'cannotProbe',
  'badCertificate',
  'bypassed',
  'standby',
  'resetting',
] as const;

type Mutable<T> = { -readonly [Key in keyof T]: T[Key] };
