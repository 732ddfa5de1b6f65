/** `maintain` and `status` while the Kubernetes CA is rotated, with the reasons of real checks. */
import assert from 'node:assert/strict';
import { X509Certificate } from 'node:crypto';
import { once } from 'node:events';
import { createServer } from 'node:https';
import type { AddressInfo } from 'node:net';
import { test } from 'node:test';
import { defaultHealthCheck } from '../../../src/cluster/spec/defaults.ts';
import { defaultSpec, specToDocument } from '../../../src/cluster/spec/document.ts';
import { backendFaults } from '../../../src/cluster/status/backend-warnings.ts';
import type { StatusDocument } from '../../../src/cluster/status/document.ts';
import type { LocalFacts } from '../../../src/cluster/status/local-facts.ts';
import { certificateProblems, summarizeCertificate } from '../../../src/lb/health/certificates.ts';
import { createProber } from '../../../src/lb/health/probe.ts';
import { createCa, type KeyPair } from '../lb/api-certificates.ts';
import { ManualClock } from '../lb/manual-clock.ts';
import { healthy } from './documents.ts';
import { command } from './world.ts';

const vip = '10.0.0.100';
const [oldCa, newCa] = [await createCa(), await createCa()];
const [before, after] = [await oldCa.issue([vip]), await newCa.issue([vip])];
const spec = defaultSpec({
  vips: [{ address: vip, interface: null }],
  vipPort: 6443,
  backendPort: 6443,
  frontends: [],
});

/** Why a check without a CA counts the first renewed server as down. */
function comparedReason(): string {
  const server = ({ certificate }: KeyPair) => ({
    acceptsTcp: true,
    certificate: summarizeCertificate(new X509Certificate(certificate), {
      vip,
      isVerified: false,
      wallNowMs: Date.now(),
    }),
  });
  return certificateProblems([before, before, after].map(server))[2]?.reason ?? '';
}

/** Why a check that trusts only the old CA does. */
async function verifiedReason(): Promise<string> {
  await using server = createServer({ cert: after.certificate, key: after.key });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  const prober = createProber(
    { ...defaultHealthCheck, caFile: '/ca.crt' },
    { clock: new ManualClock(), readFile: async () => oldCa.certificate },
  );
  const target = { address: '127.0.0.1', port: (server.address() as AddressInfo).port };
  return (await prober(target, new AbortController().signal, 'new connection')).reason;
}

/** The status in which n3's API server is down for this reason. */
function statusWith(reason: string): StatusDocument {
  const frontends = healthy.frontends.map((frontend) => ({
    ...frontend,
    backends: frontend.backends.map((it) => (it.state === 'down' ? { ...it, reason } : it)),
  }));
  return { ...healthy, frontends };
}

/** What `maintain n3 --end` prints until that server is up. */
async function printedByEnd(reason: string): Promise<string> {
  let polls = 0;
  const agent = {
    status: async () => (++polls < 10 ? statusWith(reason) : { ...healthy, frontends: [] }),
    getSpec: async () => specToDocument({ clusterName: 'prod', revision: 1, spec }),
    applySpec: async () => ({ revision: 1, changed: false, changes: [] }),
    setMember: async () => ({ name: 'n3', changed: true }),
  };
  const { code, err } = await command(['maintain', 'n3', '--end'], { agent });
  assert.equal(code, 0, err);
  return err;
}

async function remedies(reason: string): Promise<readonly string[]> {
  const status = statusWith(reason);
  const agent = { status: async () => status };
  let minutes = 0;
  const refusal = await command(['maintain', 'n1'], { agent, now: () => 60_000 * minutes++ });
  const [finding] = backendFaults({ frontends: status.frontends } as unknown as LocalFacts, spec);
  return [await printedByEnd(reason), refusal.err, finding?.remedy ?? ''];
}

test('the remedies name caFile if the servers are compared with each other', async () => {
  for (const remedy of await remedies(comparedReason()))
    assert.match(remedy, /both CAs in healthCheck\.caFile/);
});

test('they also name `kubernetes connect` if the check verifies certificates', async () => {
  for (const remedy of await remedies(await verifiedReason()))
    assert.match(remedy, /both CAs in healthCheck\.caFile.*kubernetes connect/);
});

test('they name neither for a server that is down for another reason', async () => {
  for (const remedy of await remedies('connect refused')) assert.doesNotMatch(remedy, /caFile/);
});
