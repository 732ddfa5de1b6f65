/** During `kubeadm init` one member has the only API server, and is its client through the VIP. */
import { test } from 'node:test';
import { carriedBy } from '../harness/agent-view.ts';
import { ApiServer, apiServerPort } from '../harness/api-server.ts';
import { until } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import type { Fetched } from '../harness/host.ts';
import { createLab } from '../harness/lab.ts';

test('the member with the only API server reaches it through a VIP held elsewhere', async () => {
  await using lab = await createLab();
  const cluster = await Cluster.form(lab);
  const holder = lab.host((await cluster.settled()).self.name);
  await ApiServer.startAll(lab.hosts.filter((host) => host !== holder).slice(0, 1));
  await carriedBy(holder, 'relay');
  for (const host of [lab.client, ...lab.hosts]) {
    let last: Fetched | undefined;
    await until(
      async () => {
        last = await host.fetch(`https://${lab.vip}:${apiServerPort}/readyz`);
        return last.status === 200;
      },
      { what: `an answer on ${host.name}`, saw: () => last },
    );
  }
});
