/**
 * `holdfast local` on a worker host: what runs there reaches the API servers, whatever becomes of
 * the VIP, of the members and of single servers.
 */
import assert from 'node:assert/strict';
import { monotonicMs, until } from '../harness/clock.ts';
import type { TrafficReport } from '../harness/programs/traffic-child.ts';
import { type Scene, scenarios } from '../harness/scene.ts';
import { perServer, Traffic } from '../harness/traffic.ts';
import { WorkerHost } from '../harness/worker-host.ts';

const scenario = scenarios({ hosts: 3, members: 2, ipv6: true });
/** Slow enough that all clients fit in the accept queue if the listener stalls. */
const EVERY_MS = 50;
const loopback = { address: '127.0.0.1', port: 6443, everyMs: EVERY_MS };

interface Token {
  readonly token: string;
  readonly id: string;
}

async function newToken({ lab }: Scene): Promise<Token> {
  return (await lab.host('n1').json(['token', 'create', '--local'])) as Token;
}

function joinArgs({ cluster, lab }: Scene, token: string): readonly string[] {
  const member = lab.host('n1').address;
  return ['local', 'join', member, '--token', token, '--ca-hash', cluster.init.caHash];
}

async function worker(scene: Scene, ...args: readonly string[]): Promise<WorkerHost> {
  const { token } = await newToken(scene);
  await scene.lab.client.must([...joinArgs(scene, token), ...args]);
  const made = new WorkerHost(scene.lab.client);
  await made.start();
  return made;
}

/** Waits for answers to requests that begin from now on; returns all since the last `forget`. */
async function goesOn(traffic: Traffic): Promise<TrafficReport> {
  const since = monotonicMs();
  return until(
    async () => {
      const report = await traffic.report();
      return report.successes.filter(({ started }) => started > since).length > 20 && report;
    },
    { what: 'answers' },
  );
}

/** The servers that reply from now on. */
async function servedBy(traffic: Traffic): Promise<readonly string[]> {
  await traffic.forget();
  return [...perServer(await goesOn(traffic)).keys()].sort();
}

scenario('workers keep working without the VIP and without members', async (scene) => {
  const { lab, cluster } = scene;
  await using host = await worker(scene, '--catch-vip');
  await using byLoopback = await Traffic.start(lab.client, { ...loopback, streams: 2 });
  await using byVip = await scene.traffic({ everyMs: EVERY_MS, streams: 2 });
  await goesOn(byLoopback);
  await byLoopback.forget();
  const agents = cluster.running();

  for (const agent of agents) await agent.stopAgent();
  const reports = [await goesOn(byLoopback), await goesOn(byVip)];
  await host.stop();
  await Promise.all([byLoopback.stop(), byVip.stop()]);
  const urls = lab.vips.map((vip) => `line://${vip.includes(':') ? `[${vip}]` : vip}:6443/whoami`);
  const unaided = await lab.client.fetchAll(urls);
  await host.start();
  const restarted = await lab.client.fetchAll(urls);
  const { toldAt, problems } = await host.status();
  for (const agent of agents) await agent.startAgent();

  for (const { failures, streamEnds } of reports)
    assert.deepEqual([failures, streamEnds], [[], []]);
  assert.ok(!unaided.some(({ error }) => error === null), 'one that has ended catches nothing');
  assert.deepEqual(
    restarted.map(({ error }) => error),
    [null, null],
    'it serves from what it has stored',
  );
  assert.equal(toldAt, null);
  assert.match(problems.join(), /no member answers/);
});

scenario('a server that is killed, or hangs, costs no request', async (scene) => {
  const { lab } = scene;
  await using host = await worker(scene);
  const [gone, other] = [scene.server('n1'), scene.server('n2')];
  await using traffic = await Traffic.start(lab.client, loopback);

  await gone.setMode('refuse');
  // Its in-flight requests were lost.
  const since = monotonicMs();
  const { failures } = await goesOn(traffic);
  assert.deepEqual(
    failures.filter(({ started }) => started > since),
    [],
  );
  assert.deepEqual(await servedBy(traffic), ['n2']);
  assert.deepEqual(await host.servers(), { '10.77.0.11': false, '10.77.0.12': true });
  await gone.setMode('ok');
  await until(async () => (await servedBy(traffic)).includes('n1'), { what: 'n1 to be used' });
  await traffic.stop();

  await gone.setMode(500);
  await until(
    async () => {
      host.reload();
      const { ports } = await host.status();
      return ports[0]?.servers.some(({ answers, ready }) => answers && !ready);
    },
    { what: 'the members to tell that n1 is not ready' },
  );
  await using unready = await Traffic.start(lab.client, loopback);
  assert.deepEqual(await servedBy(unready), ['n2']);
  await gone.setMode('ok');

  await other.setMode('hang');
  const urls = Array.from({ length: 4 }, () => 'https://127.0.0.1:6443/whoami');
  const answers = await lab.client.fetchAll(urls);
  assert.deepEqual(
    answers.map(({ body, error }) => [body.trim(), error]),
    urls.map(() => ['n1', null]),
  );
  await other.setMode('ok');
});

