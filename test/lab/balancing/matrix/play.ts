/** Registers a test for each case of the matrix, which lists all of that case's violations. */
import assert from 'node:assert/strict';
import { after, before, suite, test } from 'node:test';
import { describeError } from '../../../../src/base/errors.ts';
import { lasting, monotonicMs, throughout, until } from '../../harness/clock.ts';
import { type Case, caseTitle, type Frontend, nameOf, type Setup, setupTitle } from './cases.ts';
import { Clients } from './clients.ts';
import { actions, type Waits } from './events.ts';
import { type Alarm, judgeClients, judgeVerdict } from './judge.ts';
import { promiseOf, verdictOf } from './promises.ts';
import { type Pace, Site } from './site.ts';

export function testMatrix(setups: readonly Setup[], pace: Pace): void {
  for (const setup of setups) {
    suite(setupTitle(setup), () => {
      let site: Site;
      before(async () => {
        site = await Site.create(setup, pace);
      });
      after(() => site?.close());
      for (const each of setup.cases) {
        test(caseTitle(setup, each), async () => {
          await prepare(site, each);
          const violations = await play(site, each);
          assert.ok(violations.length === 0, `\n${violations.join('\n')}`);
        });
      }
    });
  }
}

/** Brings the site into the state in which the case begins, whatever ran or failed before. */
async function prepare(site: Site, { event, forwards }: Case): Promise<void> {
  await site.lab.switch.heal();
  site.serverOn(site.spare).listen();
  site.listSpare(event === 'leave');
  site.setForwarding(forwards);
  await site.startAgents();
  await site.moveTo(site.lab.host('n1'));
  await site.settle();
}

async function play(site: Site, each: Case): Promise<readonly string[]> {
  const { setup, pace } = site;
  const serversOf = (frontend: Frontend): readonly string[] =>
    site.backendsOf(frontend).map(({ name }) => name);
  using stack = new DisposableStack();
  const groups = setup.frontends.map((frontend) => {
    const clients = new Clients(site.targetOf(frontend), pace.tickMs);
    stack.defer(() => clients.stop());
    return { frontend, clients, before: serversOf(frontend) };
  });
  await Promise.all(groups.map(({ clients, before }) => clients.open(before)));

  const origin = monotonicMs();
  const alarms: Alarm[] = [];
  const violations: string[] = [];
  const verdict = verdictOf(setup, each);
  const reported = async (): Promise<void> => {
    const { reports } = verdict;
    if (reports === undefined) return;
    await until(() => alarms.some(({ code }) => code === reports), { what: reports });
  };
  const served = async (): Promise<void> => {
    await Promise.all(groups.map(({ frontend, clients }) => clients.reach(serversOf(frontend))));
  };
  const judged = async (): Promise<void> => {
    for (const { clients } of groups) clients.start();
    const { healthyAt, overAt, problem } = await runEvent(site, each, { reported, served });
    if (problem !== undefined) violations.push(problem);
    const healthyAtMs = healthyAt - origin;
    const lists = groups.map(async ({ frontend, clients, before }) => {
      const after = serversOf(frontend);
      const seen = await clients.finish(after, healthyAt, origin);
      const hosts = { holder: 'n1', leaver: site.spare.name, before, after };
      const facts = { protocol: frontend.protocol, healthyAtMs, ...hosts };
      const faults = judgeClients(seen, promiseOf(setup, each, frontend), facts);
      return faults.map((fault) => `${nameOf(frontend)}: ${fault}`);
    });
    violations.push(...(await Promise.all(lists)).flat());
    const faults = judgeVerdict(alarms, verdict, overAt - origin);
    violations.push(...faults.map((fault) => `status ${fault}`));
  };
  await throughout(judged(), async () => {
    alarms.push(...(await readAlarms(site, origin)));
    await lasting(pace.pollMs);
  });
  return violations;
}

interface Course {
  /** When the event was over, and the holder said HEALTHY. */
  readonly healthyAt: number;
  /** When every member's `status` was as promised. */
  readonly overAt: number;
  /** Why the event did not get that far. */
  readonly problem?: string;
}

async function runEvent(site: Site, { event }: Case, waits: Waits): Promise<Course> {
  try {
    await actions[event](site, waits);
    await until(() => isHolderHealthy(site), { what: 'a HEALTHY holder' });
    const healthyAt = monotonicMs();
    await site.settle();
    return { healthyAt, overAt: monotonicMs() };
  } catch (error) {
    return { healthyAt: monotonicMs(), overAt: monotonicMs(), problem: describeError(error) };
  }
}

async function isHolderHealthy(site: Site): Promise<boolean> {
  const statuses = await Promise.all(site.members.map((host) => site.statusOf(host)));
  return statuses.some(({ verdict, vips }) => verdict === 'healthy' && vips[0]?.heldHere === true);
}

/** The findings that spoil the verdict of the members whose agents answer. */
async function readAlarms(site: Site, origin: number): Promise<readonly Alarm[]> {
  const atMs = monotonicMs() - origin;
  const statuses = await Promise.allSettled(site.members.map((host) => site.statusOf(host)));
  return statuses
    .flatMap((each) => (each.status === 'fulfilled' ? each.value.findings : []))
    .filter(({ severity }) => severity !== 'advice')
    .map(({ code, host, message }) => ({ atMs, code, message: `${host}: ${message}` }));
}
