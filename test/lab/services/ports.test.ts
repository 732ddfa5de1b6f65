/**
 * What clients see when a Service's ports open and close, and on ports that it does not list. The
 * lab has a real API server, and kube-proxy in iptables and nftables mode.
 */
import assert from 'node:assert/strict';
import { appendFileSync, mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, type TestContext, test } from 'node:test';
import { until } from '../harness/clock.ts';
import { Held } from '../harness/held.ts';
import type { Host } from '../harness/host.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { inNamespace } from '../harness/namespace.ts';
import type { SteadySenderConfig } from '../harness/programs/steady-sender-child.ts';
import { shell } from '../harness/proxied-cluster.ts';
import { nodesIn, SAMPLE_PORT, Sampler, startServicePod } from '../harness/sampler.ts';
import { POD_PORT, podOf, SpreadCluster } from '../harness/spread-cluster.ts';
import { Station } from '../harness/station.ts';

const services = '/api/v1/namespaces/default/services';
const slices = '/apis/discovery.k8s.io/v1/namespaces/default/endpointslices';
const role = '/apis/rbac.authorization.k8s.io/v1/clusterroles/holdfast';
/** The pool of 230 and up spreads its `Local` Services, and the pool of 200 and up does not. */
const vipsAt = (last: number): [string, string] => [`10.77.0.${last}`, `fd77::${last}`];
const COUNT = 6;

let lab: Lab;
let cluster: SpreadCluster;
let client: Sampler;

before(async () => {
  lab = await createLab({ hosts: 4, ipv6: true });
  cluster = await SpreadCluster.form(lab);
  client = await Sampler.start(lab.client);
  // As with any CNI, conntrack runs before the first Service exists.
  const tracking =
    'table inet cni { chain c { type filter hook forward priority 0; ct state new; }; }';
  for (const host of lab.hosts) await shell(host, `nft '${tracking}'`);
});
after(() => lab?.close());

interface Port {
  readonly name: string;
  readonly protocol: 'TCP' | 'UDP';
  readonly port: number;
}

const tcp = (port: number): Port => ({ name: 'tcp', protocol: 'TCP', port });
const udp = (port: number): Port => ({ name: 'udp', protocol: 'UDP', port });

/** Creates a dual-stack `Local` Service for the pods on these nodes. */
async function expose(
  name: string,
  vips: readonly string[],
  options: { nodes: readonly string[]; ports: readonly Port[]; target?: number },
): Promise<void> {
  const { nodes, ports, target = POD_PORT } = options;
  for (const family of [4, 6]) {
    await cluster.base.api.call('POST', slices, {
      metadata: { name: `${name}-${family}`, labels: { 'kubernetes.io/service-name': name } },
      addressType: `IPv${family}`,
      ports: [tcp(target), udp(target)],
    });
  }
  await cluster.scale(name, Object.fromEntries(nodes.map((node) => [node, 1])));
  await cluster.base.api.createService(
    name,
    { ipFamilyPolicy: 'RequireDualStack', externalTrafficPolicy: 'Local', ports },
    { 'holdfast/addresses': vips.join() },
  );
}

/**
 * Keeps the controller from writing the Services' status, from which kube-proxy makes its rules.
 * The moment between a VIP's claim and its rule then lasts until the returned function is called.
 */
async function delayRules(t: TestContext): Promise<() => Promise<unknown>> {
  const { api } = cluster.base;
  const { rules } = await api.call<{ rules: { resources?: string[] }[] }>('GET', role);
  const others = rules.filter(({ resources }) => !resources?.includes('services/status'));
  await api.call('PATCH', role, { rules: others });
  const restore = (): Promise<unknown> => api.call('PATCH', role, { rules });
  t.after(restore);
  return restore;
}

/** Returns a function that waits until each address has replied, and names the servers. */
async function keepSending(
  t: TestContext,
  config: SteadySenderConfig,
): Promise<() => Promise<string[]>> {
  const station = await Station.start({
    namespace: lab.client.namespace,
    program: new URL('../harness/programs/steady-sender-child.ts', import.meta.url),
    config,
    logFile: `${lab.client.directory}/sender.log`,
  });
  t.after(() => station.stop());
  let servers: Record<string, string> = {};
  const hasAllReplies = async (): Promise<string[] | false> => {
    servers = (await station.request('servers', null)) as Record<string, string>;
    return config.addresses.every((it) => it in servers) && Object.values(servers);
  };
  const what = `UDP replies from ${config.addresses}`;
  return () => until(hasAllReplies, { everyMs: 100, what, saw: () => JSON.stringify(servers) });
}

/** Waits until some host has an unanswered conntrack entry for each VIP. */
async function untilStuck(vips: readonly string[], protocol: string, port: number): Promise<void> {
  const entry = new RegExp(`${protocol} .* dst=(\\S+) sport=\\d+ dport=${port} .*UNREPLIED`, 'g');
  const missing = new Set(vips);
  const hasAll = async (): Promise<boolean> => {
    for (const host of lab.hosts) {
      const table = await shell(host, 'cat /proc/net/nf_conntrack');
      for (const [, address = ''] of table.matchAll(entry))
        missing.delete(address.replace(/(:0000)+:0*/, '::'));
    }
    return missing.size === 0;
  };
  await until(hasAll, { everyMs: 100, what: 'conntrack entries', saw: () => [...missing] });
}

