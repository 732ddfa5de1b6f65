/**
 * The Holdfast commands of docs/recipes/k0s.md, from the packages to a client's reply, on a cluster
 * in k0s's shape: three controllers that are not Nodes, and two workers. Then those of
 * docs/guides/upgrade.md, up to the uninstall.
 */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { buildOciImage } from '../../packaging/image/build.ts';
import { deb } from '../../packaging/packages/formats.ts';
import { pack } from '../../packaging/packages/pack.ts';
import { defined } from '../../src/base/assert.ts';
import type { FrontendStatus, StatusDocument } from '../../src/cluster/status/document.ts';
import { patienceMs, until } from '../lab/harness/clock.ts';
import { createLab, type Lab } from '../lab/harness/lab.ts';
import { bundleAsVersion } from '../lab/harness/older-build.ts';
import { Station } from '../lab/harness/station.ts';
import { architecture, holderAmong, statusOn } from '../packages/debian.ts';
import { type TypedLine, Typist, typedLines } from '../packages/typed.ts';
import { binary } from './binaries.ts';
import { ApiClient } from './client.ts';
import { localPolicy, pool, ports } from './exposed-pods.ts';
import { buildImage } from './image.ts';
import { K0sShape } from './k0s-shape.ts';
import { KubernetesNode } from './node.ts';
import { webPodSpec } from './plain-cluster.ts';

type Backend = FrontendStatus['backends'][number];

const recipe = typedLines('docs/recipes/k0s.md');
const manual = typedLines('docs/guides/upgrade.md');
const NEXT_VERSION = '99.0.0';
const tokenFile = '/var/lib/holdfast/pki/kubernetes-probe.token';
const slowly = { timeoutMs: 3 * patienceMs };

let lab: Lab;
let nodes: readonly KubernetesNode[];
let controllers: readonly KubernetesNode[];
let kubernetes: K0sShape;
let typist: Typist;
/** The commands that the user has needed, as `HOST PROGRAM VERB`. */
const typed: string[] = [];
let hasFailed = false;

before(async () => {
  binary('kubelet');
  process.umask(0o022);
  lab = await createLab({ hosts: 5 });
  const target = join(lab.directory, 'packages');
  const labImage = await buildImage(target);
  nodes = await Promise.all(
    lab.hosts.map((host) => KubernetesNode.boot(lab, host, target, labImage)),
  );
  await pack({ architecture, formats: [deb], target, quick: true });
  const archive = await buildOciImage({ architectures: [architecture], target, quick: true });
  controllers = nodes.slice(0, 3);
  for (const worker of nodes.slice(3)) {
    await worker.shareProgramsOnlyThrough('/root/patches');
    // k0s does this for the archives in its directory `images`.
    await worker.system.sh(`ctr -n k8s.io images import ${archive}`);
  }
  kubernetes = new K0sShape(lab, controllers, nodes.slice(3));
  const systems = controllers.map(({ system }) => system);
  typist = new Typist(systems, target);
});
after(() => lab?.close());

function node(name: string): KubernetesNode {
  return defined(
    nodes.find((each) => each.name === name),
    name,
  );
}

async function type(each: TypedLine): Promise<string> {
  typed.push(`${each.host} ${/^\S+ (?:kubernetes )?\S+/.exec(each.line)}`);
  const printed = await typist.type(each, slowly);
  if (each.line.startsWith('holdfast')) console.log(`${each.host}# ${each.line}\n${printed}`);
  return printed;
}

function lineWith(words: string): TypedLine {
  return defined(
    recipe.find(({ line }) => line.includes(words)),
    `${words} in the recipe`,
  );
}

/** Waits until every API server matches, in the status of every controller. */
async function untilBackends(what: string, matches: (backend: Backend) => boolean): Promise<void> {
  let backends: readonly Backend[] = [];
  await until(
    async () => {
      const statuses = await Promise.all(controllers.map(({ system }) => statusOn(system)));
      backends = statuses.flatMap(({ frontends }) => frontends[0]?.backends ?? []);
      return backends.length === controllers.length ** 2 && backends.every(matches);
    },
    { everyMs: 2_000, what, saw: () => backends },
  );
}