scenario('connections to a host that is gone end, and find another server', async (scene) => {
  const { lab } = scene;
  await using host = await worker(scene);
  await until(
    async () => {
      // The members may still report a server's earlier state.
      host.reload();
      const { ports } = await host.status();
      return ports[0]?.servers.every(({ answers, ready }) => answers && ready);
    },
    { what: 'both servers to be used' },
  );
  await using traffic = await Traffic.start(lab.client, { ...loopback, everyMs: 0, streams: 4 });
  const served = async (by: readonly string[]): Promise<void> => {
    let last: readonly string[] = [];
    await until(
      async () => {
        const { openStreams, streamServers } = await traffic.report();
        last = [...new Set(streamServers)].sort();
        return openStreams === 4 && last.join() === by.join();
      },
      { what: `streams from ${by}`, saw: () => last },
    );
  };
  await served(['n1', 'n2']);

  await lab.switch.cut('n1');
  await served(['n2']);
});

scenario('a member that joins is learned, and its API server used', async (scene) => {
  const { lab, cluster } = scene;
  await using host = await worker(scene);
  assert.deepEqual(Object.keys(await host.servers()), ['10.77.0.11', '10.77.0.12']);
  await cluster.join(lab.host('n3'));
  await until(
    async () => {
      // This is how HAProxy's users ask for a reload.
      host.listener.signal('SIGUSR2');
      return Object.keys(await host.servers()).length === 3;
    },
    { what: 'the third server', saw: () => host.listener.log() },
  );
});

scenario('a worker token permits nothing else', async (scene) => {
  const { lab, cluster } = scene;
  const { client } = lab;
  await using host = await worker(scene);
  const { token, id } = await newToken(scene);
  const said = async (args: readonly string[]): Promise<string> => {
    const { code, stderr } = await client.cli(args);
    assert.equal(code, 1, stderr);
    assert.match(stderr, /^holdfast: [^\n]+\n$/);
    assert.ok(!stderr.includes(token.slice(token.indexOf('.'))), 'no secret is repeated');
    return stderr;
  };

  const asMember = [...cluster.joinArgs(client)].map((arg) =>
    arg === cluster.init.token ? token : arg,
  );
  assert.match(await said(asMember), /cannot be used to join/);
  assert.match(await said(joinArgs(scene, cluster.init.token)), /this is a join token/);
  assert.match(await said(joinArgs(scene, `${token.slice(0, -1)}!`)), /which looks like local-/);
  assert.match(await said(joinArgs(scene, 'local-aaaaaa.0123456789abcdef')), /does not know this/);
  await lab.host('n1').must(['token', 'revoke', id]);
  await until(async () => /was revoked/.test(await said(joinArgs(scene, token))), {
    what: 'the member to know that it was revoked',
  });

  const listed = (await lab.host('n1').json(['token', 'list'])) as { tokens: { id: string }[] };
  for (const each of listed.tokens.filter((known) => known.id.startsWith('local-'))) {
    await lab.host('n2').must(['token', 'revoke', each.id]);
  }
  await until(
    async () => {
      host.reload();
      return /was revoked/.test((await host.status()).problems.join());
    },
    { what: 'the listener to say that its token is over' },
  );
  const { error } = await client.fetch('line://127.0.0.1:6443/whoami');
  assert.equal(error, null, 'it serves what it knows');

  const renewed = joinArgs(scene, (await newToken(scene)).token);
  for (const [flags, catchesVip] of [
    [['--catch-vip'], true],
    [[], true],
    [['--no-catch-vip'], false],
  ] as const)
    assert.partialDeepStrictEqual(await client.json([...renewed, ...flags]), { catchesVip });
});
