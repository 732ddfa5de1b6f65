/** Which health checks get the token of `kubernetes connect`. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { defaultHealthCheck } from '../../../src/cluster/spec/defaults.ts';
import { defaultSpec } from '../../../src/cluster/spec/document.ts';
import type { Spec } from '../../../src/cluster/spec/spec.ts';
import { withProbeCredentials } from '../../../src/lb/agent/probe-token.ts';
import type { DesiredFrontend } from '../../../src/lb/ports.ts';

const files = { caFile: '/ca', tokenFile: '/token', serverName: 'kubernetes.default.svc' };

function getsToken(frontend: object, check: object = {}): boolean {
  const api = { name: 'kube-apiserver', port: 6443, backends: { members: { port: 6443 } } };
  const frontends = [{ ...api, ...frontend, healthCheck: { ...defaultHealthCheck, ...check } }];
  const [result] = withProbeCredentials(
    frontends as unknown as DesiredFrontend[],
    { frontends } as unknown as Spec,
    files,
  );
  return result?.healthCheck.tokenFile === files.tokenFile;
}

test("only an anonymous HTTPS check of the members' API servers gets the token", () => {
  assert.ok(getsToken({}));
  assert.ok(!getsToken({ name: 'ingress', port: 443 }));
  assert.ok(!getsToken({ backends: { members: null } }));
  const own = [{ type: 'http' }, { expectStatus: 401 }, { caFile: '/own' }, { systemTrust: true }];
  for (const check of own) assert.ok(!getsToken({}, check));
});

test("RKE2's port for joins gets the token too, because its check asks the API server", () => {
  const withToken = (followsApi: boolean, port: number): readonly string[] => {
    const spec = defaultSpec({
      vips: [{ address: '10.0.0.100', interface: null }],
      vipPort: 443,
      backendPort: 6443,
      frontends: [{ port, check: 'https', followsApi }],
    });
    return withProbeCredentials(spec.frontends as unknown as DesiredFrontend[], spec, files)
      .filter(({ healthCheck }) => healthCheck.tokenFile === files.tokenFile)
      .map(({ name }) => name);
  };
  assert.deepEqual(withToken(true, 9345), ['kube-apiserver', 'port-9345']);
  assert.deepEqual(withToken(false, 9345), ['kube-apiserver']);
  assert.deepEqual(withToken(true, 8443), ['kube-apiserver']);
});
