/**
 * An agent fails, and then an API server does. In each combination, new connections must work
 * within 10 s, as they do with keepalived and HAProxy. Each data path has a port of the VIP, and
 * clients outside the cluster, on each member and in a pod use all ports at once.
 */
import assert from 'node:assert/strict';
import { apiServerPort } from '../harness/api-server.ts';
import { monotonicMs, until } from '../harness/clock.ts';
import { waitForPaths, waitForStates } from '../harness/data-paths.ts';
import { tally } from '../harness/gaps.ts';
import { moveTo } from '../harness/hand-over.ts';
import type { Host } from '../harness/host.ts';
import { addPod } from '../harness/pods.ts';
import type { ApiServerMode } from '../harness/programs/api-server-child.ts';
import { shell } from '../harness/proxied-cluster.ts';
import { type Scene, scenarios } from '../harness/scene.ts';
import { changeSpec } from '../harness/spec.ts';
import { Traffic } from '../harness/traffic.ts';

const PORTS = { relay: apiServerPort, nftables: 7001, proxy: 7002 } as const;
const EVERY_MS = 50;
/** The 10 s, counted in one client's attempts. */
const ATTEMPTS_ALLOWED = 10_000 / EVERY_MS;
/** How many connections in a row must work. */
const IN_A_ROW = 30;
const POD_ADDRESS = '10.244.3.2';

interface Client {
  readonly name: string;
  /** The member on which it runs, if any. */
  readonly host: Host | null;
  readonly isPod: boolean;
  readonly dataPath: string;
  readonly traffic: Traffic;
}

const clients: Client[] = [];

const scenario = scenarios({
  ipv6: true,
  prepare: async (scene) => {
    const { lab } = scene;
    await changeSpec(scene, (spec) => {
      spec.frontends = Object.entries(PORTS).map(([name, port]) => ({
        name,
        vip: lab.vip,
        port,
        dataPath: name === 'relay' ? 'auto' : name,
        backends: { members: { port: apiServerPort } },
      }));
    });
    const places = [
      { from: lab.client, host: null },
      ...lab.hosts.map((host) => ({ from: host, host })),
      { from: await addPod(lab, lab.host('n3'), 3), host: lab.host('n3') },
    ];
    for (const { from, host } of places) {
      for (const [dataPath, port] of Object.entries(PORTS)) {
        const target = { address: lab.vip, port, everyMs: EVERY_MS, giveUpMs: 2_000 };
        const traffic = await Traffic.start(from, target);
        const isPod = host !== null && from !== host;
        clients.push({ name: `${from.name} by ${dataPath}`, host, isPod, dataPath, traffic });
      }
    }
  },
});

/** Waits until all servers are up, and the holder sends connections to each of them. */
async function untilSound(scene: Scene): Promise<Host> {
  await scene.cluster.settled();
  await waitForStates(scene, {});
  await waitForPaths(scene, { relay: 'relay', nftables: 'nftables', proxy: 'proxy' });
  await scene.untilEveryHostServes();
  return scene.holder();
}

/**
 * The source ports that this client cannot use. A former holder keeps the sockets of the proxy's
 * connections for a minute. With early demux, which is the kernel's default, a pod's SYN from the
 * same port is matched to such a socket and is not forwarded, as with keepalived and HAProxy:
 * docs/design/data-paths.md#rare-cases
 */
async function blockedPorts({ host, isPod, dataPath }: Client): Promise<ReadonlySet<unknown>> {
  if (host === null || !isPod || dataPath !== 'proxy') return new Set();
  const sockets = await shell(host, `ss -Htan sport = :${PORTS.proxy} dst ${POD_ADDRESS}`);
  return new Set([...sockets.matchAll(/:(\d+) *$/gm)].map(([, port]) => Number(port)));
}

/**
 * Resolves with null once a row of the client's connections has reached working servers, or with
 * what it saw if no such row has begun in time. An unready stand-in still answers, so a connection
 * to a `broken` server counts as failed.
 */