test('a UDP client that is already sending reaches a new Service', async (t) => {
  const vips = [200, 201, 202].map(vipsAt);
  const served = await keepSending(t, { addresses: vips.flat(), port: SAMPLE_PORT });
  const writeRules = await delayRules(t);
  for (const [at, pair] of vips.entries())
    await expose(`syslog-${at}`, pair, { nodes: [`n${at + 2}`], ports: [udp(SAMPLE_PORT)] });
  await untilStuck(vips.flat(), 'udp', SAMPLE_PORT);
  await writeRules();
  assert.deepEqual(new Set(await served()), new Set(['n2', 'n3', 'n4']));
});

test('such a client is also served if its flow is spread to another node', async (t) => {
  const vips = [230, 231, 232].map(vipsAt);
  const served = await keepSending(t, { addresses: vips.flat(), port: SAMPLE_PORT });
  const writeRules = await delayRules(t);
  for (const [at, pair] of vips.entries())
    await expose(`wide-${at}`, pair, { nodes: ['n2', 'n3', 'n4'], ports: [udp(SAMPLE_PORT)] });
  await untilStuck(vips.flat(), 'udp', SAMPLE_PORT);
  // The client's address is hashed to the same node for all three Services.
  const holders = await Promise.all(vips.map(([vip]) => cluster.holderOf(vip)));
  assert.ok(new Set(holders).size > 1, 'the VIPs have different holders');
  await writeRules();
  await served();
});

test('such a client is also served if its Service shares the control-plane VIP', async (t) => {
  const n1 = lab.host('n1');
  const document = (await n1.json(['get', 'spec'])) as { spec: { vips: { address: string }[] } };
  const vips = document.spec.vips.map((vip) => ({ ...vip, services: ['default/shared'] }));
  const input = JSON.stringify({ ...document, spec: { ...document.spec, vips } });
  await n1.must(['apply', '-f', '-', '--yes'], { input });
  startServicePod(n1, podOf(n1).namespace, POD_PORT);
  const addresses = vips.map(({ address }) => address);
  const served = await keepSending(t, { addresses, port: SAMPLE_PORT });
  await untilStuck(addresses, 'udp', SAMPLE_PORT);
  const writeRules = await delayRules(t);
  await expose('shared', addresses, { nodes: ['n1'], ports: [udp(SAMPLE_PORT)] });
  // kube-proxy deletes a Service's entries itself when it learns of the first endpoint.
  const knowsPod = async (): Promise<boolean> =>
    (await shell(n1, 'nft list ruleset; iptables-save')).includes('10.244.1.2');
  await until(knowsPod, { what: "kube-proxy's rule for the ClusterIP" });
  await writeRules();
  assert.deepEqual(await served(), ['n1', 'n1']);
});

test("a connection that starts before kube-proxy's rule is served", async (t) => {
  const vips = vipsAt(203);
  const writeRules = await delayRules(t);
  await expose('early', vips, { nodes: ['n3'], ports: [tcp(SAMPLE_PORT)] });
  for (const vip of vips) await cluster.holderOf(vip);
  // Each attempt uses the same source port, and so would meet the first attempt's entry.
  const connect = (vip: string): Promise<string> =>
    shell(
      lab.client,
      `curl -gs --noproxy '*' --http0.9 --local-port ${20_000 + vips.indexOf(vip)} --max-time 1 ` +
        `http://${vip.includes(':') ? `[${vip}]` : vip}:${SAMPLE_PORT}/ || true`,
    );
  const attempts = vips.map((vip) =>
    until(async () => (await connect(vip)).startsWith('n3 '), { what: `a reply from ${vip}` }),
  );
  await Promise.all([...attempts, untilStuck(vips, 'tcp', SAMPLE_PORT).then(writeRules)]);
});

