/**
 * The alerts that a real Prometheus raises: each in its own scenario, and in no other. promtool
 * tests those that take hours (test/monitoring.test.ts).
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { fileURLToPath } from 'node:url';
import { until } from '../harness/clock.ts';
import { endpoint, metric, metricsOf } from '../harness/endpoints.ts';
import { Forger } from '../harness/forger.ts';
import { moveTo } from '../harness/hand-over.ts';
import type { Host } from '../harness/host.ts';
import { Prometheus } from '../harness/prometheus.ts';
import { type Scene, scenarios } from '../harness/scene.ts';
import { must } from '../harness/shell.ts';
import { disableMemberRepair } from '../harness/spec.ts';

const everywhere = ['--http-listen', '0.0.0.0:7444'];
const withoutBpf = fileURLToPath(new URL('../harness/programs/without-bpf.ts', import.meta.url));
const dashboardFile = new URL('../../../packaging/monitoring/dashboard.json', import.meta.url);
const general = 'HoldfastDegraded';
let prometheus: Prometheus;

const scenario = scenarios({
  hosts: 4,
  disks: 'ext4',
  initArgs: everywhere,
  joinArgs: everywhere,
  prepare: async ({ lab }) => {
    prometheus = await Prometheus.start(lab);
  },
});

/** Three of the four vote, and one of those leads. */
async function another(role: 'voter' | 'learner', { cluster, lab }: Scene): Promise<Host> {
  const { members, self } = await cluster.settled();
  const found = members.find((member) => member.role === role && member.name !== self.name);
  assert.ok(found !== undefined, `there is no other ${role}`);
  return lab.host(found.name);
}

