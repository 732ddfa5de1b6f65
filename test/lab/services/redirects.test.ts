/**
 * A redirect's connections end with it. The client pools them under the pod's address, in both
 * families, and each reply names its pod.
 */
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { lasting, until } from '../harness/clock.ts';
import type { Host } from '../harness/host.ts';
import { shell } from '../harness/proxied-cluster.ts';
import { podOf } from '../harness/spread-cluster.ts';
import { Pool, serverOf } from '../scenarios/pool.ts';
import { bindIn, servePod } from '../scenarios/sockets.ts';
import {
  cluster,
  expose,
  feignDeath,
  lab,
  ourTables,
  podAddresses,
  remove,
  roles,
  services,
  setPods,
  slices,
  untilAvoiding,
} from './dead-nodes-fixture.ts';

const APP_PORT = 9000;
const REPLIES = 30;

/** In the pod of one host, with the pod of another as its server. */
class Client implements Disposable {
  readonly #namespace: string;
  readonly #addresses: readonly string[];
  readonly #pools: readonly Pool[];
  readonly #udp: ReturnType<typeof bindIn>;
  #replies: string[] = [];

  constructor(from: Host, to: Host) {
    const onReply = (server: string): void => void this.#replies.push(server);
    this.#namespace = podOf(from).namespace;
    this.#addresses = podAddresses(to);
    this.#pools = this.#addresses.map((address) => new Pool({ address, port: APP_PORT, onReply }));
    this.#udp = bindIn(this.#namespace, 6).on('message', (reply) => onReply(serverOf(reply)));
  }

  /** On the pooled connections, on new ones, and on one UDP flow to each address. */
  request(): void {
    for (const pool of this.#pools) pool.request(this.#namespace);
    for (const address of this.#addresses) {
      this.#udp.send(
        '?',
        APP_PORT,
        address.includes(':') ? address : `::ffff:${address}`,
        () => undefined,
      );
    }
  }

  /** The pods that send the next replies. */
  async servers(): Promise<string> {
    this.#replies = [];
    await this.#requestUntil(() => this.#replies.length >= REPLIES, 'replies');
    return [...new Set(this.#replies)].sort().join();
  }

  async untilPooled({ name }: Host): Promise<void> {
    await this.#requestUntil(
      () => this.#pools.every((it) => it.servers.includes(name)),
      `connections to ${name}`,
    );
  }

  /** Sends nothing, like a client that waits for a response. */
  async untilClosed({ name }: Host): Promise<void> {
    await until(() => this.#pools.every((it) => !it.servers.includes(name)), {
      what: `the connections to ${name} to end`,
    });
  }

