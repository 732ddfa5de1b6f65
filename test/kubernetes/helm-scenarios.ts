/** The steps of helm.test.ts, in order. Each builds on the one before, and returns its figures. */
import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { root } from '../../packaging/bundle.ts';
import { monotonicMs, until } from '../lab/harness/clock.ts';
import { assertNeverTwo } from '../lab/harness/observer.ts';
import { PatientClient } from '../lab/harness/patient-client.ts';
import { must } from '../lab/harness/shell.ts';
import { pool, ports } from './exposed-pods.ts';
import { exposeIngress } from './helm-day-two.ts';
import { type HelmRelease, namespace, secondsSince } from './helm-release.ts';
import { dropRangeAndRollBack } from './helm-rollback.ts';
import { assertNoneFails, exposeDns } from './power-loss.ts';
import { harm, ServiceTraffic } from './service-traffic.ts';

export type Steps = Readonly<Record<string, (release: HelmRelease) => Promise<string | undefined>>>;

const threeVoters = 'n1=voter n2=voter n3=voter';
const everyPod = ['n1', 'n4'];

async function installAndExpose(release: HelmRelease, pods: readonly string[]): Promise<string> {
  const startedAt = monotonicMs();
  await release.install();
  await release.untilReaches(await release.expose('web'), pods);
  return `${secondsSince(startedAt)} from helm install until the client has reached every pod`;
}

export async function upgradeUnderLoad(
  release: HelmRelease,
  members: string,
  upgrade = (): Promise<void> => release.upgrade('next'),
): Promise<string> {
  const vips = [await release.addressOf('web'), await release.addressOf('second')];
  await using traffic = await ServiceTraffic.start(release.cluster.lab, vips);
  await release.observer.forget();
  const startedAt = monotonicMs();
  await upgrade();
  const took = secondsSince(startedAt);
  await release.untilMembers(members);
  await traffic.served();
  await traffic.settled();
  const figures: string[] = [];
  for (const vip of vips) {
    const report = await traffic.report(vip);
    const { attempts, established, longestGapMs } = report;
    const wire = await release.observer.report(vip);
    const ports = [...report.failed, ...report.lost].slice(0, 5).map(({ localPort }) => localPort);
    const samePort = attempts.filter(({ localPort }) => ports.includes(localPort));
    const lost = report.lost.slice(0, 5);
    const evidence = { vip, harm: harm(report), lost, samePort, tenures: wire.tenures };
    assert.deepEqual(evidence.harm, {}, JSON.stringify(evidence));
    assertNeverTwo(wire);
    const counts = `${attempts.length} new and ${established.length} long-lived connections`;
    figures.push(`${vip}: ${counts}, none failed, longest gap ${Math.round(longestGapMs)} ms`);
  }
  return `upgraded in ${took}; ${figures.join('; ')}`;
}

/** On n1 alone, and then with workers as speakers. Leaves no trace of Holdfast. */
export const withOneVoter: Steps = {
  'a single node serves a Service': async (release) => {
    const figures = await installAndExpose(release, ['n1']);
    await release.untilMembers('n1=voter');
    return figures;
  },

  'new workers join as speakers': async (release) => {
    await release.cluster.join('n2', 'n3');
    await release.untilMembers('n1=voter n2=speaker n3=speaker');
    const vip = await release.expose('second');
    await release.observer.waitForHolder(vip, (name) => name !== 'n1');
    return undefined;
  },

  'an upgrade that drops addressRange, and its rollback, fail no connection': dropRangeAndRollBack,

  'helm upgrade with one voter resets no connection': (release) =>
    upgradeUnderLoad(release, 'n1=voter n2=speaker n3=speaker'),

  'going from one voter to three loses no connection to a spread Service': async (release) => {
    const { cluster } = release;
    const vip = await exposeIngress(release);
    await release.untilReaches(vip, ['n2', 'n3']);
    await using traffic = await ServiceTraffic.start(cluster.lab, [vip], { keptAtOnce: 20 });
    // After the VIP has moved, only the hash or a search finds an idle connection.
    await using idle = await PatientClient.create(cluster.lab.client, { everyMs: 0, timeoutMs: 0 });
    for (const node of Array<string[]>(10).fill(['n2', 'n3']).flat())
      await idle.keep({ address: vip, port: ports.tcp, protocol: 'tcp' }, node);

    await cluster.kubectl('label node n2 n3 node-role.kubernetes.io/control-plane=');
    await release.untilMembers(threeVoters);
    await traffic.served();
    await traffic.settled();
    assert.deepEqual(harm(await traffic.report(vip)), {});
    assert.deepEqual(
      (await idle.echo()).flatMap(({ ended }) => ended ?? []),
      [],
    );
    await cluster.kubectl('delete service,daemonset,addresspool ingress');
    return undefined;
  },

  'the documented uninstall leaves nothing on the nodes or in the cluster': async (release) => {
    await release.cluster.kubectl('delete service web second');
    await release.uninstallAll();
    return undefined;
  },
};

