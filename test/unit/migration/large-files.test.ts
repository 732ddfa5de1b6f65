/** A file within the size limits can have very many findings, or expand to very many lines. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseHaproxy } from '../../../src/migration/haproxy.ts';
import { Field } from '../../../src/migration/kubernetes/manifest.ts';
import { readMetalLb } from '../../../src/migration/kubernetes/metallb.ts';
import { parseNginx } from '../../../src/migration/nginx.ts';

const FINDINGS = 160_000;

test('HAProxy: every finding of a very large backend is reported', () => {
  const server = 'server a 192.0.2.1:80 maxconn 1 slowstart 1 observe a crt a\n';
  const { remarks } = parseHaproxy(`listen a\nbind :80\n${server.repeat(FINDINGS / 4)}`, 'h.cfg');
  assert.equal(remarks.length, FINDINGS);
});

test('MetalLB: every unknown field of many objects is reported', () => {
  const unknown = Object.fromEntries(Array.from({ length: 4_000 }, (_, at) => [`field${at}`, 1]));
  const objects = [
    { kind: 'IPAddressPool', metadata: { name: 'a' }, spec: { addresses: ['192.0.2.8/29'] } },
    ...Array(FINDINGS / 4_000).fill({ kind: 'L2Advertisement', spec: unknown }),
  ];
  const documents = objects.map((object) => new Field(object, 'm.yaml'));
  const { remarks } = readMetalLb(documents, 'm.yaml');
  assert.equal(remarks.filter(({ what }) => what.startsWith('field')).length, FINDINGS);
});

test('nginx: every unsupported option of a very long directive is reported', () => {
  const text = `stream { server { listen 80 ${'a '.repeat(FINDINGS)}; proxy_pass 192.0.2.1:80; } }`;
  assert.equal(parseNginx(text, 'n.conf', () => []).remarks.length, FINDINGS);
});

test('nginx: many servers cannot each read a very long upstream', () => {
  const upstream = `upstream u { server 192.0.2.1:80; ${'least_conn;'.repeat(100_000)} }`;
  const text = `stream { ${upstream} ${'server { listen 80; proxy_pass u; }'.repeat(6)} }`;
  assert.throws(() => parseNginx(text, 'n.conf', () => []), /expand to more than 600000 lines/);
});
