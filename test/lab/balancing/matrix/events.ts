/** What an administrator does in each event of the matrix. n1 holds the VIP when one begins. */
import { SILENCE_GRACE_MS } from '../../../../src/base/silence.ts';
import { ACCEPT_GRACE_MS } from '../../../../src/lb/worker/frontend.ts';
import { lasting, patienceMs, until } from '../../harness/clock.ts';
import type { Event } from './cases.ts';
import { LONG_WAIT_MS, type Site } from './site.ts';

export interface Waits {
  /** Resolves when a member has reported the finding that the event must cause, if any. */
  reported(): Promise<void>;
  /** Resolves when further clients of each frontend have reached each of its backends. */
  served(): Promise<void>;
}

/** Resolves when the event is over. From then on, no client may fail if the holder is HEALTHY. */
type Action = (site: Site, waits: Waits) => Promise<void>;

export const actions: Readonly<Record<Event, Action>> = {
  async restart(site, { reported }) {
    await site.lab.host('n1').stopAgent(patienceMs);
    await reported();
    await site.startAgents();
  },
  move: (site) => site.moveTo(site.lab.host('n2')),
  enable: (site, waits) => changeForwarding(site, waits, true, ACCEPT_GRACE_MS),
  async interrupt(site, waits) {
    site.setForwarding(false);
    await lasting(1_000);
    await changeForwarding(site, waits, true, SILENCE_GRACE_MS);
  },
  disable: (site, waits) => changeForwarding(site, waits, false, SILENCE_GRACE_MS),
  async join(site, { reported }) {
    const { lab, spare } = site;
    const holder = lab.host('n1');
    const logged = holder.agentLog.length;
    await lab.switch.cut(spare.name);
    site.listSpare(true);
    await until(() => holder.agentLog.includes('host.gone', logged), {
      what: 'the holder to count the new host as gone',
      everyMs: site.pace.pollMs,
      timeoutMs: LONG_WAIT_MS,
    });
    await reported();
    await lab.switch.heal();
    await site.settle();
  },
  async leave(site) {
    site.listSpare(false);
    await site.settle();
    // `status` shows the change a moment before the data paths have followed it.
    await lasting(site.pace.stopDelayMs);
    site.serverOn(site.spare).closePorts();
  },
};

/** @param timerMs how long a timer that the change starts could still harm clients */
async function changeForwarding(
  site: Site,
  { served }: Waits,
  forwards: boolean,
  timerMs: number,
): Promise<void> {
  site.setForwarding(forwards);
  await site.settle();
  await served();
  await lasting(timerMs);
}
