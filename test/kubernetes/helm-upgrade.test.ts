/** The chart archive and image of `make release` on kubeadm, upgraded from the last release. */

import assert from 'node:assert/strict';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import type { V1PodList } from '@kubernetes/client-node';
import { buildRelease, type ReleaseFiles } from '../../packaging/release/build.ts';
import { defaultImage } from '../../src/cli/manifest/image.ts';
import { version } from '../../src/config/version.ts';
import { projectedTokenMark } from '../../src/services/controller/account.ts';
import { monotonicMs, until } from '../lab/harness/clock.ts';
import { CALLER_PORT } from '../lab/harness/partner.ts';
import { latestRelease } from '../lab/harness/released-build.ts';
import { architecture } from '../packages/debian.ts';
import { EgressPod } from './egress-pod.ts';
import { pool } from './exposed-pods.ts';
import { HelmRelease, secondsSince } from './helm-release.ts';
import { type Steps, upgradeUnderLoad } from './helm-scenarios.ts';
import { PlainCluster } from './plain-cluster.ts';
import { buildReleasedChart } from './released-chart.ts';

const repository = 'registry.invalid/network/holdfast';
const image = `${repository}:${version}`;
const members = 'n1=voter n2=speaker n3=speaker n4=speaker';
const egressVip = '10.77.0.203';
const values = `--set addressRange=${pool[0]}-${egressVip},requests.cpu=50m,metrics.enabled=true`;
const speakersByHand = 'speakers.updateStrategy.type=OnDelete';
const inVoter = 'exec daemonset/holdfast-voter --';

let cluster: PlainCluster;
let release: HelmRelease;
let files: ReleaseFiles;
let oldChart: string;
let sip: EgressPod;
let hasFailed = false;

before(async () => {
  cluster = await PlainCluster.start(4);
  // The nodes see only this directory.
  const shared = join(cluster.lab.directory, 'images');
  const target = join(shared, 'release');
  const options = {
    target,
    image: repository,
    architectures: [architecture],
    formats: [],
  } as const;
  files = await buildRelease({ ...options, quick: true });
  const old = await buildReleasedChart(latestRelease, join(shared, 'released'));
  oldChart = old.chart;
  // The tag stands for a push. It comes first, because both archives may have the same name.
  for (const line of [
    `import ${files.image}`,
    `tag --force ${defaultImage} ${image}`,
    `import ${old.image}`,
  ]) {
    await Promise.all(cluster.nodes.map(({ system }) => system.sh(`ctr -n k8s.io images ${line}`)));
  }
  await Promise.all([cluster.runWebPod('n1'), cluster.join('n2', 'n3', 'n4')]);
  release = await HelmRelease.prepare(cluster);
});
after(() => cluster?.[Symbol.asyncDispose]());