/** Waits until an outside client gets a reply from the pod on n5. */
async function untilServed(): Promise<void> {
  const client = await Station.start({
    namespace: lab.client.namespace,
    program: new URL('service-client-child.ts', import.meta.url),
    config: null,
    logFile: lab.logFile('service-client'),
  });
  let reply: unknown;
  await until(
    async () => {
      reply = await client.request('tcp', { host: pool[0], port: ports.tcp });
      return reply === `n5 ${lab.client.address}`;
    },
    { everyMs: 500, what: "the pod's reply", saw: () => reply },
  );
  await client.stop();
}

const isReady = ({ state, reason }: Backend): boolean => state === 'up' && /200/.test(reason);

/** A test that builds on the one before, and prints the hosts' logs if it fails. */
function step(name: string, run: () => Promise<void>): void {
  test(name, async (t) => {
    assert.ok(!hasFailed, 'an earlier step failed');
    await run().catch(async (error: unknown) => {
      hasFailed = true;
      const script = `holdfast status; tail -n 15 /var/log/pods/*holdfast*/*/*
        for unit in holdfast 'k0s-*'; do journalctl -o cat -n 15 -u "$unit" | cut -c-300; done`;
      for (const { name, system } of nodes)
        t.diagnostic(`--- ${name}\n${(await system.exec(['sh', '-c', script])).stdout}`);
      throw error;
    });
  });
}

step('the package and one command on each controller give a VIP that waits for k0s', async () => {
  const setUp = recipe.slice(0, recipe.indexOf(lineWith('holdfast join')) + 1);
  const onThird = setUp.flatMap((it) => (it.host === 'node2' ? { ...it, host: 'node3' } : []));
  let printed = '';
  for (const each of [...setUp, ...onThird]) printed += await type(each);

  assert.match(printed, /^ {2}holdfast join .* --for k0s --now$/m);
  assert.equal(printed.match(/^WAITING: 10\.77\.0\.100 is served by n1/gm)?.length, 3);
  assert.equal(printed.match(/externalAddress: "10\.77\.0\.100"/g)?.length, 3);
  assert.doesNotMatch(printed, /kubeadm|systemctl|DEGRADED/);
  const systems = controllers.map(({ system }) => system);
  await holderAmong(systems, 3);
  for (const system of systems) {
    assert.equal(await system.sh('systemctl is-enabled holdfast'), 'enabled\n');
    const { verdict, warnings } = await statusOn(system);
    assert.equal(verdict, 'healthy');
    assert.match(warnings[0] ?? '', /install k0s/);
  }
});

step('workers join through the VIP, while the health checks get 401', async () => {
  await kubernetes.install();
  await untilBackends('401 from all', (it) => it.state === 'up' && it.unauthorized === true);
  assert.equal((await statusOn(node('n1').system)).verdict, 'degraded');
});

step('connect stops at another load balancer, before it changes anything', async () => {
  const { system } = node('n1');
  await kubernetes.kubectl('annotate node n4 k3s.io/node-args=["server"]');
  const { code, stderr } = await system.exec([
    'holdfast',
    'kubernetes',
    'connect',
    '--pool',
    '10.77.0.200',
  ]);
  await kubernetes.kubectl('annotate node n4 k3s.io/node-args-');

  assert.match(stderr, /ServiceLB also serves .*the Node n4.*disable\+: \[servicelb\]/);
  assert.equal(code, 1);
  assert.deepEqual(await system.json(['holdfast', 'pool', 'list']), { pools: [] });
  assert.doesNotMatch(await kubernetes.kubectl('-n kube-system get serviceaccounts'), /holdfast/);
});

step('connect gives every member a token without a role, and asks for speakers', async () => {
  const printed = await type(lineWith('kubernetes connect'));
  assert.match(printed, /No member is a Kubernetes Node.*\n {2}holdfast kubernetes add-speakers/s);
  await untilBackends('200 from all', isReady);

  const { system } = node('n3');
  assert.equal(await system.sh(`stat -c %a ${tokenFile}`), '600\n');
  const claims = Buffer.from(
    (await system.sh(`cat ${tokenFile}`)).split('.')[1] ?? '',
    'base64url',
  );
  const rightsOf = (user: string): Promise<string> =>
    kubernetes.kubectl(`-n kube-system auth can-i --list --as=${user}`);
  assert.equal(
    await rightsOf(JSON.parse(claims.toString()).sub),
    await rightsOf('system:serviceaccount:kube-system:unknown'),
  );
});

