/** API servers that pass a plain health check while their clients fail. */
import assert from 'node:assert/strict';
import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { createCa, type KeyPair } from '../../unit/lb/api-certificates.ts';
import { ApiServer, apiServerPort } from '../harness/api-server.ts';
import { until } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import { endpoint } from '../harness/endpoints.ts';
import type { Host } from '../harness/host.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { untilHealthy, untilWarning } from '../harness/service.ts';
import { changeSpec } from '../harness/spec.ts';

const [ca, otherCa] = [await createCa(), await createCa()];
const servers = new Map<Host, ApiServer>();

let lab: Lab;
let cluster: Cluster;
let voters: readonly Host[];
let n3: Host;
let names: readonly string[];
let caFile: string;

before(async () => {
  lab = await createLab({ hosts: 4 });
  [voters, n3] = [lab.hosts.slice(0, 3), lab.host('n3')];
  names = [lab.vip, ...voters.map(({ address }) => address)];
  mkdirSync(join(lab.directory, 'pki'));
  caFile = join(lab.directory, 'pki', 'ca.crt');
  writeFileSync(caFile, ca.certificate);
  await serve(voters, await ca.issue(names));
  cluster = await Cluster.form(lab, { members: 3 });
  await cluster.join(lab.host('n4'), lab.host('n1'), ['--role', 'speaker']);
});
after(() => lab?.close());

async function serve(hosts: readonly Host[], pair: KeyPair): Promise<void> {
  for (const host of hosts) await servers.get(host)?.stop();
  for (const server of await ApiServer.startAll(hosts, apiServerPort, pair))
    servers.set(server.host, server);
}

/** Waits until a client that verifies certificates gets only these replies from the VIP. */
async function untilClientGets(expected: string): Promise<void> {
  const url = `https://${lab.vip}:${apiServerPort}/whoami`;
  const curl = `curl -s --noproxy '*' --max-time 5 --cacert ${caFile} ${url} || echo error$?`;
  let seen = '';
  const matches = async (): Promise<boolean> => {
    const { stdout } = await lab.client.exec(['sh', '-c', `for i in $(seq 15); do ${curl}; done`]);
    seen = [...new Set(stdout.trim().split('\n'))].sort().join();
    return seen === expected;
  };
  await until(matches, { everyMs: 300, what: `replies from ${expected}`, saw: () => seen });
}

async function untilAllSay(verdict: string, pattern: RegExp): Promise<void> {
  for (const host of lab.hosts) assert.equal((await untilWarning(host, pattern)).verdict, verdict);
}

test('a server with a bad certificate gets no clients, and every member names it', async () => {
  await untilClientGets('n1,n2,n3');
  const cases = [
    [await ca.issue(names, -1), 'expired at'],
    [await ca.issue([n3.address]), `lacks ${lab.vip}`],
    [await otherCa.issue(names), 'is from another CA'],
  ] as const;
  for (const [pair, problem] of cases) {
    await serve([n3], pair);
    await untilAllSay('degraded', new RegExp(`^backend n3 .* is down: its certificate ${problem}`));
    await untilClientGets('n1,n2');
  }
});

test('a certificate that expires soon is a warning', async () => {
  await serve([n3], await ca.issue(names, 10));
  await untilClientGets('n1,n2,n3');
  await untilHealthy(lab.hosts);
  await untilWarning(lab.host('n1'), /^the certificate of the API server n3 expires at/);
  const { body } = await endpoint(lab.host('n1'), '/metrics');
  assert.match(body, /^holdfast_findings\{code="api-certificate-expiring"/m);
});

test('if all have expired, none is taken out, and every member names the VIP', async () => {
  await serve(voters, await ca.issue(names, -1));
  for (const { name } of voters) {
    const pattern = `^backend ${name} .* is degraded: its certificate expired .* of ${lab.vip}:`;
    await untilAllSay('degraded', new RegExp(pattern));
  }
  // The exit code for a certificate that fails verification.
  await untilClientGets('error60');
  await serve(voters, await ca.issue(names));
  await untilHealthy(lab.hosts);
});

test('checks that get 401 make every member DEGRADED', async () => {
  for (const server of servers.values()) await server.setMode(401);
  await untilAllSay('degraded', /cannot see the readiness of n\d, n\d, n\d/);
  for (const server of servers.values()) await server.setMode('ok');
  await untilHealthy(lab.hosts);
});

test("every member names the one that lacks the check's files", async () => {
  const hide = `mount -t tmpfs tmpfs ${join(lab.directory, 'pki')}; exec "$@"`;
  await n3.stopAgent();
  n3.agentWrapper = ['unshare', '--mount', 'sh', '-ec', hide, 'sh'];
  await n3.startAgent();
  await untilHealthy(lab.hosts);
  await changeSpec({ lab, cluster }, ({ frontends }) => {
    for (const { healthCheck } of frontends as { healthCheck: object }[])
      Object.assign(healthCheck, { caFile, trust: undefined });
  });
  await untilAllSay(
    'degraded',
    /^n3 cannot run the health check of kube-apiserver .*ENOENT.*ca.crt/,
  );
});