async function failureOf(client: Client, broken: readonly string[]): Promise<string | null> {
  const { name, traffic } = client;
  const blocked = await blockedPorts(client);
  const since = monotonicMs();
  await traffic.forget();
  const judge = async (): Promise<{ readonly failure: string | null } | undefined> => {
    const { successes, failures, openSince } = await traffic.report();
    // A connection that waits has no outcome yet, while those after it have.
    const before = Math.min(...openSince.filter((started) => started >= since));
    const outcomes = [...successes, ...failures.filter(({ port }) => !blocked.has(port))]
      .filter(({ started }) => started >= since && started < before)
      .toSorted((a, b) => a.started - b.started)
      .map((each) => {
        if ('reason' in each) return each.reason;
        return broken.includes(each.server) ? `reached ${each.server}` : null;
      });
    const lastFailed = outcomes.findLastIndex((outcome) => outcome !== null);
    if (lastFailed >= ATTEMPTS_ALLOWED) {
      // If a third of these fail, a broken server gets its share. If all fail, the path is down.
      const last = tally(outcomes.slice(-IN_A_ROW).map((outcome) => outcome ?? 'served'));
      return { failure: `${name}: ${JSON.stringify(Object.fromEntries(last))}` };
    }
    return outcomes.length - lastFailed > IN_A_ROW ? { failure: null } : undefined;
  };
  return (await until(judge, { everyMs: 300, what: `the connections of ${name}` })).failure;
}

async function assertServed(
  broken: readonly Host[],
  isExempt: (client: Client) => boolean = () => false,
): Promise<void> {
  const names = broken.map(({ name }) => name);
  const judged = clients.filter((client) => !isExempt(client));
  const failures = await Promise.all(judged.map((client) => failureOf(client, names)));
  assert.deepEqual(
    failures.filter((failure) => failure !== null),
    [],
  );
}

/** Each fault resolves with its repair. systemd runs `cleanup` after every exit of the agent. */
const AGENT_FAULTS = {
  stopped: async (host: Host) => {
    await host.stopAgent();
    await host.must(['cleanup']);
    return () => host.startAgent();
  },
  killed: async (host: Host) => {
    await host.killAgent();
    await host.must(['cleanup']);
    return () => host.startAgent();
  },
  frozen: async (host: Host) => {
    host.pauseAgent();
    return async () => host.resumeAgent();
  },
} satisfies Readonly<Record<string, (host: Host) => Promise<() => Promise<unknown>>>>;

/**
 * Whether a client depends on rules that its host's agent can no longer update, which is a known
 * issue. A frozen agent leaves all its rules. After a kill, `cleanup` leaves those of `relay`.
 */
function hasStaleRules({ host, dataPath }: Client, faulty: Host, agentFault: string): boolean {
  if (host !== faulty) return false;
  return agentFault === 'frozen' || (agentFault === 'killed' && dataPath === 'relay');
}

const SERVER_FAULTS = {
  unready: 'etcd-down',
  hung: 'hang',
  dead: 'refuse',
} as const satisfies Readonly<Record<string, ApiServerMode>>;

/** Prefers n3, which has the pod. */
function otherThan({ lab }: Scene, ...hosts: readonly Host[]): Host {
  return lab.hosts.findLast((host) => !hosts.includes(host)) ?? assert.fail('no host is left');
}

async function holderOtherThan(scene: Scene, faulty: Host): Promise<Host> {
  const other = async (): Promise<Host | undefined> => {
    const holder = await scene.holder();
    return holder === faulty ? undefined : holder;
  };
  return until(other, { everyMs: 100, what: `a holder other than ${faulty.name}` });
}

for (const [serverFault, mode] of Object.entries(SERVER_FAULTS)) {
  for (const role of ['the holder', 'a follower'] as const) {
    scenario(`all agents run, and the server of ${role} is ${serverFault}`, async (scene) => {
      const holder = await untilSound(scene);
      const broken = role === 'the holder' ? holder : otherThan(scene, holder);
      await scene.server(broken.name).setMode(mode);
      await assertServed([broken]);
    });

    for (const [agentFault, fail] of Object.entries(AGENT_FAULTS)) {
      for (const whose of ['its own', "the holder's", 'the third'] as const) {
        const name = `the agent of ${role} is ${agentFault}, and ${whose} server is ${serverFault}`;
        scenario(name, async (scene) => {
          const first = await untilSound(scene);
          const faulty = role === 'the holder' ? first : otherThan(scene, first);
          await using repairs = new AsyncDisposableStack();
          const repair = await fail(faulty);
          repairs.defer(async () => void (await repair()));
          const holder = await holderOtherThan(scene, faulty);
          const third = otherThan(scene, faulty, holder);
          const broken = { 'its own': faulty, "the holder's": holder, 'the third': third }[whose];
          await scene.server(broken.name).setMode(mode);
          await assertServed([broken], (client) => hasStaleRules(client, faulty, agentFault));
        });
      }
    }
  }
}

