/**
 * Implements `bootstrap --kubernetes`, with which a pod starts. It makes this host a member in the
 * pod's role, voter or speaker. While that is not possible, it prints what it is waiting for.
 */
import { existsSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { isDeepStrictEqual } from 'node:util';
import { sleep } from '../base/clock.ts';
import { describeError, OperatingError } from '../base/errors.ts';
import { hostOf } from '../cluster/assign.ts';
import type { Registration } from '../cluster/membership/formation.ts';
import type { AgentConfig } from '../config/agent-config.ts';
import { writeAgentConfig } from '../config/agent-file.ts';
import { formatEndpoint } from '../config/endpoint.ts';
import { unusedMark } from '../config/paths.ts';
import { isNamespaceLocked, lockNamespace } from '../linux/process/netns-lock.ts';
import { deriveBootstrapKey, storeBootstrapKey } from '../pki/bootstrap-key.ts';
import { Bootstrap } from '../prepare/bootstrap.ts';
import { hostLinks } from '../prepare/host.ts';
import type { Deps, InitRequest } from '../prepare/init.ts';
import { joinReplacing } from '../prepare/join.ts';
import {
  existingNode,
  hasLeft,
  noteUnused,
  setDivergedLogAside,
  wipeNode,
} from '../prepare/node-dir.ts';
import { withoutRepeats } from '../prepare/progress.ts';
import { type PodApi, podApi } from './api.ts';
import { type Recorded, startStep } from './decision.ts';
import { FounderElection } from './election.ts';
import {
  createRecord,
  obtainVoterSecret,
  readInvitation,
  readRecord,
  recordName,
  voterNodes,
} from './objects.ts';
import type { PodSettings } from './settings.ts';

const RETRY_MS = 1_000;
const REJOIN_MS = 5_000;
/** How long another agent on this host may take to restart, before a speaker takes its place. */
const RESTART_MS = 30_000;
/**
 * A host that is already a member waits no longer than this for the Kubernetes API at its start.
 */
const LOOKUP_MS = 3_000;

export class PodStart {
  readonly #request: InitRequest;
  readonly #settings: PodSettings;
  readonly #deps: Deps;
  readonly #api: PodApi;
  readonly #election: FounderElection;
  #attempts = 0;
  #wipes = 0;
  #sawOtherAgentAt = -Infinity;

  /** @param request its `settings` field replaces the settings in an existing `agent.yaml` */
  constructor(request: InitRequest, settings: PodSettings, deps: Deps) {
    this.#request = request;
    this.#settings = settings;
    this.#deps = withoutRepeats(deps);
    this.#api = podApi(settings);
    this.#election = new FounderElection(this.#api, deps.clock, request.name);
  }

  /**
   * Retries after an error instead of exiting, so that the container stays up and an operator can
   * run commands in it.
   */
  async run(): Promise<AgentConfig> {
    for (;;) {
      try {
        const config = await this.#step();
        if (config !== null) return config;
      } catch (error) {
        if (!(error instanceof OperatingError)) throw error;
        this.#deps.printLine(`waiting: ${error.line}`);
        await sleep(this.#deps.clock, RETRY_MS);
      }
    }
  }

  /** Returns the configuration once the agent may run. */
  async #step(): Promise<AgentConfig | null> {
    const { paths, clock, printLine } = this.#deps;
    const { config } = (await existingNode(paths)) ?? {};
    if (config === undefined) {
      await (this.#settings.role === 'voter' ? this.#enterAsVoter() : this.#enterAsSpeaker());
      return null;
    }
    const addresses = hostLinks(clock).flatMap((link) => link.addresses);
    const data = {
      role: config.role,
      clusterId: config.cluster.id,
      isUnused: existsSync(unusedMark(paths)),
      hasLeft: await hasLeft(paths),
      hasAddress:
        config.advertise.endsWith(`:${this.#settings.port}`) &&
        addresses.some(({ address }) => address === hostOf(config.advertise)),
    };
    const step = startStep(this.#settings.role, data, await this.#recorded());
    switch (step.kind) {
      case 'run':
        return this.#configure(config);
      case 'record':
        await createRecord(this.#api, config.cluster.id, config.advertise);
        return null;
      case 'wipe':
        printLine(`deleting the data of ${config.node.name} to join again: ${step.reason}`);
        await this.#wipe();
        // If the join Secret has the ID of one cluster and the addresses of another, the pod joins,
        // finds that it is in the wrong cluster, deletes its data, and joins again. The pause slows
        // that loop down.
        if (this.#wipes++ > 0) await sleep(clock, REJOIN_MS);
        return null;
      case 'wait':
        throw new OperatingError({ code: 'kubernetes-failed', message: step.reason });
      case 'refuse':
        throw new OperatingError({
          code: 'other-cluster',
          message: step.reason,
          hint: 'to discard the data on this host, run `holdfast reset --yes` in this pod',
        });
    }
  }

  async #recorded(): Promise<Recorded> {
    const { role, joinSecret } = this.#settings;
    try {
      const api = podApi(this.#settings, { timeoutMs: LOOKUP_MS });
      const found = await (role === 'voter' ? readRecord(api) : readInvitation(api, joinSecret));
      return found === null ? { kind: 'absent' } : { kind: 'cluster', clusterId: found.clusterId };
    } catch (error) {
      return { kind: 'unreachable', reason: describeError(error) };
    }
  }

  async #configure(stored: AgentConfig): Promise<AgentConfig> {
    const { paths } = this.#deps;
    const { node, cluster, role, listen, advertise } = stored;
    const { settings = stored } = this.#request;
    const config = { ...settings, node, cluster, role, listen, advertise };
    if (!isDeepStrictEqual(config, stored)) writeAgentConfig(paths.config, config);
    await rm(unusedMark(paths), { force: true });
    return config;
  }

  /** Deletes this host's member data, under the lock that a running agent would hold. */
  async #wipe(): Promise<void> {
    using _lock = await lockNamespace();
    const { paths, clock, printLine } = this.#deps;
    const kept = await setDivergedLogAside(paths, clock);
    if (kept !== null) printLine(`its diverged Raft log is now in ${kept}`);
    await wipeNode(paths);
  }

  async #enterAsVoter(): Promise<void> {
    const { paths } = this.#deps;
    const survey = () =>
      Promise.all([
        obtainVoterSecret(this.#api),
        voterNodes(this.#api, this.#settings.voterSelector, this.#settings.port),
      ]);
    const surveyed = await survey();
    const [secret, peers] = surveyed;
    const key = await deriveBootstrapKey(secret);
    const registry = async (): Promise<Registration> => {
      if (isDeepStrictEqual(await survey(), surveyed)) return this.#registration();
      const message = 'the voter Nodes or their Secret have changed';
      throw new OperatingError({ code: 'peers-changed', message });
    };
    await noteUnused(paths);
    await new Bootstrap({ ...this.#request, peers }, key, Infinity, this.#deps, registry).run();
    await storeBootstrapKey(paths.pki, key);
  }

  async #registration(): Promise<Registration> {
    const record = await readRecord(this.#api);
    if (record === null) return { kind: 'vacant', founder: await this.#election.holder() };
    return {
      kind: 'recorded',
      clusterId: record.clusterId,
      peers: record.peers.map(formatEndpoint),
      where: `the ConfigMap ${this.#api.account.namespace}/${recordName}`,
    };
  }

  async #enterAsSpeaker(): Promise<void> {
    const { joinSecret, port, voterSelector } = this.#settings;
    const invitation = await readInvitation(this.#api, joinSecret);
    const peer = invitation?.peers[this.#attempts++ % invitation.peers.length];
    if (invitation === null || peer === undefined) {
      const label = voterSelector.includes('=') ? voterSelector : `${voterSelector}=`;
      throw new OperatingError({
        code: 'object-missing',
        message: `the Secret ${this.#api.account.namespace}/${joinSecret} does not exist`,
        hint:
          'voter pods create it once they have formed the cluster: see their logs. If there ' +
          `is none, run \`kubectl label node NODE ${label}\`, or set the value voters.nodeLabel`,
      });
    }
    const { token, caHash } = invitation;
    const request = { ...this.#request, token, caHash, peer, advertise: null, replace: null };
    // An agent may also be installed on the host itself, with the same member name as this pod. The
    // join below would replace that agent's member. A running agent holds the namespace's lock. The
    // pod only looks at the lock, because holding it would keep that agent from restarting.
    const now = this.#deps.clock.now();
    if (await isNamespaceLocked()) this.#sawOtherAgentAt = now;
    if (now - this.#sawOtherAgentAt < RESTART_MS) {
      throw new OperatingError({
        code: 'agent-running',
        message: 'this node runs another agent, so it needs no speaker',
        hint:
          'on an etcd-only server, repeat `holdfast kubernetes add-speakers`; otherwise leave ' +
          'the node out with the value speakers.nodeSelector',
      });
    }
    await joinReplacing({ ...request, port, role: 'speaker' }, this.#deps);
  }
}
