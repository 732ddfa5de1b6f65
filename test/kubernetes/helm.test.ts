/**
 * The Helm chart on a real kubeadm cluster, as docs/guides/helm.md describes it. The cluster has
 * one API server. Two workers get the control-plane label, so that three voters form.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { dayTwo } from './helm-day-two.ts';
import { HelmRelease } from './helm-release.ts';
import { install, withOneVoter, withoutVoters, withThreeVoters } from './helm-scenarios.ts';
import { PlainCluster } from './plain-cluster.ts';

let cluster: PlainCluster;
let release: HelmRelease;
let hasFailed = false;

before(async () => {
  cluster = await PlainCluster.start(4);
  await cluster.runWebPod('n1');
  release = await HelmRelease.prepare(cluster);
});
after(() => cluster?.[Symbol.asyncDispose]());

const steps = { ...withOneVoter, ...install, ...dayTwo, ...withThreeVoters, ...withoutVoters };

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
