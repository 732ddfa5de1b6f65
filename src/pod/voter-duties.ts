/**
 * What a voter pod maintains while its agent runs: the ConfigMap that names the cluster (the
 * record), the Secrets for joining, and the controller's connection to Kubernetes.
 */
import type { V1Secret } from '@kubernetes/client-node';
import type { Clock, Millis } from '../base/clock.ts';
import type { Logger } from '../base/log.ts';
import type { Operations } from '../cluster/operations.ts';
import { decodeState } from '../cluster/state/codec.ts';
import { generateToken } from '../cluster/state/tokens.ts';
import type { StatusDocument } from '../cluster/status/document.ts';
import type { AgentConfig } from '../config/agent-config.ts';
import type { Paths } from '../config/paths.ts';
import { deriveBootstrapKey, storeBootstrapKey } from '../pki/bootstrap-key.ts';
import { systemCrypto } from '../pki/crypto.ts';
import { projectedTokenMark } from '../services/controller/account.ts';
import type { PodApi } from './api.ts';
import {
  type ClusterRecord,
  createRecord,
  obtainVoterSecret,
  readRecord,
  recordName,
  secretValues,
} from './objects.ts';
import type { PodSettings } from './settings.ts';

/** The lifetime of the token with which speakers join. It is replaced after half of this time. */
const TOKEN_LIFE_MS: Millis = 30 * 24 * 3_600_000;
const tokenDescription = 'for speaker pods';
const RECONNECT_MS: Millis = 15_000;

export interface DutyDeps {
  readonly api: PodApi;
  readonly settings: PodSettings;
  readonly config: AgentConfig;
  readonly paths: Paths;
  readonly clock: Clock;
  readonly log: Logger;
}

export class VoterDuties {
  readonly #deps: DutyDeps;
  #secret: string | null = null;
  /**
   * Each pod applies its controller options only once. During a rolling update, old and new pods
   * would otherwise keep overwriting each other's options.
   */
  #hasAppliedOptions = false;
  #connectedAt: Millis = Number.NEGATIVE_INFINITY;

  constructor(deps: DutyDeps) {
    this.#deps = deps;
  }

  /** Returns the record, and creates it again if it was deleted. Needs no quorum. */
  async record(): Promise<ClusterRecord> {
    const { api, config } = this.#deps;
    for (;;) {
      const record = await readRecord(api);
      if (record !== null) return record;
      await createRecord(api, config.cluster.id, config.advertise);
    }
  }

  /**
   * Derives this host's bootstrap key anew whenever the bootstrap secret in the voters' Kubernetes
   * Secret has changed. If that Secret is missing, a new secret is generated, so an operator can
   * change the secret by deleting the Secret. This works without a quorum.
   */
  async followSecret(): Promise<void> {
    const secret = await obtainVoterSecret(this.#deps.api);
    if (secret === this.#secret) return;
    await storeBootstrapKey(this.#deps.paths.pki, await deriveBootstrapKey(secret));
    this.#secret = secret;
  }

  async withQuorum(
    agent: Operations,
    status: StatusDocument,
    record: ClusterRecord,
  ): Promise<void> {
    const isLeader = status.self.role === 'leader';
    if (isLeader) {
      const voters = status.members.filter(({ role }) => role === 'voter' || role === 'learner');
      const peers = voters.map(({ address }) => address).join(',');
      await this.#invite(agent, peers);
      const { stored } = record;
      const data = { ...stored.data, peers };
      if (stored.data?.peers !== peers)
        await this.#deps.api.put('configmaps', recordName, { data }, stored);
    }
    if (!this.#hasAppliedOptions) {
      if (!(await this.#hasOwnOptions(agent))) await this.#connect(agent);
      this.#hasAppliedOptions = true;
    } else if (isLeader && (await this.#isDisconnected(agent))) await this.#connect(agent);
  }

  /** Keeps a valid token, the CA hash and the voters' addresses in the speakers' Secret. */
  async #invite(agent: Operations, peers: string): Promise<void> {
    const { api, settings, config, clock } = this.#deps;
    const stored = await api.get<V1Secret>('secrets', settings.joinSecret);
    const values = stored === null ? {} : secretValues(stored);
    const own = (await agent.listTokens()).filter((it) => it.description === tokenDescription);
    const current = own.find(
      ({ id, expires }) =>
        values.token?.startsWith(`${id}.`) &&
        Date.parse(expires) - clock.wallNow() > TOKEN_LIFE_MS / 2,
    );
    const token = (current && values.token) ?? generateToken(systemCrypto(), 'speaker');
    const { caHash } = await agent.caStatus();
    const stringData = { clusterId: config.cluster.id, peers, caHash, token };
    if (Object.entries(stringData).every(([key, value]) => values[key] === value)) return;
    // The Secret is written before the token is created. Otherwise each failed write of the Secret
    // would leave an unused token behind, until the cluster's token table is full.
    const isStored = await api.put('secrets', settings.joinSecret, { stringData }, stored);
    if (!isStored || current !== undefined) return;
    const description = tokenDescription;
    await agent.createToken({ token, ttlMs: TOKEN_LIFE_MS, uses: null, description });
    for (const { id } of own) await agent.revokeToken(id);
  }

  /**
   * Whether Holdfast is already connected to Kubernetes with this pod's options. If so, the pod
   * does not connect it again, because that would restart the controller and discard what the
   * cluster knows about the nodes' service proxies.
   */
  async #hasOwnOptions(agent: Operations): Promise<boolean> {
    const { api, settings } = this.#deps;
    const { kubernetes: active } = decodeState((await agent.saveSnapshot()).state);
    const wanted = { ...api.target(), ...settings.controller };
    return (
      active?.server === wanted.server &&
      active.caCertificate === wanted.caCertificate &&
      active.loadBalancerClass === wanted.loadBalancerClass &&
      active.isDefault === wanted.isDefault &&
      active.addsBackends === wanted.addsBackends &&
      (active.marksDeadPods === true) === (wanted.marksDeadPods === true) &&
      (active.ignoresDeadNodes === true) === (wanted.ignoresDeadNodes === true) &&
      active.drainHoldImage === wanted.drainHoldImage
    );
  }

  /**
   * Whether the pod must connect Holdfast to Kubernetes again: after `kubernetes disconnect`, or if
   * the controller cannot start.
   */
  async #isDisconnected(agent: Operations): Promise<boolean> {
    if (this.#deps.clock.now() - this.#connectedAt < RECONNECT_MS) return false;
    const status = await agent.kubernetesStatus();
    if (!status.connected) return true;
    const { error, pid } = status.controller;
    return error !== null && pid === null;
  }

  async #connect(agent: Operations): Promise<void> {
    const { api, settings, clock, log } = this.#deps;
    await agent.connectKubernetes({
      ...api.target(),
      ...settings.controller,
      token: projectedTokenMark,
    });
    this.#connectedAt = clock.now();
    log.info('pod.connected', { class: settings.controller.loadBalancerClass });
  }
}