scenario('a pod on the former holder loses only the ports that it has just used', async (scene) => {
  await untilSound(scene);
  for (const name of ['n3', 'n1']) {
    await moveTo(scene.lab.host(name));
    await assertServed([]);
  }
  const blocked = await Promise.all(clients.map(blockedPorts));
  assert.equal(blocked.filter(({ size }) => size > 0).length, 1);
});

scenario('all programs of a follower hang', async (scene) => {
  const hung = otherThan(scene, await untilSound(scene));
  using repairs = new DisposableStack();
  hung.signalAll('SIGSTOP');
  repairs.defer(() => hung.signalAll('SIGCONT'));
  await assertServed([hung], (client) => hasStaleRules(client, hung, 'frozen'));
});

/** The distinct outcomes of twelve connections from a host to the port of `relay`. */
async function errorsOn({ lab }: Scene, host: Host): Promise<readonly (string | null)[]> {
  const url = `line://${lab.vip}:${PORTS.relay}/whoami`;
  const replies = await host.fetchAll(Array.from({ length: 12 }, () => url));
  return [...new Set(replies.map(({ error }) => error))];
}

scenario('the agent of a follower is stopped, and only its own server is left', async (scene) => {
  const holder = await untilSound(scene);
  const faulty = otherThan(scene, holder);
  await using repairs = new AsyncDisposableStack();
  const repair = await AGENT_FAULTS.stopped(faulty);
  repairs.defer(async () => void (await repair()));
  const others = scene.lab.hosts.filter((host) => host !== faulty);
  await Promise.all(others.map(({ name }) => scene.server(name).setMode('refuse')));
  await assertServed(others);

  // The holder serves that follower's own clients with NAT. If it cannot, they must not hang.
  const drop = 'chain forward { type filter hook forward priority 0; policy drop; }';
  const outcome = await holder.exec(['nft', `table inet wall { ${drop}; }`]);
  assert.equal(outcome.code, 0, outcome.stderr);
  repairs.defer(async () => void (await holder.exec(['nft', 'delete table inet wall'])));
  assert.deepEqual(await errorsOn(scene, faulty), ['ECONNREFUSED']);
});

scenario(
  'after a kill, the clients on that host are refused if all servers stop',
  async (scene) => {
    const faulty = otherThan(scene, await untilSound(scene));
    await using repairs = new AsyncDisposableStack();
    const repair = await AGENT_FAULTS.killed(faulty);
    repairs.defer(async () => void (await repair()));
    await Promise.all(scene.servers.map((server) => server.setMode('refuse')));
    assert.deepEqual(await errorsOn(scene, faulty), ['ECONNREFUSED']);
  },
);

scenario(
  'what a host without an agent has opened survives its return and a move',
  async (scene) => {
    const holder = await untilSound(scene);
    const faulty = otherThan(scene, holder);
    const repair = await AGENT_FAULTS.stopped(faulty);
    await using repairs = new AsyncDisposableStack();
    repairs.defer(async () => void (faulty.agentRuns || (await repair())));
    await scene.server(holder.name).setMode('refuse');
    await using streams = await scene.traffic({ everyMs: 0, streams: 12 }, faulty);
    await repair();
    await scene.server(holder.name).setMode('ok');
    await untilSound(scene);
    // A move to the client's own host would reset these connections, which have no NAT entry.
    await holder.must(['transfer', otherThan(scene, holder, faulty).name]);
    await holderOtherThan(scene, holder);
    await assertServed([]);
    const { streamEnds, openStreams } = await streams.report();
    assert.deepEqual({ streamEnds, openStreams }, { streamEnds: [], openStreams: 12 });
  },
);

scenario('what a host has opened after a kill survives a move to that host', async (scene) => {
  const holder = await untilSound(scene);
  const faulty = otherThan(scene, holder);
  const repair = await AGENT_FAULTS.killed(faulty);
  await using repairs = new AsyncDisposableStack();
  repairs.defer(async () => void (faulty.agentRuns || (await repair())));
  await using streams = await scene.traffic({ everyMs: 0, streams: 12 }, faulty);
  await repair();
  await untilSound(scene);
  // A voter that has just started is not eligible yet.
  await moveTo(faulty);
  await assertServed([]);
  const { streamEnds, openStreams } = await streams.report();
  assert.deepEqual({ streamEnds, openStreams }, { streamEnds: [], openStreams: 12 });
});
