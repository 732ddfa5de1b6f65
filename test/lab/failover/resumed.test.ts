/**
 * A paused guest returns after its VIPs have moved, and claims them with its old lease and grant.
 * Two voters, a witness and a learner, with the unit's capabilities. The VIPs are of both kinds and
 * both families.
 */
import assert from 'node:assert/strict';
import { after, before, type TestContext, test } from 'node:test';
import { asUnit } from '../harness/as-unit.ts';
import { cached } from '../harness/client-view.ts';
import { lasting, monotonicMs, until } from '../harness/clock.ts';
import type { Cluster } from '../harness/cluster.ts';
import type { Host } from '../harness/host.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { Observer } from '../harness/observer.ts';
import { shell } from '../harness/proxied-cluster.ts';
import { formSeeded } from '../harness/seeded-services.ts';
import { untilStatus } from '../harness/service.ts';
import { SERVICE_PORT, seededPool, serveOnEachHost } from '../harness/service-cluster.ts';
import { changeSpec } from '../harness/spec.ts';
import { keepClaiming, sendStaleClaims } from '../harness/stale-claims.ts';
import { Traffic } from '../harness/traffic.ts';

const kept = ['10.77.0.200', 'fd77::200'];
const released = ['10.77.0.210', 'fd77::210'];
const services = [...kept, ...released];
/** After a claim: the end of its announcements, also of those that the budget has delayed. */
const BURST_OVER_MS = 5_000;
/** After a claim: just before the first periodic announcement, which repairs any cache. */
const REFRESH_MS = 11_500;

let lab: Lab;
let cluster: Cluster;
let observer: Observer;
const clients = new Map<string, Traffic>();

before(async () => {
  lab = await createLab({ hosts: 4, ipv6: true });
  for (const host of lab.hosts) host.agentWrapper = asUnit([host.directory]);
  await serveOnEachHost(lab);
  const pools = [seededPool('kept', kept, 'keep'), seededPool('strict', released, 'release')];
  const seed = {
    pools: pools.flatMap((it) => it.pools),
    allocations: pools.flatMap((it) => it.allocations),
  };
  cluster = await formSeeded(lab, { ...seed, timing: 'wan' }, [lab.host('n2')]);
  await cluster.join(lab.host('n3'), lab.host('n1'), ['--role', 'witness']);
  await cluster.settled();
  await cluster.join(lab.host('n4'), lab.host('n1'));
  await changeSpec({ lab, cluster }, (spec) => {
    spec.memberRepair = { enabled: false };
    spec.vips = lab.vips.map((address) => ({ address }));
  });
  await cluster.settled();
  // Like a router, the client believes every reply.
  await shell(lab.client, 'sysctl -qw net.ipv4.neigh.eth0.locktime=0');
  observer = await Observer.start(lab, [...lab.vips, ...services], 25);
  for (const address of [...lab.vips, ...services]) {
    const target = { address, port: SERVICE_PORT, everyMs: 40 };
    clients.set(address, await Traffic.start(lab.client, target));
  }
});
after(() => lab?.close());

interface Move {
  readonly vip: string;
  readonly holder: Host;
  readonly at: number;
}

async function leader(): Promise<Host> {
  return lab.host((await cluster.settled()).self.name);
}

function otherVoter({ name }: Host): Host {
  return lab.host(name === 'n1' ? 'n2' : 'n1');
}

/** Stops the host until its VIPs have moved and been announced. Its agent stays paused. */
async function pause(t: TestContext, host: Host): Promise<readonly Move[]> {
  for (const vip of clients.keys()) await observer.waitForHolder(vip);
  const vips = [...clients.keys()].filter((vip) => observer.holder(vip) === host.name);
  host.pauseAgent();
  t.after(() => host.resumeAgent());
  await lab.switch.cut(host.name);
  const moves = await Promise.all(
    vips.map(async (vip): Promise<Move> => {
      const name = await observer.waitForHolder(vip, (it) => it !== host.name);
      return { vip, holder: lab.host(name), at: monotonicMs() };
    }),
  );
  await lasting(BURST_OVER_MS);
  await lab.switch.heal();
  return moves;
}

