/** Certificates that fail only on time do not stop a known member: it is known by its key. */
import assert from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { StatusDocument } from '../../../src/cluster/status/document.ts';
import { createRequest, issueNodeCertificate } from '../../../src/pki/issue.ts';
import { NODE_LIFE_MS } from '../../../src/pki/validity.ts';
import { until } from '../harness/clock.ts';
import type { Host } from '../harness/host.ts';
import { scenarios } from '../harness/scene.ts';

const scenario = scenarios({ ownClocks: true });
const DAY_MS = 24 * 60 * 60 * 1_000;

/** Replaces the host's certificate by one for the same key as the cluster signed it at `wallMs`. */
async function reissue(host: Host, wallMs: number): Promise<void> {
  const read = (name: string): string => readFileSync(join(host.dataDir, 'pki', name), 'utf8');
  const status = (await host.json(['status'])) as StatusDocument;
  const certificate = await issueNodeCertificate({
    ca: { certificate: read('ca.crt'), key: read('ca.key') },
    csr: await createRequest({ key: read('node.key'), name: host.name }),
    clusterId: status.cluster.id,
    nodeId: status.self.id,
    name: host.name,
    wallNowMs: wallMs,
  });
  writeFileSync(join(host.dataDir, 'pki', 'node.crt'), certificate);
}

scenario(
  'all certificates expired while the hosts were off: the VIP is served again',
  async (scene) => {
    const { lab, cluster } = scene;
    await Promise.all(lab.hosts.map((host) => host.stopAgent()));
    const longAgo = Date.now() - NODE_LIFE_MS - 30 * DAY_MS;
    for (const host of lab.hosts) await reissue(host, longAgo);

    await Promise.all(lab.hosts.map((host) => host.startAgent()));
    await cluster.settled();

    // An alarm is not certain: a voter may renew its certificate before any peer has seen it.
    await until(() => lab.hosts.every(({ agentLog }) => agentLog.includes('certificate.renewed')), {
      what: 'every host to renew its certificate',
    });
  },
);

scenario(
  'certificates of the future (a clock set back) are accepted by their keys',
  async (scene) => {
    const { lab, cluster } = scene;
    await Promise.all(lab.hosts.map((host) => host.stopAgent()));
    for (const host of lab.hosts) await reissue(host, Date.now() + 40 * DAY_MS);

    await Promise.all(lab.hosts.map((host) => host.startAgent()));

    await cluster.settled();
  },
);

scenario('cert renew replaces the certificate without a restart', async (scene) => {
  const { lab, cluster } = scene;
  for (const host of lab.hosts) await host.must(['cert', 'renew']);

  const status = await cluster.settled();

  for (const { name, certExpires } of status.members) {
    const leftMs = Date.parse(certExpires ?? '') - Date.now();
    assert.ok(leftMs > NODE_LIFE_MS - 2 * DAY_MS, `${name} until ${certExpires}`);
  }
});

scenario(
  'booting years in the past keeps the certificates, and the alarms clear',
  async (scene) => {
    const { lab, cluster } = scene;
    const certificates = (): string[] =>
      lab.hosts.map((host) => readFileSync(join(host.dataDir, 'pki', 'node.crt'), 'utf8'));
    const before = certificates();
    await Promise.all(lab.hosts.map((host) => host.stopAgent()));
    for (const host of lab.hosts) host.setWallClock((-5 * 365 * DAY_MS) / 1_000);

    await Promise.all(lab.hosts.map((host) => host.startAgent()));
    const { warnings } = await cluster.settled();

    assert.match(warnings.join(), /the clock of n\d is earlier than/);
    assert.match(warnings.join(), /the certificate of n\d is not-yet-valid/);
    const holder = await scene.holder();
    assert.match(holder.agentLog, /^\d{4}-\S+Z WARN +certificate.out-of-time .*not-yet-valid/m);
    assert.match((await holder.cli(['cert', 'renew'])).stderr, /not yet valid/);

    for (const host of lab.hosts) host.setWallClock(0);
    for (const host of lab.hosts) {
      await until(async () => !/certificate/.test((await cluster.status(host)).warnings.join()), {
        what: `the alarms of ${host.name} to clear`,
      });
    }
    assert.deepEqual(certificates(), before);
  },
);
