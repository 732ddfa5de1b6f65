/** The relay benchmark's scenarios, and how the control plane is restored after each. */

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
  /** Skipped in a short run, because another scenario is similar. */
  readonly isDetail?: boolean;
  play(stage: Stage): Promise<void>;
}

/** The pause between restarts, in which health checks see a server return. */
const PAUSE_MS = 4_000;

function otherThan({ lab }: ControlPlane, holder: Host): Host {
  return lab.host(holder.name === 'n1' ? 'n2' : 'n1');
}

export const stories: readonly Story[] = [
  // The baseline: the load without a fault.
  { name: 'nothing', isDetail: true, play: () => lasting(0) },
  { name: 'hand-over', play: ({ contender, holder }) => contender.handOver(holder) },
  { name: 'SIGKILL', play: ({ contender, holder }) => contender.kill(holder) },
  { name: 'power-off', play: ({ plane, holder }) => plane.powerOff(holder) },
  { name: 'holder silent for 2 s', play: ({ plane, holder }) => plane.silence(holder) },
  {
    name: 'another host silent for 2 s',
    isDetail: true,
    play: ({ plane, holder }) => plane.silence(otherThan(plane, holder)),
  },
  {
    name: 'another host has no balancer and no etcd',
    async play({ plane, contender, holder }) {
      const host = otherThan(plane, holder);
      await contender.stop(host);
      await plane.loseEtcd(host);
    },
  },
  {
    name: 'another host hangs',
    play: ({ plane, holder }) => plane.hang(otherThan(plane, holder)),
  },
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
        await lasting(PAUSE_MS);
      }
    },
  },
  {
    name: 'all hosts maintained in turn',
    async play({ plane, contender }) {
      for (const host of plane.lab.hosts) {
        await contender.maintain(host, () => plane.restartServer(host));
        await lasting(PAUSE_MS);
      }
    },
  },
];
