/**
 * Implements `snapshot restore`: makes this host the only member of a *new* cluster with the saved
 * state. The cluster and this member get new IDs, so members of the old cluster cannot connect. If
 * the host already has a stopped member, its keys and configuration are kept. A host without one is
 * set up as by `init`.
 */
import { rm } from 'node:fs/promises';
import { errorCode, OperatingError } from '../base/errors.ts';
import type { Founder } from '../cluster/state/bootstrap.ts';
import { decodeState } from '../cluster/state/codec.ts';
import { checkFenced, newEpoch } from '../cluster/state/epoch.ts';
import { isSpeaker, withoutSpeakers } from '../cluster/state/roles.ts';
import { type ClusterState, FORMAT_VERSION, type Member } from '../cluster/state/state.ts';
import { admitsVotingMembers, checkToken } from '../cluster/state/tokens.ts';
import { timingOf } from '../cluster/timing/timing.ts';
import type { AgentConfig } from '../config/agent-config.ts';
import { readAgentConfigIfThere, writeAgentConfig } from '../config/agent-file.ts';
import type { Paths } from '../config/paths.ts';
import { lockNamespace } from '../linux/process/netns-lock.ts';
import type { Ca } from '../pki/ca.ts';
import { systemCrypto } from '../pki/crypto.ts';
import { readPki } from '../pki/files.ts';
import { createKey } from '../pki/issue.ts';
import { forgetRecentVips, noteRollback } from '../storage/aside.ts';
import { createDataDir } from '../storage/data-dir.ts';
import { decodeSnapshotFile, type SnapshotFile } from '../storage/snapshot-file.ts';
import { initialSettings } from './agent-settings.ts';
import { verifyMembersFenced } from './fencing.ts';
import { chosenCa, type Deps, type InitRequest, inspectHost, writeKeys } from './init.ts';
import { beginNode, existingNode, finishNode, setLogAside } from './node-dir.ts';
import { cannotAdmit, owedMs, survivorAtRest } from './recover.ts';

export interface RestoreRequest
  extends Pick<InitRequest, 'name' | 'interface' | 'advertise' | 'httpListen' | 'ca'> {
  /** The text of a snapshot file. */
  readonly text: string;
  readonly fenced: readonly string[];
}

export interface Restored {
  readonly clusterId: string;
  readonly clusterName: string;
  readonly nodeName: string;
  readonly dataDir: string;
  readonly caHash: string;
  /**
   * How long the agent waits before it claims the VIP, so that any earlier leader's lease has ended
   * (rule R2 in docs/design/lease.md).
   */
  readonly waitMs: number;
  /** Where a log that could not be read was moved. */
  readonly damagedLog: string | null;
  /**
   * Whether the saved cluster was connected to Kubernetes. The token for that connection is not
   * part of the snapshot file.
   */
  readonly hasKubernetes: boolean;
  /** The names of the saved members that must join again. Witnesses are among the voters. */
  readonly voters: readonly string[];
  readonly speakers: readonly string[];
  /** The IDs of the saved tokens that would still have admitted a voter or a witness. */
  readonly revokedTokens: readonly string[];
}

/** The configuration and keys that the new cluster uses on this host. */
interface Ground {
  readonly config: AgentConfig;
  readonly ca: Ca;
  readonly key: string;
  /**
   * Before the restore, this host may have promised an earlier leader not to vote for up to this
   * long. The restored member waits that long before it leads, so that the earlier leader's lease
   * has ended.
   */
  readonly promiseMaxMs: number;
  readonly isLogDamaged?: boolean;
}

function isDamage(error: unknown): boolean {
  const codes = ['data-corrupt', 'data-incomplete', 'data-missing', 'data-unusable'];
  return codes.includes(errorCode(error) ?? '');
}

/** The configuration of the node on this host, even if its log is damaged or gone. */
export async function formerConfig(paths: Paths): Promise<AgentConfig | null> {
  try {
    return (await existingNode(paths))?.config ?? null;
  } catch (error) {
    const config = isDamage(error) ? await readAgentConfigIfThere(paths.config) : null;
    if (config === null) throw error;
    return config;
  }
}

