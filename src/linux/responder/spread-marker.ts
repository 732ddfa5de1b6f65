/**
 * Maintains a file that tells the next agent that Service connections may still be spread over the
 * nodes. Spreading is done by the responder, an eBPF program that stays attached and keeps working
 * after this agent has exited.
 */
import { existsSync, statSync } from 'node:fs';
import { rm, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import type { SpreadMarker } from '../../vip/responder.ts';
import { hasResponder } from './sole-record.ts';

const CONTENTS = { spreading: '', fencing: 'fencing\n' } as const;

export function spreadMarkerPath(dataDir: string): string {
  return join(dataDir, 'spreading');
}

/**
 * Whether a killed agent's responder should stay although no agent may follow. It must not stay if
 * it would cut off the open connections of an unspread VIP.
 */
export function shouldGoOnSpreading(dataDir: string): boolean {
  const file = statSync(spreadMarkerPath(dataDir), { throwIfNoEntry: false });
  return file?.size === 0 && spreadMarker(dataDir).isLeftSpreading();
}

export function spreadMarker(dataDir: string): SpreadMarker {
  const path = spreadMarkerPath(dataDir);
  let writes: Promise<void> = Promise.resolve();
  return {
    set(state) {
      // The file is written in the background, so that a slow disk cannot keep this thread from
      // renewing the lease. A failed write is ignored, because the file is only a hint to the next
      // agent.
      writes = writes
        .then(() =>
          state === 'none' ? rm(path) : writeFile(path, CONTENTS[state], { mode: 0o600 }),
        )
        .catch(() => undefined);
    },
    isLeftSpreading: () => existsSync(path) && hasResponder(),
  };
}