export const install: Steps = {
  'after helm install and kubectl expose, an outside client reaches the pods': async (release) => {
    const { cluster } = release;
    const joined = await cluster.kubectl('get nodes -o name');
    await cluster.join(...['n2', 'n3', 'n4'].filter((name) => !joined.includes(`node/${name}`)));
    // The chart sees only the label, and two more API servers would take minutes.
    await cluster.kubectl('label --overwrite node n2 n3 node-role.kubernetes.io/control-plane=');
    await cluster.runWebPod('n4');
    const figures = await installAndExpose(release, everyPod);
    await release.untilMembers(`${threeVoters} n4=speaker`);

    const speaker = `--as=system:serviceaccount:${namespace}:holdfast-speaker`;
    await release.kubectl(`get secret holdfast-speaker ${speaker}`);
    await assert.rejects(release.kubectl(`get secret holdfast-voter ${speaker}`), /Forbidden/);
    return figures;
  },
};

export const withThreeVoters: Steps = {
  'a pool that is edited with kubectl serves its new address': async (release) => {
    const { cluster } = release;
    const setAddresses = (range: string): Promise<string> => {
      const patch = JSON.stringify({ spec: { addresses: [range] } });
      return cluster.kubectl(`patch addresspool default --type=merge --patch=${patch}`);
    };
    await release.expose('second');
    await setAddresses(`${pool[0]}-${pool[2]}`);
    const vip = await release.expose('third');
    assert.equal(vip, pool[2]);
    await release.untilReaches(vip, everyPod);
    const holder = await release.observer.waitForHolder(vip);
    await until(async () => (await cluster.kubectl('describe service third')).includes(holder), {
      everyMs: 1_000,
      what: 'kubectl describe to name the holder',
    });
    await cluster.kubectl('delete service third');
    await setAddresses(`${pool[0]}-${pool[1]}`);
    return undefined;
  },

  'helm upgrade with three voters resets no connection': (release) =>
    upgradeUnderLoad(release, `${threeVoters} n4=speaker`),

  'the cluster and its addresses survive a power cut of all nodes': async (release) => {
    const { nodes } = release.cluster;
    const before = await release.untilMembers(`${threeVoters} n4=speaker`);
    const vip = await release.addressOf('web');
    await Promise.all(nodes.map((node) => node.powerOff()));
    const startedAt = monotonicMs();
    await Promise.all(nodes.map((node) => node.powerOn()));
    await release.untilReaches(vip, everyPod);
    const took = secondsSince(startedAt);
    // Until the pods had their new addresses, kube-proxy sent the client to their old ones. Those
    // conntrack entries last for two minutes, and would fail a later client on the same port.
    const forget = 'conntrack -D -p tcp --state SYN_SENT 2>&1 | grep "have been deleted"';
    await Promise.all(nodes.map(({ system }) => system.sh(forget)));
    const after = await release.untilMembers(`${threeVoters} n4=speaker`);
    assert.equal(after.cluster.id, before.cluster.id);
    return `${took} from power-on until the client has reached every pod`;
  },

  'a reinstall resumes the cluster, with the same addresses': async (release) => {
    const before = await release.untilMembers(`${threeVoters} n4=speaker`);
    const vip = await release.addressOf('web');
    await release.uninstall();
    await release.install();
    await release.untilReaches(vip, everyPod);
    const after = await release.untilMembers(`${threeVoters} n4=speaker`);
    assert.equal(after.cluster.id, before.cluster.id);
    assert.equal(await release.addressOf('web'), vip);
    return undefined;
  },

  'no new connection fails when a worker loses power': async (release) => {
    const { cluster } = release;
    const [victim, witness] = [cluster.node('n4'), cluster.node('n1')];
    const vip = await release.addressOf('web');
    const clusterIp = await cluster.kubectl('get service web -o jsonpath={.spec.clusterIP}');
    const dnsIp = await cluster.kubectl(exposeDns('web-n1', 'app=web').join(' '));
    const addresses = { vip, clusterIp, dnsIp };
    const figures = await assertNoneFails({ lab: cluster.lab, victim, witness, ...addresses });
    await cluster.kubectl('delete service dns');
    await victim.powerOn();
    await release.untilMembers(`${threeVoters} n4=speaker`);
    return figures;
  },

  'a speaker leaves with its Node': async (release) => {
    const { cluster } = release;
    await cluster.kubectl('delete pod web-n4 --now');
    await cluster.node('n4').powerOff();
    await cluster.kubectl('delete node n4');
    const startedAt = monotonicMs();
    await release.untilMembers(threeVoters);
    const took = secondsSince(startedAt);
    await release.untilReaches(await release.addressOf('web'), ['n1']);
    return `${took} from the deletion until the member is removed`;
  },
};

