/**
 * Tracks whether a new cluster is still waiting for its first API server. During that wait, it is
 * normal that the VIP does not respond; afterwards, it is an outage.
 *
 * `init` and `join` start the wait by creating a marker file, and the first healthy backend ends it
 * by removing the file for good. A host that runs no health checks, such as a witness, or that was
 * off at that time, learns from the leader that the wait is over. A spec without an API server
 * frontend never waits, because no health check would end the wait.
 */
import { existsSync, rmSync } from 'node:fs';
import type { Clock, Millis } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { optionalText } from '../../base/optional-files.ts';
import type { ClusterNode } from '../../cluster/node/node.ts';
import { isKubernetesApi } from '../../cluster/spec/defaults.ts';
import type { FrontendSpec } from '../../cluster/spec/spec.ts';
import type { StatusDocument } from '../../cluster/status/document.ts';
import type { LbController } from '../controller.ts';

/**
 * A new leader is asked whether it still waits only after this delay, so that the request does not
 * hold up its claim of the VIPs.
 */
const ASK_AFTER_MS: Millis = 1_000;
const RETRY_MS: Millis = 10_000;

export interface FirstServerDeps {
  readonly mark: string;
  readonly clock: Clock;
  readonly log: Logger;
  readonly lb: Pick<LbController, 'view' | 'onChange'>;
  readonly node: Pick<ClusterNode, 'onView' | 'view'>;
  readonly statusOf: (id: string) => Promise<Pick<StatusDocument, 'verdict' | 'waitingFor'>>;
}

/**
 * The name of the Kubernetes distribution, which set-up writes into the marker file at the path
 * `mark` if it knows one.
 */
export function awaitedDistribution(mark: string): string | undefined {
  return optionalText(mark) ?? undefined;
}

/** @returns a function that tells whether the cluster is still waiting */
export function awaitFirstServer(deps: FirstServerDeps): () => boolean {
  const { mark, log, lb, node } = deps;
  let waits = existsSync(mark);
  if (!waits) return () => false;
  const end = (seen: string): void => {
    if (!waits) return;
    waits = false;
    stopWatchingLb();
    stopAsking();
    log.info('agent.first-server', { seen });
    try {
      rmSync(mark, { force: true });
    } catch (error) {
      log.warn('agent.mark-stays', { mark, why: describeError(error) });
    }
  };
  const stopWatchingLb = lb.onChange(() => {
    const servers = lb.view(isKubernetesApi);
    const first = servers.flatMap(({ backends }) => backends).find(({ state }) => state === 'up');
    if (first !== undefined) end(first.name);
  });
  const stopAsking = askLeaders(deps, () => end('by the leader'));
  return () => waits && node.view().state.spec.frontends.some(isCheckedApi);
}

function isCheckedApi(frontend: FrontendSpec): boolean {
  return isKubernetesApi(frontend) && frontend.dataPath !== 'none';
}

/** Asks the leader again and again whether it is waiting too. Returns an unsubscriber. */
function askLeaders(deps: FirstServerDeps, onSeen: () => void): () => void {
  const { clock, node, statusOf } = deps;
  let asked: string | null = null;
  let timer = clock.after(ASK_AFTER_MS, () => undefined);
  const ask = async (): Promise<void> => {
    const { leader, selfId } = node.view();
    if (leader === null || leader === selfId) return;
    const status = await statusOf(leader).catch(() => null);
    // `waitingFor: null` means that the leader has stopped waiting. A host that is still joining,
    // whose verdict is `unknown`, says so too, but does not know yet.
    if (status?.waitingFor === null && status.verdict !== 'unknown') return onSeen();
    timer.cancel();
    timer = clock.after(RETRY_MS, () => void ask());
  };
  const stopWatching = node.onView(({ leader }) => {
    if (leader === asked) return;
    asked = leader;
    timer.cancel();
    timer = clock.after(ASK_AFTER_MS, () => void ask());
  });
  return () => {
    stopWatching();
    timer.cancel();
  };
}
