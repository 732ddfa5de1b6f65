/** Builds validated migration plans from configuration snippets. */
import assert from 'node:assert/strict';
import type { FrontendSpec } from '../../../src/cluster/spec/spec.ts';
import { validPlan } from '../../../src/migration/cli/review.ts';
import { parseHaproxy } from '../../../src/migration/haproxy.ts';
import { parseKeepalived } from '../../../src/migration/keepalived.ts';
import { type KubeVip, readKubeVip } from '../../../src/migration/kube-vip.ts';
import { Field } from '../../../src/migration/kubernetes/manifest.ts';
import { parseNginx } from '../../../src/migration/nginx.ts';
import type { Plan } from '../../../src/migration/plan.ts';

export const vip = '192.0.2.100';

/** `extra` starts on line 2. */
export function instance(extra = '', addresses = vip): string {
  const required = `interface eth0\nvirtual_router_id 9\nvirtual_ipaddress { ${addresses} }`;
  return `vrrp_instance main {\n${extra}\n${required}\n}\n`;
}

export function planned(files: { keepalived?: string; haproxy?: string; nginx?: string }): Plan {
  const { keepalived = instance(), haproxy, nginx } = files;
  return validPlan({
    keepalived: parseKeepalived(keepalived, 'k.conf', () => []),
    haproxy: haproxy === undefined ? null : parseHaproxy(haproxy, 'h.cfg'),
    nginx: nginx === undefined ? null : parseNginx(nginx, 'n.conf', () => []),
    kubeVip: null,
  });
}

export function blockers({ remarks }: Plan): readonly string[] {
  return remarks.filter(({ blocking }) => blocking).map(({ line, what }) => `${line} ${what}`);
}

export function onlyFrontend({ spec, remarks }: Plan): FrontendSpec {
  const [frontend, other] = spec.frontends;
  assert.ok(frontend !== undefined && other === undefined, JSON.stringify(remarks));
  return frontend;
}

export function endpoints({ backends }: FrontendSpec): readonly string[] {
  return backends.static.map(
    (each) => `${each.address}:${each.port}${each.backup ? ' backup' : ''}`,
  );
}

export function parseKubeVip(document: unknown, file: string): KubeVip {
  return readKubeVip([new Field(document, file)], file);
}
