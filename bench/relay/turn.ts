/** Runs one scenario on a contender under load, and then restores everything. */
import { lasting, monotonicMs } from '../../test/lab/harness/clock.ts';
import type { Host } from '../../test/lab/harness/host.ts';
import { must } from '../../test/lab/harness/shell.ts';
import { Clients } from './clients.ts';
import type { Contender } from './contender.ts';
import type { ControlPlane } from './control-plane.ts';
import type { Story } from './stories.ts';
import { judge, type Verdict } from './verdict.ts';

/** The healthy period before a fault. */
const QUIET_MS = 2_000;
/** After a scenario: keepalived takes 3.6 s to detect a lost master. */
const AFTERMATH_MS = 6_000;

export interface Load {
  readonly streams: number;
  readonly rate: number;
}

export interface Stage {
  readonly plane: ControlPlane;
  /** All contenders on the hosts, not only the current one. */
  readonly contenders: readonly Contender[];
  readonly load: Load;
}

export async function takeTurn(
  { plane, contenders, load }: Stage,
  contender: Contender,
  story: Story,
): Promise<Verdict> {
  const holder = await contender.holder();
  const { address, port } = contender;
  const { lab } = plane;
  await using clients = await Clients.start(lab.client, { address, port, ...load });
  const names = lab.hosts.map(({ name }) => name);
  await clients.areWell(names, QUIET_MS);
  plane.takeEnds();
  const faultAt = monotonicMs();
  await story.play({ plane, contender, holder });
  await lasting(AFTERMATH_MS);
  const faults = { faultAt, ends: plane.takeEnds(), unready: plane.takeUnready() };
  const verdict = judge(await clients.account(), faults);
  await repair(plane, contenders, holder);
  return verdict;
}

async function repair(
  plane: ControlPlane,
  contenders: readonly Contender[],
  host: Host,
): Promise<void> {
  if (plane.without === host) {
    for (const contender of contenders) await contender.loseKernelState(host);
    await plane.boot(host);
  }
  for (const contender of contenders) {
    for (const each of plane.lab.hosts) await contender.start(each);
  }
  // After two hosts had the address, the client may have cached the one that yielded.
  await must(['ip', '-n', plane.lab.client.namespace, 'neigh', 'flush', 'all']);
}
