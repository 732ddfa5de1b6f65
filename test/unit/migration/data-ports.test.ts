/** `migrate plan` points out the Services that may rely on ports which they do not list. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { adoptionOf } from '../../../src/migration/cli/kubernetes/adoption.ts';
import { Field } from '../../../src/migration/kubernetes/manifest.ts';

test('a Service with UDP port 69 or TCP port 21 gets a note, and keeps its address', () => {
  const ports = { tftp: [69, 'UDP'], ftp: [21, 'TCP'], tcp69: [69, 'TCP'], udp21: [21, 'UDP'] };
  const objects = Object.entries(ports).map(([name, [port, protocol]], at) => {
    const metadata = { name, uid: name, namespace: 'boot' };
    const spec = { type: 'LoadBalancer', ports: [{ port, protocol }] };
    const status = { loadBalancer: { ingress: [{ ip: `192.0.2.${10 + at}` }] } };
    return new Field({ metadata, spec, status }, name);
  });
  const addresses = ['192.0.2.10-192.0.2.20'];
  const pools = [{ name: 'main', addresses, namespaces: [], interface: null, autoAssign: true }];
  const old = { file: 'metallb.yaml', line: 1, pools, loadBalancerClass: '', isDefault: true };
  const { kept, remarks } = adoptionOf(old, objects, new Set());
  assert.equal(kept.length, 4);
  assert.deepEqual(
    remarks.map(({ what, why, blocking }) => [
      what,
      why.replace(/ may need .* in /, ': '),
      blocking,
    ]),
    [
      ['Service boot/tftp', 'TFTP: docs/guides/services.md', false],
      ['Service boot/ftp', 'passive FTP: docs/guides/services.md', false],
    ],
  );
});
