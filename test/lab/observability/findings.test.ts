/** Findings about the control plane, compared on all members with what a client gets. */
import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import type { DoctorDocument } from '../../../src/cli/doctor/check.ts';
import { createCa } from '../../../src/pki/issue.ts';
import { createCa as createApiCa } from '../../unit/lb/api-certificates.ts';
import { ApiServer, apiServerPort } from '../harness/api-server.ts';
import { asUnit } from '../harness/as-unit.ts';
import { until } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import { untilCleared, untilFinding } from '../harness/findings.ts';
import type { Host } from '../harness/host.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { shell } from '../harness/proxied-cluster.ts';

const DAY_MS = 86_400_000;
const name = 'api.example';

let lab: Lab;
let n1: Host;
let apiCaFile: string;

// Three voters and a speaker. Their CA has 20 days left, and only n1's API server names the VIP.
before(async () => {
  lab = await createLab({ hosts: 4 });
  n1 = lab.host('n1');
  const file = (base: string, contents: string): string => {
    writeFileSync(join(lab.directory, base), contents);
    return join(lab.directory, base);
  };
  const apiCa = await createApiCa();
  apiCaFile = file('api-ca.crt', apiCa.certificate);
  for (const host of lab.hosts) host.agentWrapper = asUnit([host.directory]);
  for (const host of lab.hosts.slice(0, 3)) {
    const pair = await apiCa.issue(host === n1 ? [name, lab.vip] : [name]);
    await ApiServer.startAll([host], apiServerPort, pair);
  }
  const parent = await createCa({ clusterName: 'old', wallNowMs: Date.now() - 3_630 * DAY_MS });
  const ca = [
    '--ca-cert',
    file('ca.crt', parent.certificate),
    '--ca-key',
    file('ca.key', parent.key),
  ];
  const cluster = await Cluster.form(lab, { members: 3, initArgs: ca });
  await cluster.join(lab.host('n4'), n1, ['--role', 'speaker']);
});
after(() => lab?.close());

/** The servers that answer a client which verifies their certificates by name. */
async function servers(): Promise<string> {
  const resolve = `--resolve ${name}:${apiServerPort}:${lab.vip}`;
  const curl = `curl -s --noproxy '*' -m 0.5 --cacert ${apiCaFile} ${resolve}`;
  const request = `${curl} https://${name}:${apiServerPort}/whoami || echo failed`;
  const replies = await shell(lab.client, `for i in $(seq 12); do ${request}; echo; done`);
  return [...new Set(replies.match(/\bn\d\b|failed/g))].sort().join();
}

function untilServers(expected: RegExp): Promise<boolean> {
  let seen = '';
  const matches = async (): Promise<boolean> => {
    seen = await servers();
    return expected.test(seen);
  };
  return until(matches, { what: `replies like ${expected}`, saw: () => seen });
}

test('API servers stay in service if only one certificate has the VIP', async () => {
  const pattern = /the API server n3 stays in service, but its certificate lacks 10.77.0.100/;
  await untilFinding(lab.hosts, 'healthy', 'api-certificate-name', pattern);
  await untilServers(/^n1,n2,n3$/);
});

test('a CA that expires soon needs rotate-ca, and a token of workers is named too', async () => {
  await n1.must(['token', 'create', '--local', '--ttl', '7200h']);
  await untilFinding(lab.hosts, 'healthy', 'worker-token-expiring', /token create --local/);
  const statuses = await untilFinding(lab.hosts, 'healthy', 'ca-expiring', /cert rotate-ca/);
  for (const { warnings } of statuses) assert.doesNotMatch(warnings.join(), /cert renew/);
  const { checks } = JSON.parse((await n1.cli(['doctor', '-o', 'json'])).stdout) as DoctorDocument;
  const hints = checks.flatMap((it) => (it.name === 'certificate' && it.hint) || []);
  assert.deepEqual([...new Set(hints)], ['holdfast cert rotate-ca']);

  await n1.must(['cert', 'rotate-ca']);
  await untilCleared(lab.hosts, 'ca-expiring');
  await untilServers(/^n1,n2,n3$/);
});
