/** Replaces Holdfast with MetalLB in layer 2 mode, from programs and a manifest in a directory. */
import { hash } from 'node:crypto';
import { copyFileSync, existsSync, mkdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import type { V1Deployment } from '@kubernetes/client-node';
import { parseAllDocuments } from 'yaml';
import { defined } from '../../src/base/assert.ts';
import { defaultImage } from '../../src/cli/manifest/image.ts';
import type { ApplicationCluster } from '../../test/kubernetes/application/cluster.ts';
import {
  ingressServices,
  steadyService,
  workers,
} from '../../test/kubernetes/application/manifests.ts';
import { until } from '../../test/lab/harness/clock.ts';
import { Observer } from '../../test/lab/harness/observer.ts';

const programs = ['controller', 'speaker'];
const manifest = 'metallb-native.yaml';
const namespace = 'metallb-system';
const candidates = Array.from({ length: 30 }, (_, at) => `10.77.0.${210 + at}`);

export function checkMetallb(directory: string): void {
  const missing = [...programs, manifest].filter((it) => !existsSync(join(directory, it)));
  if (missing.length > 0) throw new Error(`METALLB=${directory} lacks ${missing.join(', ')}`);
}

/** MetalLB announces an address from the node with the lowest hash. The observer verifies that. */
function addressOn(node: string): string {
  const isFirst = (address: string): boolean =>
    workers.every(
      (it) => hash('sha256', `${node}#${address}`) <= hash('sha256', `${it}#${address}`),
    );
  return defined(candidates.find(isFirst), `an address that ${node} announces`);
}

/** The lab has no registry, so each container runs its program from the node's directory. */
function withHostPrograms(object: V1Deployment, path: string): V1Deployment {
  const pod = object.spec?.template?.spec;
  if (pod === undefined) return object;
  pod.volumes = [...(pod.volumes ?? []), { name: 'programs', hostPath: { path } }];
  for (const container of pod.containers) {
    container.image = defaultImage;
    container.command = [`/programs/${container.name}`];
    container.volumeMounts = [
      ...(container.volumeMounts ?? []),
      { name: 'programs', mountPath: '/programs' },
    ];
  }
  return object;
}

export async function switchToMetallb(
  application: ApplicationCluster,
  source: string,
): Promise<void> {
  const { cluster, release } = application;
  const apply = (items: readonly object[]): Promise<string> =>
    cluster.kubectl('apply -f -', JSON.stringify({ apiVersion: 'v1', kind: 'List', items }));
  await release.uninstall();
  await release.observer.stop();
  const shared = join(cluster.lab.directory, 'images/metallb');
  mkdirSync(shared);
  for (const name of programs) copyFileSync(join(source, name), join(shared, name));
  const documents = parseAllDocuments(readFileSync(join(source, manifest), 'utf8'));
  await apply(documents.flatMap((it) => it.toJS() ?? []).map((it) => withHostPrograms(it, shared)));
  await cluster.kubectl(`-n ${namespace} rollout status deployment,daemonset --timeout=4m`);

  const vips = [addressOn('n4'), addressOn('n3')] as const;
  const steadyVip = addressOn('n2');
  const addresses = [...vips, steadyVip];
  // It can miss a holder that answers before it has started.
  const observer = await Observer.start(cluster.lab, addresses, 20);
  for (const [at, name] of [...ingressServices, steadyService].entries()) {
    const request = `metallb.io/loadBalancerIPs=${addresses[at]}`;
    await cluster.kubectl(`-n traefik annotate service ${name} ${request}`);
  }
  const common = { apiVersion: 'metallb.io/v1beta1', metadata: { name: 'lab', namespace } };
  const settings = [
    { ...common, kind: 'IPAddressPool', spec: { addresses: addresses.map((it) => `${it}/32`) } },
    { ...common, kind: 'L2Advertisement' },
  ];
  await until(() => apply(settings), { everyMs: 1_000, what: "MetalLB's webhook" });
  for (const vip of addresses) await release.untilForwarded(vip);
  application.balancer = { vips, steadyVip, observer, isHoldfast: false };
}