const steps: Steps = {
  'without a voter Node, helm install fails and names the command': async () => {
    await assert.rejects(
      release.install('--set voters.nodeLabel=node-role.kubernetes.io/absent', files.chart),
      /kubectl label node NODE... node-restriction.kubernetes.io\/holdfast-voter=`/,
    );
    return undefined;
  },

  [`the chart of ${latestRelease.version} serves Services`]: async () => {
    await release.install(values, oldChart);
    await release.kubectl('rollout status daemonset --timeout=4m');
    await release.untilMembers(members);
    for (const name of ['web', 'second']) {
      await release.untilReaches(await release.expose(name), ['n1']);
    }
    sip = await EgressPod.start(cluster, 'n2', egressVip);
    return memory();
  },

  'a rollback halfway through the upgrade resets no connection': async () => {
    const definitions = await cluster.helm(`show crds ${files.chart}`);
    await cluster.kubectl('apply --server-side --force-conflicts -f -', definitions);
    return upgradeUnderLoad(release, members, async () => {
      const flags = `--reuse-values --set image.repository=${repository},${speakersByHand}`;
      const replaceN2 = async (): Promise<void> => {
        await release.kubectl('delete pod --field-selector spec.nodeName=n2');
        await untilUpgraded('n1', 'n2');
      };
      await sip.untilTranslated();
      await sip.undisturbedBy(async () => {
        await cluster.helm(`upgrade holdfast ${files.chart} -n holdfast-system ${flags}`);
        await untilUpgraded('n1');
      });
      await sip.undisturbedBy(replaceN2);
      await cluster.helm('rollback holdfast -n holdfast-system');
      await release.kubectl('rollout status daemonset --timeout=8m');
      await untilUpgraded();
    });
  },

  'a rollback after the whole upgrade resets no connection': async () => {
    const flags = `--reuse-values --set image.repository=${repository}`;
    await release.upgradeTo(files.chart, flags, image);
    await untilUpgraded(...cluster.nodes.map(({ name }) => name));
    // The new version writes to the log, which the old one must then read.
    await release.untilReaches(await release.expose('third'), ['n1']);
    const figures = await upgradeUnderLoad(release, members, async () => {
      await cluster.helm('rollback holdfast -n holdfast-system');
      await release.kubectl('rollout status daemonset --timeout=8m');
      await untilUpgraded();
    });
    await cluster.kubectl('delete service third');
    return figures;
  },

  'the upgrade with --reuse-values resets no connection': async () => {
    const flags = `--reuse-values --set image.repository=${repository}`;
    const upgrade = (): Promise<void> => release.upgradeTo(files.chart, flags, image);
    const figures = await upgradeUnderLoad(release, members, upgrade);
    await sip.untilTranslated();
    await until(async () => (await sip.port()) === CALLER_PORT, { what: 'the served port' });
    const fields = 'jsonpath={..maxUnavailable},{..requests.cpu}';
    assert.equal(await release.kubectl(`get daemonset holdfast-speaker -o ${fields}`), '25%,50m');
    return figures;
  },

  'the controller serves a new Service without a stored token': async () => {
    const read = `${inVoter} cat /var/lib/holdfast/pki/kubernetes-token.json`;
    await until(async () => (await release.kubectl(read)).includes(`"${projectedTokenMark}"`), {
      everyMs: 1_000,
      what: 'the projected token to be in use',
    });
    await release.untilReaches(await release.expose('third'), ['n1']);
    await cluster.untilKubectl(
      'wait addresspool/default --for=jsonpath={.status.observedGeneration}=1',
    );
    return memory();
  },

  'status and doctor give advice that fits a pod': async () => {
    const status = await release.kubectl(`${inVoter} holdfast status`);
    const doctor = await release.kubectl(`${inVoter} holdfast doctor`).catch(String);
    assert.doesNotMatch(status + doctor, /journalctl|systemctl|kubepods|no further|more hosts/);
    return status + doctor;
  },

  'an upgrade that stops all pods at once resets no connection, and does not touch egress':
    async () => {
      const preview = `upgrade holdfast ${files.chart} -n holdfast-system --dry-run=server`;
      assert.match(await cluster.helm(preview), /"maxUnavailable":"25%"/);
      const strategy = 'speakers.updateStrategy.rollingUpdate.maxUnavailable=100%';
      const flags = `--reset-values ${values},podLabels.round=two,${strategy}`;
      const upgrade = (): Promise<void> => release.upgradeTo(files.chart, flags, image);
      return sip.undisturbedBy(() => upgradeUnderLoad(release, members, upgrade));
    },

  'recreating the ServiceAccount revokes its tokens, and the controller resumes': async () => {
    const token = (await release.kubectl('create token holdfast-voter')).trim();
    const review = { apiVersion: 'authentication.k8s.io/v1', kind: 'TokenReview', spec: { token } };
    const isValid = async (): Promise<boolean> =>
      (await cluster.kubectl(
        'create -f - -o jsonpath={..authenticated}',
        JSON.stringify(review),
      )) === 'true';
    assert.ok(await isValid());
    const account = await release.kubectl('get serviceaccount holdfast-voter -o yaml');
    await cluster.kubectl('replace --force -f -', account);
    await release.kubectl('rollout restart daemonset/holdfast-voter');
    await until(async () => !(await isValid()), { everyMs: 1_000, what: 'the revocation' });
    await release.kubectl('rollout status daemonset/holdfast-voter --timeout=4m');
    await cluster.kubectl('delete service third');
    await release.untilReaches(await release.expose('fourth'), ['n1']);
    return undefined;
  },

  'helm uninstall removes the pods': async () => {
    const startedAt = monotonicMs();
    await release.uninstall();
    const took = secondsSince(startedAt);
    await sip.assertReleased('n2');
    return `took ${took}`;
  },
};

/** Waits until exactly these nodes run the new image, whose version may still be the old one's. */
async function untilUpgraded(...names: readonly string[]): Promise<void> {
  const expected = cluster.nodes.map(({ name }) => `${name}=${names.includes(name)}`).join();
  let seen = '';
  await until(
    async () => {
      const { items } = JSON.parse(await release.kubectl('get pods -o json')) as V1PodList;
      seen = items
        .filter((it) => !it.metadata?.deletionTimestamp && it.status?.containerStatuses?.[0]?.ready)
        .map(({ spec }) => `${spec?.nodeName}=${spec?.containers[0]?.image === image}`)
        .sort()
        .join();
      return seen === expected;
    },
    { everyMs: 1_000, what: expected, saw: () => seen },
  );
  for (const member of (await release.untilMembers(members)).members)
    assert.equal(member.version, names.includes(member.name) ? version : latestRelease.version);
}

/** The resident memory of each process, on the leader and a speaker. */
async function memory(): Promise<string> {
  const script =
    'for p in $(pgrep -xf "holdfast agent"); do for q in $p $(pgrep -P $p); do ' +
    'grep -E "VmRSS|RssAnon" /proc/$q/status; done; done';
  const lines = ['n1', 'n2'].map(
    async (name) =>
      `${name}: ${(await cluster.node(name).system.sh(script)).replaceAll(/\s+/g, ' ')}`,
  );
  return (await Promise.all(lines)).join('; ');
}

for (const [name, run] of Object.entries(steps)) {
  test(name, async (t) => {
    assert.ok(!hasFailed, 'an earlier step failed');
    try {
      const figures = await run(release);
      if (figures !== undefined) t.diagnostic(figures);
    } catch (error) {
      hasFailed = true;
      t.diagnostic(await cluster.diagnostics());
      throw error;
    }
  });
}
