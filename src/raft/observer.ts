/**
 * Lets a test watch what a core does, in order to check it against a specification of Raft. An
 * observer must not change the core. The agent has none.
 */
import type { Message } from './message.ts';
import type { Ready } from './ready.ts';
import type { ConfChange } from './types.ts';

export interface CoreObserver {
  /** Called before the core handles the message. */
  received(message: Message): void;
  /** Called after each input that may have changed the core's role or log. */
  emitChanges(): void;
  ready(ready: Ready): void;
  confChangeProposed(change: ConfChange): void;
  confChangeApplied(): void;
}
