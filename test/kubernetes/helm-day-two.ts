/** Steps of helm.test.ts: operating three voters and a speaker from a workstation. */
import assert from 'node:assert/strict';
import { statSync } from 'node:fs';
import { join } from 'node:path';
import { until } from '../lab/harness/clock.ts';
import { assertNeverTwo } from '../lab/harness/observer.ts';
import { nodesIn } from '../lab/harness/sampler.ts';
import { must } from '../lab/harness/shell.ts';
import { localPolicy, pool, ports } from './exposed-pods.ts';
import type { HelmRelease } from './helm-release.ts';
import type { Steps } from './helm-scenarios.ts';
import { ServiceTraffic } from './service-traffic.ts';

const members = 'n1=voter n2=voter n3=voter n4=speaker';
const workers = ['n2', 'n3', 'n4'];

/** A DaemonSet behind a spread Service, with a pool of its own. Returns the VIP. */
export async function exposeIngress(release: HelmRelease): Promise<string> {
  const { cluster } = release;
  const metadata = { name: 'ingress' };
  const objects = [
    {
      apiVersion: 'holdfast.io/v1',
      kind: 'AddressPool',
      spec: { addresses: [pool[2]], spread: true, onQuorumLoss: 'keep' },
    },
    {
      apiVersion: 'v1',
      kind: 'Service',
      spec: {
        type: 'LoadBalancer',
        loadBalancerIP: pool[2],
        selector: { app: 'ingress' },
        ports: [{ port: ports.tcp }],
        ...localPolicy,
      },
    },
  ];
  await cluster.runWebDaemonSet('ingress');
  for (const object of objects) await cluster.apply(JSON.stringify({ ...object, metadata }));
  await cluster.kubectl('wait --for=condition=holdfast.io/Announced service/ingress --timeout=2m');
  return release.untilForwarded(await release.addressOf('ingress'));
}

export const dayTwo: Steps = {
  "the kubectl plugin runs commands with the user's own permissions": async (release) => {
    const { cluster } = release;
    const vip = await release.addressOf('web');
    const target = `--kubeconfig=${cluster.kubeconfig} --context kubernetes-admin@kubernetes`;
    assert.match(await release.holdfast(`status ${target}`), /^HEALTHY/);
    await assert.rejects(release.holdfast('status --context missing'), /context.*missing/);
    assert.ok((await release.holdfast('service list')).includes(vip));
    assert.match(await release.holdfast('service check web -n default'), /^default\/web/m);
    await assert.rejects(release.holdfast('status --no-such-flag'), /exit code 2/);
    assert.match(await release.holdfast('events'), /n4/);
    const report = await release.holdfast('doctor --node n4').catch(String);
    assert.match(report, /^OK +agent +n4 runs$/m);

    const holder = await release.observer.waitForHolder(vip);
    await release.holdfast(`member drain ${holder}`);
    await release.observer.waitForHolder(vip, (name) => name !== holder);
    await release.holdfast(`member undrain ${holder}`);

    const file = join(cluster.lab.directory, 'bundle.tar.gz');
    await release.holdfast(`support-bundle --node n4 ${file}`);
    assert.equal(statSync(file).mode & 0o777, 0o600);
    assert.match(await must(['tar', '-tzf', file]), /^holdfast-n4-.*\/contents\.txt$/m);

    await assert.rejects(release.holdfast('status --as alice'), /Forbidden/);
    await release.kubectl('create role reader --verb=get,list --resource=pods');
    await release.kubectl('create rolebinding reader --role=reader --user=alice');
    await assert.rejects(release.holdfast('status --as alice'), /pods\/exec/);
    await release.kubectl('create role operator --verb=create --resource=pods/exec');
    await release.kubectl('create rolebinding operator --role=operator --user=alice');
    await until(() => release.holdfast('status --as alice'), { what: 'the role to take effect' });
    return undefined;
  },

  "a drain and reboot of a spread Service's holder fail no new connection": async (release) => {
    const { cluster, observer } = release;
    const vip = await exposeIngress(release);
    await release.untilReaches(vip, workers);
    await using traffic = await ServiceTraffic.start(cluster.lab, [vip]);
    const holder = await observer.waitForHolder(vip);

    // The web pods have no controller that would bring them back.
    await cluster.kubectl(`drain ${holder} --ignore-daemonsets --pod-selector=app!=web`);
    const next = await observer.waitForHolder(vip, (name) => name !== holder);
    const shown = '{.status.conditions[?(@.type=="holdfast.io/Announced")].message}';
    await cluster.kubectl(`wait --for=jsonpath=${shown}=${next} service/ingress --timeout=2m`);
    await traffic.settled();
    await cluster.node(holder).powerOff();
    await traffic.served();
    assert.ok((await release.holdfast('service list')).includes(vip));
    await cluster.node(holder).powerOn();
    const pod = `pod -l app=ingress --field-selector=spec.nodeName=${holder} --timeout=4m`;
    await cluster.kubectl(
      `wait --for=jsonpath={.status.containerStatuses[0].lastState.terminated} ${pod}`,
    );
    await cluster.kubectl(`wait --for=condition=Ready ${pod}`);
    await release.untilMembers(members);
    await cluster.kubectl(`uncordon ${holder}`);
    await release.untilReaches(vip, workers);
    await traffic.settled();

    const { attempts, failed, lost, longestGapMs } = await traffic.report(vip);
    assert.deepEqual(failed, []);
    assert.equal(nodesIn([holder, ...lost.map(({ node }) => node)]), holder);
    assertNeverTwo(await observer.report(vip));
    await cluster.kubectl('delete service,daemonset,addresspool ingress');
    const gap = `longest gap ${Math.round(longestGapMs)} ms`;
    return `rebooted ${holder}: ${attempts.length} new connections, none failed, ${gap}`;
  },
};