  [Symbol.dispose](): void {
    for (const pool of this.#pools) pool[Symbol.dispose]();
    this.#udp.close();
  }

  async #requestUntil(isDone: () => boolean, what: string): Promise<void> {
    const attempt = async (): Promise<boolean> => {
      this.request();
      await lasting(100);
      return isDone();
    };
    await until(attempt, { what, saw: () => this.#replies });
  }
}

/** An application on two nodes, and on the third a client behind a LoadBalancer Service. */
async function deploy(
  t: TestContext,
  app = 'traefik',
): Promise<Readonly<Record<'live' | 'dead' | 'front', Host>> & { readonly client: Client }> {
  const [live, dead, front] = await roles();
  await setPods('web', []);
  await expose('app', [live, dead]);
  await expose('front', [front], { ports: [{ name: 'tcp', port: 443 }] });
  await cluster.api.call('PATCH', `${services}/front`, { metadata: { labels: { app } } });
  const ports = ['tcp', 'udp'].map((name) => ({
    name,
    protocol: name.toUpperCase(),
    port: APP_PORT,
  }));
  for (const family of [4, 6])
    await cluster.api.call('PATCH', `${slices}/app-${family}`, { ports });
  for (const host of [live, dead]) t.after(servePod(podOf(host).namespace, host.name, APP_PORT));
  const client = new Client(front, dead);
  t.after(async () => {
    client[Symbol.dispose]();
    await remove('app', 'front');
    await until(async () => (await cluster.vips('app', 'front')).length === 0, {
      what: 'the deletion',
    });
  });
  return { live, dead, front, client };
}

/** The dead node's pod still serves, so that it replies to whatever is not redirected. */
async function redirect(t: TestContext): ReturnType<typeof deploy> {
  const deployed = await deploy(t);
  const { live, dead, front, client } = deployed;
  await feignDeath(dead);
  await untilAvoiding([front]);
  await client.untilPooled(live);
  assert.equal(await client.servers(), live.name);
  return deployed;
}

/** The connections are reset a moment before the UDP flows are forgotten. */
async function untilForgotten(front: Host): Promise<void> {
  const isRedirected = (entry: string): boolean => {
    const [, to, answers] = / dst=(\S+) sport=\d+ dport=9000 .*?src=(\S+)/.exec(entry) ?? [];
    return to !== answers && /udp|ESTABLISHED/.test(entry);
  };
  const entries = async (): Promise<string[]> =>
    (await shell(front, 'cat /proc/net/nf_conntrack')).split('\n');
  await until(async () => !(await entries()).some(isRedirected), { what: 'no redirected entry' });
}

async function assertEnded({
  live,
  dead,
  front,
  client,
}: Awaited<ReturnType<typeof deploy>>): Promise<void> {
  await client.untilClosed(live);
  await untilForgotten(front);
  assert.equal(await client.servers(), dead.name);
}

/** Gives the address of the dead node's pod to a pod of another Service, on a live node. */
async function reuseAddress(live: Host, dead: Host): Promise<void> {
  await setPods('app', [live]);
  await setPods('web', [dead], () => ({ nodeName: 'n4', targetRef: { uid: 'other' } }));
}

test('after a cable cut, a sticky session reaches its own pod again', async (t) => {
  const deployed = await deploy(t);
  const { live, dead, front, client } = deployed;
  await lab.switch.cut(dead.name);
  await client.untilPooled(live);
  await lab.switch.heal();
  await untilAvoiding([front], false);
  await assertEnded(deployed);
});

test("a scraper never gets another pod's reply, unless its Service asks for that", async (t) => {
  const deployed = await deploy(t, 'prometheus');
  const { live, dead, front, client } = deployed;
  const annotate = (value: string | null): Promise<unknown> =>
    cluster.api.call('PATCH', `${services}/front`, {
      metadata: { annotations: { 'holdfast/redirect-dead-pods': value } },
    });
  await feignDeath(dead);
  await untilAvoiding([front]);
  assert.equal(await client.servers(), dead.name);
  await annotate('true');
  await client.untilPooled(live);
  await annotate(null);
  await assertEnded(deployed);
});

test("a reused address leads only to the other application's pod", async (t) => {
  const deployed = await redirect(t);
  await reuseAddress(deployed.live, deployed.dead);
  await assertEnded(deployed);
});

test('the cleanup after a killed agent ends the connections', async (t) => {
  const deployed = await redirect(t);
  await deployed.front.killAgent();
  await deployed.front.must(['cleanup']);
  assert.equal(await ourTables(deployed.front), '');
  await assertEnded(deployed);
});

test("a killed agent's successor ends them, also after a flush of the table", async (t) => {
  const deployed = await redirect(t);
  const { live, dead, front } = deployed;
  await front.killAgent();
  await shell(front, 'nft delete table inet holdfast_avoid');
  await reuseAddress(live, dead);
  await front.startAgent();
  await assertEnded(deployed);
});

/** As flannel and the CNI's bridge plugin connect them. */
async function bridgePods(): Promise<void> {
  for (const host of cluster.members) {
    await shell(
      host,
      `sysctl -qw net.bridge.bridge-nf-call-iptables=1 net.bridge.bridge-nf-call-ip6tables=1
      ip link add cni0 up type bridge; ip address flush dev pod0; ip link set pod0 master cni0
      ip address add 10.244.${host.name[1]}.1/24 dev cni0
      ip address add fd44:${host.name[1]}::1/64 dev cni0 nodad`,
    );
  }
}

for (const pods of ['routed', 'bridged']) {
  test(`while the agent hangs, the kernel rejects them, for ${pods} pods`, async (t) => {
    if (pods === 'bridged') await bridgePods();
    const { live, dead, front, client } = await redirect(t);
    front.pauseAgent();
    try {
      await until(async () => !(await ourTables(front)).includes('expires'), {
        what: 'the expiry',
      });
      assert.equal(await client.servers(), dead.name);
      await client.untilClosed(live);
    } finally {
      front.resumeAgent();
    }
  });
}

test('an idle connection of a bridged pod is reset even if no pod has the address', async (t) => {
  const { live, dead, client } = await deploy(t);
  await lab.switch.cut(dead.name);
  await client.untilPooled(live);
  await reuseAddress(live, dead);
  await client.untilClosed(live);
});