/** @throws OperatingError if a precondition fails, before anything is written */
export async function restoreSnapshot(request: RestoreRequest, deps: Deps): Promise<Restored> {
  const { paths } = deps;
  const file = decodeSnapshotFile(request.text);
  // The saved state names a CA if the cluster had rotated its CA. That entry is dropped, because
  // the new cluster uses this host's CA.
  const { ca: _, ...saved } = decodeState(file.state);
  // The snapshot does not show which tokens have been revoked or used up since it was saved, so no
  // token may admit a voter or a witness again. The tokens of speakers and workers stay valid,
  // because speaker pods and local proxies use them without an operator.
  const tokens = saved.tokens.map((it) =>
    admitsVotingMembers(it.id) ? { ...it, revoked: true } : it,
  );
  const state = { ...saved, tokens };
  using _lock = await lockNamespace();
  const former = await formerConfig(paths);
  const ground =
    former === null
      ? await emptyGround(request, state, deps)
      : await formerGround(former, request, state, deps);
  const { config, ca, promiseMaxMs } = ground;
  await beginNode(paths, { command: 'restore', name: config.node.name });
  // From here until the last file below is written, this host has no complete member data.
  const damagedLog = ground.isLogDamaged ? await setLogAside(paths, deps.clock) : null;
  await rm(paths.raft, { recursive: true, force: true });
  const founder = await writeKeys(config, { ca, key: ground.key }, deps);
  writeAgentConfig(paths.config, config);
  const { cluster, node } = config;
  const identity = { clusterId: cluster.id, nodeId: node.id, name: node.name };
  await createDataDir(paths.raft, identity, firstSnapshot(file, state, { config, founder }), {
    promiseMaxMs,
  });
  noteRollback(paths.dataDir, null);
  forgetRecentVips(paths.dataDir);
  await finishNode(paths);
  const others = state.members.filter(({ name }) => name !== node.name);
  return {
    clusterId: cluster.id,
    clusterName: cluster.name,
    nodeName: node.name,
    dataDir: paths.dataDir,
    caHash: ca.hash,
    waitMs: owedMs(promiseMaxMs),
    damagedLog,
    hasKubernetes: state.kubernetes !== undefined,
    voters: withoutSpeakers(others).map(({ name }) => name),
    speakers: others.filter(isSpeaker).map(({ name }) => name),
    revokedTokens: saved.tokens
      .filter((it) => admitsVotingMembers(it.id) && checkToken(it, deps.clock.wallNow()) === null)
      .map(({ id }) => id),
  };
}

function firstSnapshot(
  file: SnapshotFile,
  state: ClusterState,
  { config, founder }: { readonly config: AgentConfig; readonly founder: Founder },
) {
  const before = state.members.find(({ name }) => name === founder.name);
  const self: Member = {
    ...founder,
    role: 'voter',
    joinsAs: 'voter',
    priority: before?.priority ?? 0,
    draining: false,
    formatVersion: FORMAT_VERSION,
    macs: [],
    joinedIndex: 0,
  };
  const at = { index: file.index + 1, term: file.term + 1 };
  return newEpoch({ state, self, at }, config.cluster.id);
}

/**
 * The configuration and keys for a host that has a stopped node. This also checks that the other
 * members are down. Their list comes from the node's Raft log, which is more current than the
 * snapshot. Only if that log is damaged is the snapshot's list used.
 */
async function formerGround(
  former: AgentConfig,
  request: RestoreRequest,
  saved: ClusterState,
  { paths, clock, printLine }: Deps,
): Promise<Ground> {
  refuseFlags(request, former);
  const { ca, key } = readPki(paths.pki);
  if (ca.key === null) throw cannotAdmit();
  const own = await survivorAtRest(paths).catch((error: unknown) => {
    if (isDamage(error)) return null;
    throw error;
  });
  const state = own?.survivor.state ?? saved;
  checkFenced(state.members, former.node.name, request.fenced);
  printLine('checking that the other members are down …');
  const others = state.members.filter(({ name }) => name !== former.node.name);
  await verifyMembersFenced(state, others, former, clock);
  return {
    config: renewed(former, state.clusterName),
    ca,
    key,
    promiseMaxMs: own?.promiseMaxMs ?? timingOf(saved.spec.timing).promiseMs,
    isLogDamaged: own === null,
  };
}

/** The configuration and keys for a host that has no node. They are created as by `init`. */
async function emptyGround(
  request: RestoreRequest,
  state: ClusterState,
  deps: Deps,
): Promise<Ground> {
  const { clock } = deps;
  checkFenced(state.members, request.name, request.fenced);
  const local = { interface: request.interface, interfaces: {} };
  const others = state.members.filter(({ name }) => name !== request.name);
  await verifyMembersFenced(state, others, local, clock);
  const vips = state.spec.vips.map(({ address }) => address);
  const routed = state.spec.vips.flatMap(({ address, announce }) => (announce ? address : []));
  const reach = await inspectHost({ ...request, vips, peers: [] }, deps, routed);
  const ca = await chosenCa({ ...request, clusterName: state.clusterName }, clock);
  const config: AgentConfig = {
    node: { id: '', name: request.name },
    cluster: { id: '', name: state.clusterName },
    role: 'voter',
    ...reach,
    ...initialSettings(request),
  };
  // This host has no Raft log that says how long it may have promised an earlier leader not to
  // vote. So assume the length that the saved cluster's timing calls for.
  const { promiseMs: promiseMaxMs } = timingOf(state.spec.timing);
  return { config: renewed(config, state.clusterName), ca, key: createKey(), promiseMaxMs };
}

function renewed(config: AgentConfig, clusterName: string): AgentConfig {
  const crypto = systemCrypto();
  return {
    ...config,
    node: { ...config.node, id: crypto.randomHex(8) },
    cluster: { id: crypto.randomHex(8), name: clusterName },
  };
}

/** Refuses flags that would change the configuration, because an existing node keeps its own. */
function refuseFlags(request: RestoreRequest, former: AgentConfig): void {
  const { advertise, httpListen, interface: link, ca, name } = request;
  const given = [advertise, httpListen, link, ca].some((value) => value !== null);
  if (!given && name === former.node.name) return;
  throw new OperatingError({
    code: 'already-member',
    message:
      `${former.node.name} already exists on this host, and keeps its own name, ` +
      'addresses and CA',
    hint: 'repeat it without those flags, or wipe this host first with `holdfast reset --yes`',
  });
}
