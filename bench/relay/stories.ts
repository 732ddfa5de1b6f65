/** What happens to a control plane in the relay bench, and how it is put back in order. */

import { lasting } from '../../test/lab/harness/clock.ts';
import type { Host } from '../../test/lab/harness/host.ts';
import type { Contender } from './contender.ts';
import type { ControlPlane } from './control-plane.ts';

interface Stage {
  readonly plane: ControlPlane;
  readonly contender: Contender;
  readonly holder: Host;
}

export interface Story {
  readonly name: string;
  /** Left out where the bench is to be short: another one tells as much. */
  readonly isDetail?: boolean;
  play(stage: Stage): Promise<void>;
}

/** Between two restarts, for whoever has to notice that a server is back. */
const pauseMs = 4_000;

export const stories: readonly Story[] = [
  // What the machine alone makes of the load.
  { name: 'nothing', isDetail: true, play: () => lasting(0) },
  { name: 'hand-over', play: ({ contender, holder }) => contender.handOver(holder) },
  { name: 'SIGKILL', play: ({ contender, holder }) => contender.kill(holder) },
  { name: 'power-off', play: ({ plane, holder }) => plane.powerOff(holder) },
  {
    name: 'API server restarted',
    isDetail: true,
    play: ({ plane, holder }) => plane.restartServer(holder),
  },
  { name: 'API server killed', play: ({ plane, holder }) => plane.killServer(holder) },
  {
    name: 'all API servers restarted in turn',
    async play({ plane }) {
      for (const host of plane.lab.hosts) {
        await plane.restartServer(host);
        await lasting(pauseMs);
      }
    },
  },
  {
    name: 'all hosts maintained in turn',
    async play({ plane, contender }) {
      for (const host of plane.lab.hosts) {
        await contender.maintain(host, () => plane.restartServer(host));
        await lasting(pauseMs);
      }
    },
  },
];
