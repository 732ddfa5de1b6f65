/**
 * The longest event-loop turn of an agent under a large spec, in CPU time, per operation.
 *
 *   node bench/large-spec/main.ts [FRONTENDS [BACKENDS [DATA_PATH [SCHEDULER]]]]
 */
import assert from 'node:assert/strict';
import { defaultHttpPort } from '../../src/config/endpoint.ts';
import { lasting, until } from '../../test/lab/harness/clock.ts';
import { Cluster } from '../../test/lab/harness/cluster.ts';
import { createLab } from '../../test/lab/harness/lab.ts';
import { SpecDraft } from '../../test/lab/harness/spec.ts';

const [count = '1024', size = '16', dataPath = 'nftables', scheduler = 'round-robin'] =
  process.argv.slice(2);
const SERVE = `for (let port = 5000; port < 5256; port++) require('node:net')
  .createServer((socket) => socket.on('error', () => undefined).end('served')).listen(port)`;
/** For work that an operation leaves behind. */
const SETTLE_MS = 1_500;

const meter = new URL('turn-meter.mjs', import.meta.url);
process.env.NODE_OPTIONS = `${process.env.NODE_OPTIONS ?? ''} --import=${meter}`;

await using lab = await createLab({ hosts: 2 });
const [host, server] = [lab.host('n1'), lab.host('n2')];
const servers = server.spawn([process.execPath, '-e', SERVE], { log: 'servers' });
const cluster = await Cluster.initialise(lab, host, [], 'auto');
await cluster.join(server);
await cluster.settled();
const draft = await SpecDraft.read({ lab, cluster });

async function measure(what: string, operation: () => Promise<unknown>): Promise<void> {
  const offsets = lab.hosts.map(({ agent }) => agent.log().length);
  await operation();
  await lasting(SETTLE_MS);
  const [leader, follower] = lab.hosts.map(({ agent }, index) => {
    const lines = agent
      .log()
      .slice(offsets[index])
      .matchAll(/^turn-cpu-ms (\d+)/gm);
    return Math.max(0, ...[...lines].map(([, ms]) => Number(ms))) || 'under 10';
  });
  console.log(`${what.padEnd(20)} leader ${leader} ms, follower ${follower} ms`);
}

function apply(lastWeight: number): Promise<void> {
  return draft.change((spec) => {
    spec.frontends = Array.from({ length: Number(count) }, (_, index) => {
      const weight = index === Number(count) - 1 ? lastWeight : 1;
      const backends = Array.from({ length: Number(size) }, (_, at) => ({
        address: server.address,
        port: 5_000 + at,
        weight,
      }));
      const common = { vip: lab.vip, dataPath, scheduler, healthCheck: { type: 'tcp' } };
      return { ...common, name: `f${index}`, port: 10_000 + index, backends: { static: backends } };
    });
  });
}

function lastFrontendReplies(reply: string): Promise<unknown> {
  const ask = `timeout 2 cat < /dev/tcp/${lab.vip}/${9_999 + Number(count)}`;
  const replies = async (): Promise<boolean> =>
    (await lab.client.exec(['bash', '-c', ask])).stdout === reply;
  return until(replies, {
    what: 'the last frontend',
    everyMs: 500,
    saw: () => host.agent.log().slice(-2_000),
  });
}

async function get(path: string): Promise<void> {
  const url = `http://127.0.0.1:${defaultHttpPort}${path}`;
  assert.equal((await host.exec(['curl', '-fsS', '-o', '/dev/null', url])).code, 0);
}

try {
  await measure('apply', () => apply(1));
  await measure('backends come up', () => lastFrontendReplies('served'));
  await measure('apply one change', () => apply(2));
  await measure('status', () => host.cli(['status']));
  await measure('get spec', () => host.json(['get', 'spec']));
  await measure('metrics', () => get('/metrics'));
  await measure('status page', () => get('/'));
  await measure('all backends fail', () => servers.stop().then(() => lasting(10_000)));
} finally {
  console.log(
    host.agent
      .log()
      .match(/^.* (node\.timing|vip\.\w+|lb\.not-forwarded) .*$/gm)
      ?.join('\n'),
  );
  await host.stopAgent();
}
