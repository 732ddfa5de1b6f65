/** Which unknown peers a member accepts, and which CAs a joiner or a worker accepts. */
import assert from 'node:assert/strict';
import { X509Certificate } from 'node:crypto';
import { test } from 'node:test';
import { systemClock } from '../../../src/base/clock.ts';
import { certificateSigner, loadCa } from '../../../src/pki/ca.ts';
import {
  type Endorser,
  endorsementOf,
  MAX_ENDORSEMENT_LINKS,
} from '../../../src/pki/endorsement.ts';
import { caHashOf, parseCertificates } from '../../../src/pki/inspect.ts';
import {
  createCa,
  createKey,
  createRequest,
  issueNodeCertificate,
  type KeyedCertificate,
  requestKeyHash,
} from '../../../src/pki/issue.ts';
import { judgeByCaHash } from '../../../src/rpc/join/judge.ts';
import { judgeClient, type MembershipStatus } from '../../../src/rpc/tls/peer-identity.ts';

const wallNowMs = Date.now();
const caOptions = { clusterName: 'test', wallNowMs };
const pem = await createCa(caOptions);
const ca = loadCa({ ...pem, wallNowMs });

interface Node extends Endorser {
  readonly publicKeyHash: string;
  readonly certificate: string;
}

async function admitted(
  id: string,
  by?: Node,
  joinsAs: 'voter' | 'witness' | 'speaker' = 'voter',
): Promise<Node> {
  const key = createKey();
  const csr = await createRequest({ key, name: id });
  const publicKeyHash = await requestKeyHash(csr);
  const signer = certificateSigner(
    ca,
    systemClock(),
    by && { endorser: by, checkClock: () => undefined },
  );
  const certificate = await signer.sign({
    csr,
    clusterId: 'c',
    nodeId: id,
    name: id,
    admits: { publicKeyHash, joinsAs },
  });
  const endorsement = endorsementOf(new X509Certificate(certificate));
  return { id, key, publicKeyHash, certificate, endorsement };
}

async function renewed(node: Node, issuer: KeyedCertificate = pem): Promise<Node> {
  const csr = await createRequest({ ...node, name: node.id });
  const names = { clusterId: 'c', nodeId: node.id, name: node.id };
  return {
    ...node,
    certificate: await issueNodeCertificate({ ...names, ca: issuer, csr, wallNowMs }),
  };
}

const a = await admitted('a');
const b = await admitted('b', a);

/** As a member that knows only the voter `a` and `others` decides. */
function verdict({ certificate }: Node, others: Record<string, MembershipStatus> = {}): string {
  const known: Record<string, MembershipStatus> = {
    a: { kind: 'member', role: 'voter', publicKeyHash: a.publicKeyHash },
    ...others,
  };
  const judged = judgeClient(
    new X509Certificate(certificate),
    { clusterId: 'c', authorities: ca.authorities, wallNowMs },
    (id) => known[id] ?? { kind: 'unknown' },
  );
  return judged.ok ? 'accepted' : judged.reason;
}

test('a member that does not know a speaker yet refuses it', async () => {
  const speaker = await admitted('s', a, 'speaker');
  assert.equal(verdict(speaker), 'not-a-member');
  assert.equal(verdict(await renewed(speaker)), 'not-a-member');
});

test('a CA signature alone admits no unknown id', async () => {
  const x = await admitted('x');
  assert.equal(verdict(x), 'not-a-member');
});

test('the longest endorsement survives renewal under a CA that the verifier lacks', async () => {
  let last = a;
  for (let link = 0; link < MAX_ENDORSEMENT_LINKS; link++) {
    last = await admitted(String(link).padStart(16, '0'), last);
  }
  const rotated = await createCa({ ...caOptions, predecessor: pem });

  assert.equal(verdict(await renewed(last, rotated)), 'accepted');
  assert.equal(verdict(await renewed(a, rotated)), 'accepted');
  assert.equal(verdict(await admitted('beyond', last)), 'not-a-member');
});

test('removed members, witnesses and impostors cannot endorse', async () => {
  const witness = await admitted('w', a, 'witness');
  const { publicKeyHash } = witness;
  const w: MembershipStatus = { kind: 'member', publicKeyHash, role: 'witness' };
  const promoted = { ...witness, endorsement: witness.endorsement.replace(':0:', ':1:') };

  assert.equal(verdict(witness), 'accepted');
  assert.equal(verdict(await admitted('x', b), { b: { kind: 'removed' } }), 'not-a-member');
  assert.equal(verdict(await admitted('x', witness), { w }), 'not-a-member');
  for (const endorser of [witness, promoted, await admitted('a'), { ...b, id: 'alias' }]) {
    assert.equal(verdict(await admitted('x', endorser)), 'not-a-member');
  }
});

test('an endorsement is valid only for its id and key', async () => {
  for (const change of [{ id: 'x' }, { key: createKey() }, { endorsement: '~::1:~a' }]) {
    assert.equal(verdict(await renewed({ ...b, ...change })), 'not-a-member');
  }
});

async function trusts(
  pinned: KeyedCertificate,
  issuer: KeyedCertificate,
  isWorker: boolean,
): Promise<boolean> {
  const chain = parseCertificates((await renewed(a, issuer)).certificate + issuer.certificate);
  const hash = caHashOf(new X509Certificate(pinned.certificate));
  return judgeByCaHash(chain ?? [], hash, wallNowMs, isWorker) === null;
}

test('workers follow rotations forward only, and joiners not at all', async () => {
  const second = await createCa({ ...caOptions, predecessor: pem });
  const third = await createCa({ ...caOptions, predecessor: second });
  const thiefs = await createCa({ ...caOptions, predecessor: pem });

  assert.equal(await trusts(pem, third, true), true);
  assert.equal(await trusts(pem, second, false), false);
  assert.equal(await trusts(second, pem, true), false);
  assert.equal(await trusts(second, thiefs, true), false);
});

test('an intermediate matches its own hash and its issuer’s, and leaks no key', async () => {
  const combined = pem.key + pem.certificate;
  const issued = await createCa({ ...caOptions, parent: { certificate: combined, key: combined } });
  const other = await createCa(caOptions);

  assert.doesNotMatch(issued.certificate, /PRIVATE/);
  assert.equal(await trusts(pem, issued, false), true);
  assert.equal(await trusts(issued, issued, false), true);
  assert.equal(
    await trusts(pem, { ...other, certificate: other.certificate + pem.certificate }, false),
    false,
  );
});
