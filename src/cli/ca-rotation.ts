/** `holdfast cert rotate-ca`: creates the new CA, starts the rotation and follows its progress. */
import { type Clock, type Millis, sleep } from '../base/clock.ts';
import { errorCode, OperatingError } from '../base/errors.ts';
import type { CaStatus, Operations } from '../cluster/operations.ts';
import { readPki, removeStagedCaKey, stageCaKey } from '../pki/files.ts';
import { inspectNodeCertificate, parseCertificates } from '../pki/inspect.ts';
import { clockBehind } from '../pki/validity.ts';
import { chosenCa, type InitRequest } from '../prepare/init.ts';

const POLL_MS: Millis = 250;
/**
 * If the request to start a rotation fails with one of these errors, the new CA has certainly not
 * entered the Raft log. It will then never be used, so its key can be deleted.
 */
const refusals: readonly string[] = ['version-too-low', 'bad-request', 'ca-changed'];

export interface RotationRequest {
  /** The operator's CA, which issues the new CA as an intermediate. */
  readonly ca: InitRequest['ca'];
  readonly allowOffline: boolean;
  readonly force: boolean;
  readonly timeoutMs: Millis;
}

export interface RotationContext {
  readonly agent: Operations;
  readonly clock: Clock;
  /** `pki/` of the data directory. */
  readonly folder: string;
  readonly printLine: (line: string) => void;
}

/** Starts or resumes a rotation; resolves when every member that it waits for has switched. */
export async function rotate(
  request: RotationRequest,
  context: RotationContext,
): Promise<CaStatus> {
  const before = await context.agent.caStatus();
  const isUnfinished = before.members.some(({ current }) => !current);
  if (isUnfinished && !before.memberRemoved && !request.force) {
    context.printLine(`resuming the rotation to CA ${before.caHash} (--force starts a new one)`);
  } else {
    if (!request.allowOffline) refuseOffline(before);
    await start(before, request, context);
  }
  return follow(request, context);
}

function refuseOffline({ members }: CaStatus): void {
  const names = members.filter(({ reachable }) => !reachable).map(({ name }) => name);
  if (names.length === 0) return;
  throw new OperatingError({
    code: 'member-offline',
    message: `cannot reach ${names.join(', ')}; nothing was changed`,
    hint:
      'remove a lost or stolen host with `holdfast member remove`, or it can fetch the new key; ' +
      'for a host that will return, use --allow-offline',
  });
}

async function start(
  before: CaStatus,
  request: RotationRequest,
  { agent, clock, folder, printLine }: RotationContext,
): Promise<void> {
  const { ca: former, certificate } = readPki(folder);
  // This host needs the key of the current CA, in order to sign (endorse) the new one. Workers that
  // have pinned the current CA accept a new one only with that signature.
  const isOutdated = former.hash !== before.caHash && before.members.some((each) => each.current);
  if (former.key === null || isOutdated) {
    throw new OperatingError({
      code: 'ca-key-missing',
      message: 'this host does not have the key of the current CA; nothing was changed',
      hint: 'run the command on a voter that `holdfast cert rotate-ca --status` lists as current',
    });
  }
  const [own] = parseCertificates(certificate)?.map(inspectNodeCertificate) ?? [];
  if (own && clock.wallNow() < own.notBeforeMs && !request.force) throw clockBehind(own);
  const { cluster } = await agent.status({ linearizable: true });
  const predecessor = { certificate: former.certificate, key: former.key };
  const ca = await chosenCa({ ca: request.ca, clusterName: cluster.name }, clock, predecessor);
  stageCaKey(folder, ca);
  try {
    await agent.rotateCa({ certificate: ca.certificate, hash: ca.hash, replaces: before.caHash });
  } catch (error) {
    if (refusals.includes(errorCode(error) ?? '')) removeStagedCaKey(folder, ca.hash);
    throw error;
  }
  printLine(`rotating to CA ${ca.hash}; all join tokens are revoked`);
}

async function follow(
  { allowOffline, timeoutMs }: RotationRequest,
  { agent, clock, printLine }: RotationContext,
): Promise<CaStatus> {
  const deadline = clock.now() + timeoutMs;
  let printed = '';
  do {
    // A failed poll is ignored, because the rotation goes on during an election or a restart of the
    // agent.
    const status = await agent.caStatus().catch(() => null);
    const line = status === null ? 'waiting for the agent and a leader' : progress(status);
    if (line !== printed) printLine(line);
    printed = line;
    if (status?.members.every((each) => each.current || (allowOffline && !each.reachable))) {
      return status;
    }
    await sleep(clock, POLL_MS);
  } while (clock.now() < deadline);
  throw new OperatingError({
    code: 'timeout',
    message: `the rotation has not finished: ${printed}`,
    hint: 'the agents continue; check `holdfast status` on those members, then repeat the command',
  });
}

function progress({ members }: CaStatus): string {
  const pending = members.filter(({ current }) => !current).map(({ name }) => name);
  const count = `${members.length - pending.length} of ${members.length} members use the new CA`;
  return pending.length === 0 ? count : `${count}; pending: ${pending.join(', ')}`;
}
