/**
 * Planned work loses no connection where Cilium replaces kube-proxy, over IPv4 and IPv6. Cilium is
 * the stand-in of harness/cilium.ts, and the agents have the unit's capabilities.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { defined } from '../../../src/base/assert.ts';
import { MAX_HALF_OPEN } from '../../../src/linux/responder/cilium-connections.ts';
import {
  type CiliumStandIn,
  GATEWAY_PORT,
  POD_SERVICE_PORT,
  startCilium,
} from '../harness/cilium.ts';
import { throughout, until } from '../harness/clock.ts';
import { Held } from '../harness/held.ts';
import type { Host } from '../harness/host.ts';
import { addNode } from '../harness/kube-node.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { ProxiedCluster, shell } from '../harness/proxied-cluster.ts';
import { untilStatus } from '../harness/service.ts';
import { untilAnswered } from '../harness/service-cluster.ts';

const COUNT = 20;
const local = { externalTrafficPolicy: 'Local' };
const services = {
  cluster: { vips: ['10.77.0.200', 'fd77::200'], port: POD_SERVICE_PORT, spec: {} },
  local: { vips: ['10.77.0.201', 'fd77::201'], port: POD_SERVICE_PORT, spec: local },
  gateway: { vips: ['10.77.0.202', 'fd77::202'], port: GATEWAY_PORT, spec: {} },
  spread: { vips: ['10.77.0.203', 'fd77::203'], port: POD_SERVICE_PORT, spec: local },
} as const;
type Name = keyof typeof services;
const unspread: readonly Name[] = ['cluster', 'local', 'gateway'];
const vips = unspread.flatMap((name) => services[name].vips);

let lab: Lab;
let cluster: ProxiedCluster;
const ciliums = new Map<Host, CiliumStandIn>();
let nextPort = 10_000;

before(async () => {
  lab = await createLab({ hosts: 4, ipv6: true });
  cluster = await ProxiedCluster.form(lab, 'voter');
  await Promise.all(
    cluster.members.map(async (host) => {
      const [cilium] = await Promise.all([
        startCilium(host),
        addNode(cluster.api, host),
        host.stopAgent(60_000),
      ]);
      ciliums.set(host, cilium);
      await host.startAgent();
    }),
  );
  for (const name of unspread) await expose(name);
  await untilAnswered(lab, vips, /^n\d$/);
  await cluster.raft.settled();
});
after(() => lab?.close());

function expose(name: Name, annotations: object = {}): Promise<void> {
  const { vips, port, spec } = services[name];
  return cluster.expose(name, [1, 2, 3], {
    spec: { ...spec, ports: [{ name: 'http', port }] },
    annotations: { ...annotations, 'holdfast/addresses': vips.join() },
  });
}

const notOn = ({ name }: Host): RegExp => new RegExp(`^(?!${name})n\\d$`);

async function holderOf(vip: string): Promise<Host> {
  return lab.host((await untilAnswered(lab, [vip], /^n\d$/)).get(vip) ?? '');
}

function cordon(host: Host, unschedulable: boolean): Promise<unknown> {
  return cluster.api.call('PATCH', `/api/v1/nodes/${host.name}`, { spec: { unschedulable } });
}

class Clients implements AsyncDisposable {
  readonly #all: (readonly [string, Held])[] = [];

  async open(names: readonly Name[]): Promise<readonly Held[]> {
    const open = async (address: string, port: number): Promise<Held> => {
      nextPort += 100;
      const config = { address, port, count: COUNT, firstPort: nextPort };
      const held = await Held.open(lab.client, config);
      this.#all.push([address, held]);
      return held;
    };
    return await Promise.all(
      names.flatMap((name) => services[name].vips.map((vip) => open(vip, services[name].port))),
    );
  }

  async assertAlive(when: string): Promise<void> {
    const alive = { answered: COUNT, ended: {}, silent: 0 };
    for (const [vip, held] of this.#all)
      assert.deepEqual({ vip, when, ...(await held.speak()) }, { vip, when, ...alive });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all(this.#all.map(([, held]) => held.stop()));
  }
}

test('a former holder finds its connections, for which its handover is renewed', async () => {
  const addresses = [...services.cluster.vips, ...services.gateway.vips];
  const table = import.meta.resolve('../../../src/linux/responder/handover.ts');
  const code = `const { EbpfHandovers } = await import('${table}');
    const table = new EbpfHandovers(() => {}, () => new Set());
    const found = await Promise.all(process.argv.slice(1).map((it) => table.hasConnections(it)));
    console.log(process.argv.slice(1).filter((_, at) => found[at]).join());`;
  const connected = async (): Promise<string[]> => {
    const command = [process.execPath, '--input-type=module', '-e', code, ...addresses];
    const lists = await Promise.all(
      cluster.members.map((host) => host.exec([...host.agentWrapper, ...command])),
    );
    for (const { code, stderr } of lists) assert.equal(code, 0, stderr);
    return lists.flatMap(({ stdout }) => stdout.match(/[^,\n]+/g) ?? []).sort();
  };
  {
    await using clients = new Clients();
    await clients.open(['cluster', 'gateway']);
    assert.deepEqual(await connected(), addresses.toSorted());
  }
  await until(async () => (await connected()).length === 0, { what: 'no open connection' });
});

test('connections survive a rolling restart of all agents', async () => {
  await using clients = new Clients();
  await clients.open(unspread);
  for (const host of cluster.members) {
    await host.stopAgent(60_000);
    await untilAnswered(lab, vips, notOn(host));
    await clients.assertAlive(`while ${host.name} is stopped`);
    if (host.name === 'n1') await clients.open(unspread);
    await host.startAgent();
    await cluster.raft.settled();
    await clients.assertAlive(`after ${host.name} has started`);
  }
});

test('VIPs leave a cordoned Node and return to it, with their connections', async () => {
  await using clients = new Clients();
  await clients.open(unspread);
  const first = await holderOf(services.cluster.vips[0]);
  const others = cluster.members.filter((host) => host !== first);
  await cordon(first, true);
  await untilAnswered(lab, vips, notOn(first));
  await clients.assertAlive('after the cordon');
  await cordon(first, false);
  for (const host of others) await cordon(host, true);
  await untilAnswered(lab, vips, new RegExp(`^${first.name}$`));
  await clients.assertAlive('after the return');
  const { warnings } = await untilStatus(first, 'a status', () => true);
  assert.doesNotMatch(warnings.join('\n'), /is cordoned but keeps|cannot list/);
  for (const host of others) await cordon(host, false);
});

test("spread connections survive a kill of the holder's agent, and its cleanup", async () => {
  const untilSpreading = (host: Host): Promise<unknown> =>
    untilStatus(host, 'spreading', (status) => Boolean(status.services?.spread?.here.length));
  await expose('spread', { 'holdfast/spread': 'true' });
  await Promise.all(cluster.members.map(untilSpreading));
  await using clients = new Clients();
  const isSpread = async (held: Held): Promise<boolean> => (await held.report()).servers.length > 1;
  await until(
    async () =>
      !(await Promise.all((await clients.open(['spread'])).map(isSpread))).includes(false),
    { everyMs: 500, what: 'connections to several nodes' },
  );
  const holder = await holderOf(services.spread.vips[0]);
  const restart = async (): Promise<void> => {
    await holder.killAgent();
    await holder.must(['cleanup']);
    await holder.startAgent();
    await untilSpreading(holder);
  };
  await throughout(restart(), () => clients.assertAlive('in the restart'));
  await clients.assertAlive('after the restart');
});

test('the entries that a SYN flood has left in Cilium do not fill the table of a handover', async () => {
  const [syns, firstPort, [vip]] = [6_000, 20_000, services.cluster.vips];
  const holder = await holderOf(vip);
  const run = async (place: Pick<Host, 'exec'>, code: string): Promise<string> => {
    const wrapper = place === holder ? holder.agentWrapper : [];
    const result = await place.exec([
      ...wrapper,
      process.execPath,
      '--input-type=module',
      '-e',
      code,
    ]);
    assert.equal(result.code, 0, result.stderr);
    return result.stdout;
  };
  await using clients = new Clients();
  await clients.open(['cluster']);
  const unanswered = `${firstPort}-${firstPort + syns}`;
  const drop = `type filter hook input priority 0; tcp dport ${unanswered} drop;`;
  await shell(lab.client, `nft 'table inet deaf { chain c { ${drop} }; }'`);
  await run(
    lab.client,
    `import { connect } from 'node:net';
    for (let localPort = ${firstPort}; localPort < ${firstPort + syns}; localPort++) {
      const socket = connect({ host: '${vip}', port: ${POD_SERVICE_PORT}, localPort });
      await new Promise(setImmediate);
      socket.destroy();
    }`,
  );
  const table = import.meta.resolve('../../../src/linux/responder/handover.ts');
  const copied = await run(
    holder,
    `const { EbpfHandovers } = await import('${table}');
    const table = new EbpfHandovers(() => {}, () => new Set());
    table.track('${vip}', { index: 1, mac: '${holder.mac}' });
    await table.addExisting('${vip}');
    console.log(table.counts('${vip}').connections);`,
  );
  assert.equal(Number(copied), COUNT + MAX_HALF_OPEN);
});

test('VIPs return with their connections to a host where servers have reset very many', async () => {
  const [vip] = services.cluster.vips;
  const first = await holderOf(vip);
  const others = cluster.members.filter((host) => host !== first);
  const resets = { vip, first: 0, count: 140_000, idleSeconds: 600 };
  await defined(ciliums.get(first), 'Cilium').addEntries(resets);
  await using clients = new Clients();
  await clients.open(unspread);
  await cordon(first, true);
  await untilAnswered(lab, vips, notOn(first));
  await clients.open(unspread);
  await cordon(first, false);
  for (const host of others) await cordon(host, true);
  await untilAnswered(lab, vips, new RegExp(`^${first.name}$`));
  await clients.assertAlive('after the return');
  await clients.open(unspread);
  await clients.assertAlive('after new connections');
  for (const host of others) await cordon(host, false);
});
