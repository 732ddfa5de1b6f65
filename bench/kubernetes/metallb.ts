/** Replaces Holdfast with MetalLB in layer 2 mode, from programs and a manifest in a directory. */
import { hash } from 'node:crypto';
import { defined } from '../../src/base/assert.ts';
import type { ApplicationCluster } from '../../test/kubernetes/application/cluster.ts';
import {
  ingressServices,
  steadyService,
  workers,
} from '../../test/kubernetes/application/manifests.ts';
import { addMetallbPool, installMetallb } from '../../test/kubernetes/metallb.ts';
import { Observer } from '../../test/lab/harness/observer.ts';

const candidates = Array.from({ length: 30 }, (_, at) => `10.77.0.${210 + at}`);

/** MetalLB announces an address from the node with the lowest hash. The observer verifies that. */
function addressOn(node: string): string {
  const isFirst = (address: string): boolean =>
    workers.every(
      (it) => hash('sha256', `${node}#${address}`) <= hash('sha256', `${it}#${address}`),
    );
  return defined(candidates.find(isFirst), `an address that ${node} announces`);
}

export async function switchToMetallb(
  application: ApplicationCluster,
  source: string,
): Promise<void> {
  const { cluster, release } = application;
  await release.uninstall();
  await release.observer.stop();
  await installMetallb(cluster, source);

  const vips = [addressOn('n4'), addressOn('n3')] as const;
  const steadyVip = addressOn('n2');
  const addresses = [...vips, steadyVip];
  // It can miss a holder that answers before it has started.
  const observer = await Observer.start(cluster.lab, addresses, 20);
  for (const [at, name] of [...ingressServices, steadyService].entries()) {
    const request = `metallb.io/loadBalancerIPs=${addresses[at]}`;
    await cluster.kubectl(`-n traefik annotate service ${name} ${request}`);
  }
  await addMetallbPool(
    cluster,
    addresses.map((it) => `${it}/32`),
  );
  for (const vip of addresses) await release.untilForwarded(vip);
  application.balancer = { vips, steadyVip, observer, isHoldfast: false };
}