for (const [kind, last] of [
  ['one holder', 204],
  ['spread', 233],
] as const) {
  test(`open connections outlast the renumbering of their port, and a move: ${kind}`, async (t) => {
    const [name, vips] = [`renumbered-${last}`, vipsAt(last)];
    await expose(name, vips, { nodes: ['n2', 'n3', 'n4'], ports: [tcp(SAMPLE_PORT)] });
    await client.untilNodes(vips, kind === 'spread' ? 'n2,n3,n4' : /^n\d$/);
    const clients: Held[] = [];
    for (const address of vips) {
      const firstPort = 10_000 + 40 * last + 20 * clients.length;
      const held = await Held.open(lab.client, {
        address,
        port: SAMPLE_PORT,
        count: COUNT,
        firstPort,
      });
      t.after(() => held.stop());
      clients.push(held);
    }
    const assertAlive = async (when: string): Promise<void> => {
      for (const held of clients)
        assert.deepEqual(await held.speak(), { answered: COUNT, ended: {}, silent: 0 }, when);
      for (const vip of vips)
        assert.doesNotMatch(
          nodesIn(await client.replies(vip, { sources: [null], timeoutMs: 500 })),
          /n\d/,
        );
    };

    await cluster.base.api.call('PATCH', `${services}/${name}`, { spec: { ports: [tcp(81)] } });
    await client.untilNodes(vips, /^n\d(,n\d)*$/, { port: 81 });
    await assertAlive('after the change');

    for (const vip of vips) {
      const holder = await cluster.holderOf(vip);
      await lab.host('n1').must(['member', 'drain', holder.name]);
      await until(async () => (await cluster.holderOf(vip)) !== holder, { what: 'the move' });
      await lab.host('n1').must(['member', 'undrain', holder.name]);
    }
    await assertAlive('after the move');
  });
}

test('`service check` names the admitted ports, and the guide for TFTP or FTP', async () => {
  await expose('boot', vipsAt(206), { nodes: ['n2'], ports: [udp(69), tcp(21)] });
  for (const vip of vipsAt(206)) await cluster.holderOf(vip);
  const advice = async (name: string): Promise<string[]> => {
    const { steps } = await cluster.base.check(name);
    return steps
      .filter(({ step }) => step === 'data-ports')
      .map((it) => `${it.status}: ${it.message}`);
  };
  assert.match(
    String(await advice('boot')),
    /^skipped: TFTP and passive FTP .*guides\/services\.md$/,
  );
  assert.match(String(await advice('early')), /^ok: the VIP admits \d+\/(tcp|udp).* drops other/);
});

/** Serves one file by TFTP, from another port for each transfer, as the protocol prescribes. */
async function serveTftp(host: Host): Promise<void> {
  const root = join(host.directory, 'tftp');
  mkdirSync(root);
  writeFileSync(join(root, 'boot'), host.name.repeat(2_000));
  const argv = ['dnsmasq', '--no-daemon', '--conf-file=/dev/null', '--port=0', '--enable-tftp'];
  const server = host.spawn(inNamespace(podOf(host).namespace, [...argv, `--tftp-root=${root}`]), {
    log: 'tftp',
  });
  await until(() => server.log().includes(root), { what: 'dnsmasq', saw: () => server.log() });
  const helper = `table ip tftp {
    ct helper tftp { type "tftp" protocol udp; }
    chain c { type filter hook prerouting priority 0; udp dport 69 ct helper set "tftp"; }
  }`;
  await shell(host, `nft '${helper}'`);
}

test('`filterServicePorts: false` admits TFTP and the translation of a whole address', async () => {
  const [plain, spread] = [vipsAt(205), vipsAt(234)];
  for (const host of cluster.workers) {
    await serveTftp(host);
    const number = host.name.slice(1);
    const wholeAddress = `table inet vm { chain c {
      type nat hook prerouting priority -90
      ip daddr { ${plain[0]}, ${spread[0]} } dnat ip to 10.244.${number}.2
      ip6 daddr { ${plain[1]}, ${spread[1]} } dnat ip6 to fd44:${number}::2
    }; }`;
    await shell(host, `nft '${wholeAddress}'`);
  }
  const options = { nodes: ['n2', 'n3', 'n4'], ports: [udp(69)], target: 69 };
  await expose('tftp', plain, options);
  await expose('tftp-spread', spread, options);
  const download = (vip: string): Promise<string> =>
    shell(lab.client, `curl -s --noproxy '*' --max-time 2 tftp://${vip}/boot || true`);
  for (const vip of [...plain, ...spread]) {
    await cluster.holderOf(vip);
    const replies = await client.replies(vip, { port: POD_PORT, sources: [null], timeoutMs: 500 });
    assert.doesNotMatch(nodesIn(replies), /n\d/, `${vip} drops an unlisted port by default`);
  }
  assert.notEqual((await download(plain[0])).length, 4_000);

  for (const host of cluster.workers) {
    appendFileSync(join(host.dataDir, 'agent.yaml'), 'filterServicePorts: false\n');
    await host.stopAgent(60_000);
    await host.startAgent();
  }
  await client.untilNodes(plain, /^n\d$/, { port: POD_PORT });
  await client.untilNodes(spread, 'n2,n3,n4', { port: POD_PORT });
  for (const vip of [plain[0], spread[0]])
    await until(async () => (await download(vip)).length === 4_000, { what: `TFTP from ${vip}` });

  const config = { address: plain[0], port: POD_PORT, count: COUNT };
  const held = await Held.open(lab.client, config);
  const holder = await cluster.holderOf(plain[0]);
  await lab.host('n1').must(['member', 'drain', holder.name]);
  await until(async () => (await cluster.holderOf(plain[0])) !== holder, { what: 'the move' });
  assert.deepEqual(await held.speak(), { answered: COUNT, ended: {}, silent: 0 });
});
