/** A VIP without a frontend, in front of the operator's own HAProxy on port 6443. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ApiServer, apiServerPort } from '../harness/api-server.ts';
import { until } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import { metric, metricsOf } from '../harness/endpoints.ts';
import { startHaproxy } from '../harness/haproxy.ts';
import type { Host } from '../harness/host.ts';
import { createLab } from '../harness/lab.ts';

const SERVER_PORT = 16_443;

async function untilStatus(host: Host, pattern: RegExp): Promise<RegExpExecArray> {
  let seen = '';
  const match = async (): Promise<RegExpExecArray | undefined> => {
    seen = (await host.cli(['status'])).stdout.replace(/\s+/g, ' ');
    return pattern.exec(seen) ?? undefined;
  };
  return until(match, { everyMs: 500, what: `${pattern} on ${host.name}`, saw: () => seen });
}

test("the remedy ends the finding, and leaves all clients to the holder's HAProxy", async (t) => {
  const lab = await createLab({});
  t.after(() => lab.close());
  await ApiServer.startAll(lab.hosts, SERVER_PORT);
  const cluster = await Cluster.form(lab, {});
  const first = lab.host('n1');
  // Before any server answers, so that no health check has ended the wait for the first one.
  await first.must(['frontend', 'remove', 'kube-apiserver', '--yes']);
  // Each has only its own host's server, so a reply shows which HAProxy the client has reached.
  const proxies = lab.hosts.map((host) => startHaproxy([host], host, apiServerPort, SERVER_PORT));

  const remedy = /^DEGRADED.*`holdfast (frontend add [^`]*)`, with `([^`]*)` if your own/;
  const [, command, flag] = await untilStatus(first, remedy);
  await first.must(`${command} ${flag}`.split(' '));
  for (const host of lab.hosts) await untilStatus(host, /^HEALTHY(?!.*no frontend)/);
  assert.equal(metric(await metricsOf(first), 'holdfast_frontend_up'), 1);

  const { vips } = await cluster.status(first);
  const urls = Array.from({ length: 12 }, () => `https://${lab.vip}:${apiServerPort}/whoami`);
  const replies = await lab.client.fetchAll(urls);
  assert.deepEqual([...new Set(replies.map(({ body }) => body?.trim()))], [vips[0]?.holder]);

  // Without health checks, the other members' connections to the VIP still show an outage.
  for (const proxy of proxies) proxy.signalGroup('SIGKILL');
  await untilStatus(first, /^(DEGRADED|DOWN).*port 6443 refused/);
});