/** Misleads the client about the VIPs, and lets the agent run again. */
async function resumeWithReplies(host: Host, moves: readonly Move[]): Promise<number> {
  const vips = moves.map(({ vip }) => vip);
  sendStaleClaims(host, vips, lab.client);
  const macs = await Promise.all(vips.map((vip) => cached(lab.client, vip)));
  assert.deepEqual(new Set(macs), new Set([host.mac]));
  const resumedAt = monotonicMs();
  host.resumeAgent();
  return resumedAt;
}

/** Each holder announces ahead of its refresh, serves the client, and is the only one since. */
async function assertRepaired(
  t: TestContext,
  moves: readonly Move[],
  since: number,
): Promise<void> {
  // Time for a second move to show.
  await lasting(2_000);
  const late: string[] = [];
  for (const { vip, holder, at } of moves) {
    const announced = await until(
      async () =>
        (await observer.report(vip)).records.find(
          (it) => it.at > since && it.kind === 'announce' && it.host === holder.name,
        ),
      { what: `${holder.name} to announce ${vip}` },
    );
    const served = await until(
      async () =>
        (await clients.get(vip)?.report())?.successes.find(
          ({ started, server }) => started > announced.at && server === holder.name,
        ),
      { what: `${holder.name} to serve ${vip}` },
    );
    const [announcedMs, servedMs] = [announced, served].map((it) => Math.round(it.at - since));
    t.diagnostic(`${vip}: announced after ${announcedMs} ms, served after ${servedMs} ms`);
    if (announced.at >= at + REFRESH_MS) late.push(vip);
    assert.equal(await cached(lab.client, vip), holder.mac);
    const { records } = await observer.report(vip);
    const answers = records.filter((it) => it.at > since && it.kind === 'answer');
    assert.deepEqual(new Set(answers.map(({ host }) => host)), new Set([holder.name]), vip);
  }
  assert.deepEqual(late, [], 'not announced before the refresh');
}

test('a client that got the replies of a resumed leader returns to the holder', async (t) => {
  const former = await leader();
  const moves = await pause(t, former);
  assert.equal(moves.length, clients.size);
  assert.ok(
    moves.some(({ holder }) => holder.name === 'n4'),
    'a follower has taken a VIP',
  );
  await assertRepaired(t, moves, await resumeWithReplies(former, moves));
});

test('so does a client that got the replies of a resumed follower', async (t) => {
  const former = lab.host('n4');
  const moves = await pause(t, former);
  assert.ok(moves.length > 0);
  await assertRepaired(t, moves, await resumeWithReplies(former, moves));
});

test('the announcements of a resumed leader move no VIP, and raise no alarm', async (t) => {
  await lab.host('n4').stopAgent();
  const former = await leader();
  const holder = otherVoter(former);
  await former.must(['member', 'drain', holder.name]);
  for (const vip of services) await observer.waitForHolder(vip, (it) => it === former.name);
  await holder.must(['member', 'undrain', holder.name]);
  const moves = await pause(t, former);
  assert.equal(moves.length, clients.size);
  const { term } = (await cluster.status(holder)).cluster;
  const since = monotonicMs();
  // Its agent stays paused, so the frames are the only evidence of its return.
  sendStaleClaims(former, [...clients.keys()]);
  await assertRepaired(t, moves, since);
  former.resumeAgent();
  const status = await cluster.settled();
  assert.equal(status.cluster.term, term);
  assert.doesNotMatch(status.warnings.join('\n'), /claim/);
});

test('claims that go on drive the holder out, and every member says DOWN', async () => {
  const holder = await leader();
  const other = otherVoter(holder);
  await holder.must(['member', 'drain', other.name]);
  using _claims = keepClaiming(other, [lab.vip]);
  await until(() => observer.holder(lab.vip) === null, { what: 'the release' });
  await untilStatus(holder, 'DOWN', ({ verdict }) => verdict === 'down');
  for (const host of [other, lab.host('n3')]) {
    const isDown = async (): Promise<boolean> =>
      /^DOWN.*claims \S+ as well/s.test((await host.cli(['status'])).stdout);
    await until(isDown, { what: `DOWN on ${host.name}` });
  }
});