step('after add-speakers, an outside client gets a reply from a pod', async () => {
  assert.match(await type(lineWith('add-speakers')), /^2 of 2 speakers ready/);
  const metadata = { name: 'web-n5', labels: { app: 'web' } };
  const spec = { nodeName: 'n5', ...(await webPodSpec([node('n5')])) };
  await kubernetes.kubectl(
    'apply -f -',
    JSON.stringify({ apiVersion: 'v1', kind: 'Pod', metadata, spec }),
  );
  const local = `--overrides=${JSON.stringify({ spec: localPolicy })}`;
  await kubernetes.kubectl(`expose pod web-n5 --port=${ports.tcp} --type=LoadBalancer ${local}`);
  const ingress = 'get service web-n5 -o jsonpath={.status.loadBalancer.ingress[*].ip}';
  assert.equal(await kubernetes.untilKubectl(ingress), pool[0]);

  await untilServed();
  const check = (): Promise<string> => node('n1').system.sh('holdfast status --check');
  assert.match(await until(check, { everyMs: 2_000, what: 'no fault' }), /^HEALTHY/);
});

step('that took two commands on each controller, and two more once', async () => {
  assert.deepEqual(typed, [
    'node1 apt install',
    'node1 holdfast init',
    'node2 apt install',
    'node2 holdfast join',
    'node3 apt install',
    'node3 holdfast join',
    'node1 holdfast kubernetes connect',
    'node1 holdfast kubernetes add-speakers',
  ]);
  const needed = recipe.slice(0, recipe.indexOf(lineWith('holdfast status')));
  assert.equal(needed.length, 6, 'the page needs no other command');
});

step('repeating the commands succeeds, and leaves one token for speakers', async () => {
  for (const words of ['holdfast init', 'kubernetes connect', 'add-speakers'])
    await typist.type(lineWith(words), slowly);
  const tokens = await node('n1').system.sh('holdfast token list');
  assert.equal(tokens.match(/add-speakers/g)?.length, 1);
});

step('a new leader renews the token on every member', async () => {
  const read = (): Promise<string[]> =>
    Promise.all(controllers.map(({ system }) => system.sh(`sha256sum ${tokenFile}`)));
  const former = await read();
  const systems = controllers.map(({ system }) => system);
  await node(await holderAmong(systems, 3)).system.sh('systemctl restart holdfast');
  await until(
    async () => {
      const [first = '', ...others] = await read();
      return !former.includes(first) && others.every((each) => each === first);
    },
    { everyMs: 1_000, what: 'the same new token everywhere' },
  );
  await untilBackends('200 from all', isReady);
});

step('clients leave the API server whose etcd hangs', async () => {
  await using client = await ApiClient.start(lab, kubernetes.admin);
  await client.served();
  await using etcd = await node('n3').hang('etcd');
  await untilBackends('only n3 to be down', (it) =>
    it.name === 'n3' ? it.state === 'down' && it.reason.includes('etcd') : isReady(it),
  );
  await client.served();
  await etcd.assertStillHung();
});

step('set changes one option, and keeps the others', async () => {
  const { system } = node('n2');
  await system.sh('holdfast kubernetes set --class edge');
  await system.sh('holdfast kubernetes set --mark-dead-pods');
  assert.partialDeepStrictEqual(await system.json(['holdfast', 'kubernetes', 'status']), {
    loadBalancerClass: 'edge',
    marksDeadPods: true,
    hasProbeToken: true,
  });
  await untilServed();
});

step("the leader renews the speakers' token, and a worker joins with the new one", async () => {
  const { system } = node('n1');
  const storedId = async (): Promise<string> => {
    const line = '-n holdfast-system get secret holdfast-speaker -o jsonpath={.data.token}';
    return String(Buffer.from(await kubernetes.kubectl(line), 'base64')).split('.')[0] ?? '';
  };
  const idOfWorker = async (): Promise<string | undefined> =>
    (await statusOn(system)).members.find(({ name, reachable }) => name === 'n4' && reachable)?.id;
  // A revoked token is due at once. The unit tests cover one that is due by its age.
  const former = await storedId();
  await system.sh(`holdfast token revoke ${former}`);
  await until(
    async () => {
      const id = await storedId();
      return id !== former && (await system.sh('holdfast token list')).includes(id);
    },
    { everyMs: 1_000, what: 'a new token in the Secret' },
  );

  const formerId = await until(idOfWorker, { what: 'the speaker on n4' });
  await system.sh('holdfast member remove n4');
  await until(async () => ((await idOfWorker()) ?? formerId) !== formerId, {
    everyMs: 1_000,
    what: 'the speaker on n4 to join again',
  });
});

