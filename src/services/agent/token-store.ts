/**
 * This voter's copy of the ServiceAccount tokens. Like the CA key, they stay out of the Raft log:
 * voters fetch them from each other, so witnesses, speakers and snapshots never get them.
 */

import { createHash } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import { draftOf, writeAtomically } from '../../base/atomic-file.ts';
import { Backoff } from '../../base/backoff.ts';
import type { Clock, Timer } from '../../base/clock.ts';
import { describeError, OperatingError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import type {
  KubernetesOperations,
  KubernetesTokenRequest,
  KubernetesTokens,
} from '../../cluster/kubernetes.ts';
import type { ClusterNode } from '../../cluster/node/node.ts';
import type { KubernetesConnection } from '../../cluster/state/kubernetes.ts';
import { memberById } from '../../cluster/state/state.ts';

export interface TokenStoreDeps {
  readonly clock: Clock;
  readonly log: Logger;
  /** `pki/` of the data directory. */
  readonly folder: string;
  readonly node: Pick<ClusterNode, 'view'>;
  readonly operationsOf: (id: string) => Pick<KubernetesOperations, 'fetchKubernetesToken'>;
}

interface Stored {
  readonly connectionId: string;
  readonly token: string;
  readonly hash: string;
  /** The health checks' own token, and the CA of the API servers to which they may send it. */
  readonly probe?: { readonly token: string; readonly caCertificate: string };
  /**
   * The Raft log index that had been applied when the token was stored. A restarting agent replays
   * older states, which may lack the connection to Kubernetes. That would look like a disconnect,
   * so a state from before this index never causes the token to be deleted.
   */
  readonly appliedIndex: number;
}

interface ProbePaths {
  readonly tokenFile: string;
  readonly caFile: string;
}

export function hashToken(token: string): string {
  return createHash('sha256').update(token).digest('hex');
}

export class TokenStore {
  readonly #deps: TokenStoreDeps;
  readonly #onFetched: () => void;
  readonly #path: string;
  readonly #probeFiles: ProbePaths;
  #stored: Stored | null = null;
  #written: Stored | null = null;
  /**
   * Set from the moment when a step is scheduled until that step has ended, so that only one step
   * runs at a time.
   */
  #timer: Timer | null = null;
  readonly #retry = new Backoff({ firstMs: 50, maxMs: 10_000 });
  #isStopped = false;
  #onProbeFiles: (() => void) | null = null;

  constructor(deps: TokenStoreDeps, onFetched: () => void) {
    this.#deps = deps;
    this.#onFetched = onFetched;
    this.#path = join(deps.folder, 'kubernetes-token.json');
    this.#probeFiles = {
      tokenFile: join(deps.folder, 'kubernetes-probe.token'),
      caFile: join(deps.folder, 'kubernetes-ca.crt'),
    };
    try {
      this.#stored = JSON.parse(readFileSync(this.#path, 'utf8')) as Stored;
      this.#written = this.#stored;
    } catch {
      // A missing or damaged file is replaced with another voter's copy.
    }
  }

  /**
   * Returns the stored token for this connection to Kubernetes, or null. It may not be the newest
   * token, but an older one works until it expires.
   */
  tokenOf({ id }: KubernetesConnection): string | null {
    return this.#stored?.connectionId === id ? this.#stored.token : null;
  }

  hasProbeToken({ id }: KubernetesConnection): boolean {
    return this.#stored?.connectionId === id && this.#stored.probe !== undefined;
  }

  /** The files with the health checks' token and CA; null until they have been written. */
  probeFiles(): ProbePaths | null {
    return this.#written?.probe === undefined ? null : this.#probeFiles;
  }

  onProbeFiles(listener: () => void): void {
    this.#onProbeFiles = listener;
  }

  set(
    { id: connectionId, caCertificate }: Pick<KubernetesConnection, 'id' | 'caCertificate'>,
    { token, probeToken }: KubernetesTokens,
  ): void {
    const { appliedIndex } = this.#deps.node.view();
    const probe = probeToken ? { probe: { token: probeToken, caCertificate } } : {};
    this.#stored = { connectionId, token, hash: hashToken(token), appliedIndex, ...probe };
    this.update();
  }

  provide({ nodeId, hash }: KubernetesTokenRequest): KubernetesTokens {
    if (memberById(this.#deps.node.view().state, nodeId)?.joinsAs !== 'voter') {
      throw new OperatingError({
        code: 'permission-denied',
        message: 'only voters may fetch the Kubernetes token',
      });
    }
    if (this.#stored?.hash === hash) {
      const { token, probe } = this.#stored;
      return { token, ...(probe && { probeToken: probe.token }) };
    }
    throw new OperatingError({
      code: 'not-ready',
      message: 'this member does not have that token',
    });
  }

  /** To be called when the view has changed. */
  update(): void {
    if (this.#nextStep() === null || this.#timer !== null || this.#isStopped) return;
    this.#timer = this.#deps.clock.after(this.#retry.delayMs, () => void this.#run());
  }

  stop(): void {
    this.#isStopped = true;
    this.#timer?.cancel();
  }

  async #run(): Promise<void> {
    try {
      await this.#nextStep()?.();
      this.#retry.reset();
    } catch (error) {
      const wasAtMax = this.#retry.isAtMax;
      this.#retry.next();
      if (this.#retry.isAtMax && !wasAtMax) {
        this.#deps.log.warn('kubernetes.token-sync-failed', { why: describeError(error) });
      }
    }
    this.#timer = null;
    this.update();
  }

  #nextStep(): (() => Promise<void>) | null {
    const { state, selfId, appliedIndex } = this.#deps.node.view();
    const { kubernetes } = state;
    if (appliedIndex < (this.#stored?.appliedIndex ?? 0)) return null;
    if (kubernetes === undefined) this.#stored = null;
    if (this.#stored !== this.#written) return () => this.#write();
    if (kubernetes === undefined || kubernetes.tokenHash === this.#stored?.hash) return null;
    return memberById(state, selfId)?.joinsAs === 'voter' ? () => this.#fetch(kubernetes) : null;
  }

  async #write(): Promise<void> {
    const stored = this.#stored;
    const { tokenFile, caFile } = this.#probeFiles;
    if (stored?.probe !== undefined) {
      await writeAtomically(caFile, stored.probe.caCertificate);
      await writeAtomically(tokenFile, stored.probe.token);
    }
    if (stored !== null) await writeAtomically(this.#path, JSON.stringify(stored));
    const obsolete = [
      ...(stored?.probe ? [] : [tokenFile, caFile]),
      ...(stored ? [] : [this.#path]),
    ];
    for (const path of obsolete.flatMap((it) => [draftOf(it), it])) await rm(path, { force: true });
    const before = this.probeFiles();
    this.#written = stored;
    if (this.probeFiles() !== before && !this.#isStopped) this.#onProbeFiles?.();
  }

  async #fetch(connection: KubernetesConnection): Promise<void> {
    const { tokenHash: hash } = connection;
    const { node, operationsOf } = this.#deps;
    const { state, selfId } = node.view();
    const replies = state.members
      .filter(({ id, joinsAs }) => id !== selfId && joinsAs === 'voter')
      .map(({ id }) => operationsOf(id).fetchKubernetesToken({ nodeId: selfId, hash }));
    const reply = await Promise.any(replies).catch(() => null);
    if (reply === null || hashToken(reply.token) !== hash)
      throw new Error('no reachable voter has the token');
    if (node.view().state.kubernetes?.tokenHash !== hash) return;
    this.set(connection, reply);
    this.#onFetched();
  }
}