scenario('a healthy cluster has no alerts, and its metrics pass promtool', async (s) => {
  const holder = await s.holder();
  const { body } = await endpoint(holder, '/metrics');
  // The library's own names for what Node.js does.
  const ours = body.split('\n').filter((line) => !/^(?:# \w+ )?nodejs_/.test(line));
  assert.equal(await must(['promtool', 'check', 'metrics'], { input: ours.join('\n') }), '');

  const { members } = await s.cluster.status(holder);
  const own = members.find(({ name }) => name === holder.name)?.certExpires ?? '';
  const ends = metric(await metricsOf(holder), 'holdfast_certificate_expiry_timestamp_seconds');
  assert.equal(ends, Date.parse(own) / 1_000);
  await prometheus.fires();
});

interface Dashboard {
  readonly panels: readonly { title: string; targets: readonly { expr: string }[] }[];
}

scenario('each panel of the dashboard has something to show', async () => {
  const { panels } = JSON.parse(readFileSync(dashboardFile, 'utf8')) as Dashboard;
  for (const { title, targets } of panels) {
    for (const { expr } of targets) {
      const asked = expr
        .replaceAll(/\$(?:job|cluster)\b/g, '.*')
        .replaceAll('$__rate_interval', '5s');
      assert.doesNotMatch(asked, /\$/);
      await until(async () => (await prometheus.query(asked)).length > 0, {
        what: `something to show in "${title}"`,
        saw: () => asked,
      });
    }
  }
});

scenario('API servers are down: one, and then all', async ({ servers }) => {
  await servers[1]?.setMode('refuse');
  await prometheus.fires('HoldfastBackendDown', general);
  await Promise.all(servers.map((server) => server.setMode('refuse')));
  await prometheus.fires('HoldfastNoBackend', general);
});

scenario('etcd is down for all API servers: the alert names the check', async ({ servers }) => {
  await Promise.all(servers.map((server) => server.setMode('etcd-down')));
  await prometheus.fires('HoldfastBackendCheckFailing', general);
  assert.notDeepEqual(await prometheus.query('ALERTS{check="etcd"}'), []);
});

scenario('a full disk has no alert of its own, and fires the general one', async (scene) => {
  const { disk } = await another('voter', scene);
  await prometheus.fires();
  const traffic = await scene.traffic({ everyMs: 50 });
  disk.fill();
  await prometheus.fires(general);
  assert.equal((await prometheus.query('ALERTS{code="disk-unwritable"}')).length, 1);
  disk.makeRoom();
  await prometheus.fires();
  assert.deepEqual((await traffic.stop()).failures, []);
});

scenario("the workers' token expires soon, while the verdict is HEALTHY", async (scene) => {
  const holder = await scene.holder();
  const { id } = (await holder.json(['token', 'create', '--local', '--ttl', '72h'])) as {
    id: string;
  };
  await prometheus.fires('HoldfastAdvice');
  assert.equal((await prometheus.query('ALERTS{code="worker-token-expiring"}')).length, 1);
  await holder.must(['token', 'revoke', id]);
  await prometheus.fires();
});

scenario('one host is off, within the failure tolerance', async (scene) => {
  const { name } = await another('learner', scene);
  await scene.lab.switch.unplug(name);
  await prometheus.fires('HoldfastMemberMissing', general);
});

scenario('a voter is down, and returns without a capability', async (scene) => {
  await disableMemberRepair(scene);
  const voter = await another('voter', scene);
  await voter.killAgent();
  await prometheus.fires('HoldfastQuorumAtRisk', general);
  voter.agentWrapper = [process.execPath, withoutBpf];
  await voter.startAgent();
  await prometheus.fires('HoldfastGuardMissing', general);
  await voter.stopAgent();
  voter.agentWrapper = [];
  await voter.startAgent();
});

scenario('the hosts are partitioned, and the VIP has no holder', async ({ lab }) => {
  await lab.switch.partition(lab.hosts.map(({ name }) => [name]));
  await prometheus.fires('HoldfastAddressHeldByNobody', general);
});

scenario('Prometheus cannot scrape the holder, and then the VIP really fails', async (scene) => {
  const { lab, servers } = scene;
  const holder = await scene.holder();
  const rule = `ip daddr ${holder.address} tcp dport 7444 reject with tcp reset`;
  const chain = `chain output { type filter hook output priority 0; ${rule}; }`;
  const nft = ['ip', 'netns', 'exec', lab.client.namespace, 'nft'];
  await must([...nft, '-f', '-'], { input: `table ip blind { ${chain}; }\n` });
  try {
    await prometheus.fires('HoldfastTargetDown');
    await servers[1]?.setMode('refuse');
    await prometheus.fires('HoldfastTargetDown', 'HoldfastBackendDown', general);
    await servers[1]?.setMode('ok');
    await prometheus.fires('HoldfastTargetDown');
    await lab.switch.partition(lab.hosts.map(({ name }) => [name]));
    await prometheus.fires('HoldfastTargetDown', 'HoldfastAddressHeldByNobody', general);
  } finally {
    await must([...nft, 'delete', 'table', 'ip', 'blind']);
  }
});

scenario('a switch drops all ARP requests for the VIP', async (scene) => {
  const { lab } = scene;
  const successor = await another('voter', scene);
  const ports = lab.hosts.map(({ name }) => `"${name}"`).join(', ');
  const rule = `iifname { ${ports} } arp daddr ip ${lab.vip} drop`;
  const chain = `chain forward { type filter hook forward priority 1; ${rule}; }`;
  const nft = ['ip', 'netns', 'exec', lab.switchNamespace, 'nft'];
  await must([...nft, '-f', '-'], { input: `table bridge deaf { ${chain}; }\n` });
  try {
    await moveTo(successor);
    await prometheus.fires('HoldfastAddressNotReached', general);
  } finally {
    await must([...nft, 'delete', 'table', 'bridge', 'deaf']);
  }
});

// Runs last, because this alert lasts for 15 minutes.
scenario('a non-member claims the VIP', async ({ lab }) => {
  const forger = new Forger(lab.client);
  try {
    forger.claim(lab.vip, '02:aa:00:00:00:01');
    await prometheus.fires('HoldfastAddressContested', general);
  } finally {
    forger.stop();
  }
});