step('after an upgrade of the packages, status asks to upgrade the speakers', async () => {
  const [install, addSpeakers] = manual as [TypedLine, TypedLine];
  const other = { dist: join(lab.directory, 'next-dist'), version: NEXT_VERSION };
  const target = join(lab.directory, 'packages/next');
  await bundleAsVersion(other.dist, other.version);
  await pack({ architecture, formats: [deb], target, quick: true, other });
  const archive = await buildOciImage({
    architectures: [architecture],
    target,
    quick: true,
    other,
  });
  for (const { system } of nodes.slice(3))
    await system.sh(`ctr -n k8s.io images import ${archive}`);

  const upgrader = new Typist(
    controllers.map(({ system }) => system),
    target,
  );
  const untilVersions = (pattern: RegExp): Promise<StatusDocument> =>
    until(
      async () => {
        const status = await statusOn(node('n1').system);
        const upgraded = status.members.filter((it) => it.version === NEXT_VERSION && it.reachable);
        const names = upgraded.map((it) => it.name).sort();
        return pattern.test(names.join()) && status.verdict === 'healthy' && status;
      },
      { everyMs: 1_000, what: `${pattern} to be upgraded` },
    );
  for (const at of [1, 2, 3]) {
    await upgrader.type({ ...install, host: `node${at}` }, slowly);
    await untilVersions(new RegExp(`n${at}`));
  }
  const { warnings } = await untilVersions(/^n1,n2,n3$/);
  assert.match(warnings.join('\n'), /speakers on n\d.* run .*holdfast kubernetes add-speakers/);

  assert.match(await upgrader.type(addSpeakers, slowly), /^2 of 2 speakers ready/);
  assert.doesNotMatch((await untilVersions(/^n1,n2,n3,n4,n5$/)).warnings.join(), /speakers on/);
  await untilServed();
});

step('the documented uninstall leaves nothing behind', async () => {
  const [removeSpeakers, disconnect, ...rest] = manual.slice(2) as [TypedLine, TypedLine];
  await node('n1').system.sh('test -x /usr/bin/kubectl-holdfast');
  assert.match(await type(removeSpeakers), /^removed 2 speakers/);
  assert.match(await type(disconnect), /the ServiceAccount was deleted/);
  await untilBackends('401 from all', (it) => it.unauthorized === true);
  for (const { system } of controllers) await system.sh(`test ! -e ${tokenFile}`);
  const kinds = 'daemonsets,serviceaccounts,secrets,roles,rolebindings,clusterroles';
  const objects = await kubernetes.kubectl(`get ${kinds},clusterrolebindings -A -o name`);
  assert.doesNotMatch(objects, /holdfast/);

  const { node1: last = [], node2: others = [] } = Object.groupBy<string, TypedLine>(
    rest,
    ({ host }) => host,
  );
  for (const host of ['node3', 'node2']) {
    for (const each of others) assert.doesNotMatch(await type({ ...each, host }), /still lists/);
  }
  const refused = await node('n1').system.exec(['holdfast', 'leave']);
  assert.match(refused.stderr, /only voter.*holdfast reset/s);
  for (const each of last) await type(each);

  const inspect = `ps -eo args; ip -o address; nft list tables; tc filter show dev eth0 ingress
    find /var/lib /var/cache /etc /usr -path '*holdfast*' ! -type d ! -path '*/containerd/*'`;
  for (const { name, system } of nodes) {
    let found = '';
    const isClean = async (): Promise<boolean> => {
      const lines = (await system.sh(inspect)).split('\n');
      found = lines.filter((it) => /holdfast|10\.77\.0\.100\//.test(it) && !isOurs(it)).join('\n');
      return found === '';
    };
    await until(isClean, { everyMs: 1_000, what: `no trace on ${name}`, saw: () => found });
  }
});

/** The test's own command and its web pod, which runs on the Node.js of the image. */
function isOurs(line: string): boolean {
  return /service-pod|find \/var\/lib|holdfast-lab-/.test(line);
}
