/**
 * `make test-k3s K3S=DIR`: Holdfast on the real k3s. Each group of tests has a cluster of its own,
 * which the first selected test of the group builds.
 */
import { after, describe, test } from 'node:test';
import { K3sCluster, type Shape } from './cluster.ts';
import { addSpeakersElsewhere, followDrainAdvice, installWithEtcdOnly } from './etcd-only.ts';
import { followReadme, installAsHelmChart, installK3sAlone } from './helm.ts';
import { followRecipe } from './installation.ts';
import { installOldTools, migrateBoth } from './migration.ts';
import { losePower, reboot, restartAgent, restartServer, upgrade } from './operations.ts';
import {
  installWithServiceLb,
  noticeWithoutNodes,
  replaceServiceLb,
  serveBothFamilies,
} from './service-lb.ts';
import { serveTraefik, traefikImages } from './traefik.ts';
import { checkWithStoppedAgent, startWithoutVip, uninstallServer } from './worker.ts';

/** Returns its figures. */
type Scenario = (cluster: K3sCluster) => Promise<string | undefined>;

function group(
  name: string,
  { install, ...shape }: Shape & { readonly install?: Scenario },
  scenarios: Readonly<Record<string, Scenario>>,
): void {
  describe(name, () => {
    let cluster: K3sCluster | undefined;
    let installing: Promise<unknown> | undefined;
    after(() => cluster?.[Symbol.asyncDispose]());
    for (const [title, run] of Object.entries(scenarios)) {
      test(title, async (t) => {
        cluster ??= await K3sCluster.boot(shape);
        try {
          installing ??= install?.(cluster);
          await installing;
          for (const line of (await run(cluster))?.split('\n') ?? []) t.diagnostic(line);
        } catch (error) {
          // The reporter prints errors only at the end, which an interrupted run does not reach.
          t.diagnostic(`${error}\n${await cluster.diagnostics()}`);
          throw error;
        }
      });
    }
  });
}

group(
  'three servers',
  { servers: 3, hasWorker: true, install: followRecipe },
  {
    "a restart of the holder's k3s costs a Service no connection": restartServer,
    'a restart of k3s-agent costs no client anything': restartAgent,
    'a rolling upgrade of Holdfast costs no client anything': upgrade,
    'clients are served while the holder has no power, and after its boot': losePower,
    'clients are served during an orderly reboot of the holder': reboot,
  },
);
group(
  'one server',
  { servers: 1, hasWorker: true, images: traefikImages, install: followRecipe },
  {
    "k3s's Traefik gets a VIP, and serves its clients there": serveTraefik,
    'service check names the node whose k3s-agent is stopped': checkWithStoppedAgent,
    'with the local proxy, k3s-agent starts while the VIP is down': startWithoutVip,
    "k3s-uninstall.sh leaves Holdfast's CA key": uninstallServer,
  },
);
group(
  'ServiceLB',
  {
    servers: 1,
    hasWorker: true,
    ipv6: true,
    images: ['klipper-lb', ...traefikImages],
    install: installWithServiceLb,
  },
  {
    'the switch leaves no gap, and Traefik gets the chosen address': replaceServiceLb,
    'a dual-stack Service answers on IPv4 and IPv6': serveBothFamilies,
  },
);
group(
  'no agent on the server',
  { servers: 1 },
  { 'connect --pool stops while ServiceLB is on, and only then': noticeWithoutNodes },
);
group(
  'an etcd-only voter',
  { servers: 2, hasWorker: true, install: installWithEtcdOnly },
  {
    'status names the cause, and its remedy works': followDrainAdvice,
    'add-speakers puts no pod beside it': addSpeakersElsewhere,
  },
);
group(
  'Helm',
  { servers: 1, hasWorker: true, images: ['klipper-helm'], install: installK3sAlone },
  {
    "the README's Service loses nothing when k3s restarts": followReadme,
    'k3s installs the chart from a HelmChart': installAsHelmChart,
  },
);
group(
  'kube-vip and MetalLB',
  { servers: 3, hasWorker: true, images: ['kube-vip', 'metallb'], install: installOldTools },
  { 'neither returns with k3s after its migration, and both roll back': migrateBoth },
);
