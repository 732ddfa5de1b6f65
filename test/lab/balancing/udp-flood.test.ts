/** A DNS frontend on a host that does not forward, whose clients use a new port for each query. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { fileURLToPath } from 'node:url';
import { carriedBy } from '../harness/agent-view.ts';
import { until } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import { createLab } from '../harness/lab.ts';
import { changeSpec } from '../harness/spec.ts';

const child = [process.execPath, fileURLToPath(new URL('udp-flood-child.ts', import.meta.url))];
const PORT = 53;
/** More than the proxy has room for. */
const QUERIES = 8_000;

test('800 queries a second from new ports are answered, and a slow flow stays', async () => {
  await using lab = await createLab({ hosts: 3, forwards: false });
  const [voter, ...servers] = [lab.host('n1'), lab.host('n2'), lab.host('n3')] as const;
  for (const host of servers) host.spawn([...child, 'serve', host.name, `${PORT}`], { log: 'dns' });
  const cluster = await Cluster.initialise(lab, voter);
  await changeSpec({ lab, cluster }, (spec) => {
    const backends = { static: servers.map(({ address }) => ({ address, port: PORT })) };
    spec.frontends = [{ name: 'dns', vip: lab.vip, port: PORT, protocol: 'udp', backends }];
  });
  await carriedBy(voter, 'proxy');
  const flood = async (count: number): Promise<{ lost: number; slowReplies: string[] }> => {
    const argv = [...child, 'flood', lab.vip, `${PORT}`, `${count}`];
    return JSON.parse((await lab.client.exec(argv, { timeoutMs: 120_000 })).stdout);
  };
  await until(async () => (await flood(2)).lost === 0, { what: 'both servers to answer' });

  const { lost, slowReplies } = await flood(QUERIES);

  assert.equal(lost, 0);
  assert.match(slowReplies.join(), /^n[23] \d+$/, 'one server sees one port throughout');
});