/** Also covers the plain YAML. n1's agent runs outside Kubernetes, as under systemd. */
export const withoutVoters: Steps = {
  'the plain manifests add speakers to a cluster outside Kubernetes': async (release) => {
    const { cluster, observer } = release;
    const { host } = cluster.node('n1');
    const vip = await release.addressOf('web');
    await release.uninstallAll();
    await cluster.kubectl('label node n2 n3 node-role.kubernetes.io/control-plane-');

    await host.must(['init', '--name', host.name, '--advertise', host.address]);
    await host.startAgent();
    await host.must(['pool', 'add', 'main', `${pool[0]}-${pool[1]}`]);
    await host.must(['kubernetes', 'connect', '--kubeconfig', cluster.kubeconfig]);
    const printed = await host.must('token create --role speaker --print-join-command'.split(' '));
    const [, token, caHash] = /--token (\S+) --ca-hash (\S+)/.exec(printed) ?? [];
    await cluster.kubectl(`create namespace ${namespace}`);
    const file = join(cluster.lab.directory, 'join.env');
    const lines = [`peers=${host.address}`, `caHash=${caHash}`, `token=${token}`];
    writeFileSync(file, lines.join('\n'), { mode: 0o600 });
    await release.kubectl(`create secret generic holdfast-speaker --from-env-file=${file}`);
    const values = join(cluster.lab.directory, 'values.yaml');
    writeFileSync(values, 'voters: { enabled: false }\nmetrics: { enabled: true }\n');
    await cluster.apply(
      await must([join(root, 'bin/holdfast'), 'manifest', 'install', '-f', values]),
    );
    await release.kubectl('rollout status daemonset/holdfast-speaker --timeout=4m');

    await host.must(['member', 'drain', host.name]);
    const holder = await observer.waitForHolder(vip, (name) => name !== host.name);
    await release.untilReaches(vip, ['n1']);
    const url = `http://${cluster.node(holder).host.address}:7444/metrics`;
    const { stdout } = await cluster.lab.client.exec(['curl', '-sS', '--noproxy', '*', url]);
    assert.match(stdout, /^holdfast_build_info/m);
    return undefined;
  },
};
