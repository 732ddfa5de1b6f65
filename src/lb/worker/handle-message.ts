/**
 * Handles the agent's messages to a worker, whether it runs in a process, a thread or the agent.
 */
import { unreachable } from '../../base/assert.ts';
import type { Frontends } from './frontends.ts';
import type { FromWorker, ToWorker } from './protocol.ts';

export interface Reactions {
  readonly answer: (message: FromWorker) => void;
  /** The last client has disconnected, and the worker should exit. */
  readonly leave: () => void;
}

export function handleMessage(
  message: ToWorker,
  frontends: Frontends,
  { answer, leave }: Reactions,
): void {
  switch (message.kind) {
    case 'assign':
      frontends.assign(message.assignments, message.leads);
      return;
    case 'verdicts':
      frontends.learn(message.verdicts);
      return;
    case 'failed':
      frontends.hear(message);
      return;
    case 'release':
      frontends.release(message.address);
      return;
    case 'contact':
      frontends.contact = message;
      return;
    case 'end-idle':
      void frontends.endIdle(message).then((connections) => {
        answer({ kind: 'ended', requestId: message.requestId, connections });
      });
      return;
    case 'ping':
      answer({ kind: 'pong' });
      return;
    case 'drain':
      void frontends.drain(message.graceMs).then(leave);
      return;
    default:
      unreachable(message);
  }
}
