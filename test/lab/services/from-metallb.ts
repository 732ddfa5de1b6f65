/** Configures a lab's cluster as a MetalLB user would: with `migrate plan --resources`. */
import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { ResourcePlan } from '../../../src/migration/cli/kubernetes/resources.ts';
import { until } from '../harness/clock.ts';
import type { Host } from '../harness/host.ts';
import type { KubeApi } from '../harness/kube-api.ts';
import { fetchFrom, type Place } from '../harness/reach.ts';
import { SERVICE_PORT } from '../harness/service-cluster.ts';

const CONNECTIONS = 24;

type MetalLbObjects = readonly (readonly [kind: string, name: string, spec: object])[];

export async function translate(
  host: Host,
  objects: MetalLbObjects,
  flags: readonly string[] = [],
): Promise<ResourcePlan> {
  const file = join(host.directory, 'metallb.json');
  const items = objects.map(([kind, name, spec]) => ({ kind, metadata: { name }, spec }));
  writeFileSync(file, JSON.stringify({ kind: 'List', items }));
  const command = ['migrate', 'plan', '--resources', '--metallb', file, ...flags];
  return (await host.json(command)) as ResourcePlan;
}

export async function applyTranslated(
  host: Host,
  api: KubeApi,
  objects: MetalLbObjects,
): Promise<void> {
  const plan = await translate(host, objects);
  assert.deepEqual(
    plan.remarks.filter(({ blocking }) => blocking).map(({ what }) => what),
    [],
  );
  for (const resource of plan.resources) {
    const path = `/apis/holdfast.io/v1/${resource.kind.toLowerCase()}s?fieldValidation=Strict`;
    await until(() => api.call('POST', path, resource), { what: resource.metadata.name });
  }
}

/** The sorted names of the hosts that answer a series of connections, all of which must succeed. */
export async function servedBy(
  client: Pick<Place, 'namespace'>,
  address: string,
): Promise<string[]> {
  const url = `line://${address.includes(':') ? `[${address}]` : address}:${SERVICE_PORT}/whoami`;
  const answers = await fetchFrom(client, Array<string>(CONNECTIONS).fill(url));
  assert.deepEqual(
    answers.flatMap(({ error }) => error ?? []),
    [],
    address,
  );
  return [...new Set(answers.map(({ body }) => /n\d/.exec(body)?.[0] ?? body))].sort();
}
