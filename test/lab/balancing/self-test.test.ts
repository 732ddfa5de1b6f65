/**
 * Host settings that break the relay while every backend is healthy. With `dataPath: auto` clients
 * must be served by another path; with `dataPath: relay`, status must name the cause on every host.
 * The agents run with the systemd unit's capabilities.
 */
import assert from 'node:assert/strict';
import { fileURLToPath } from 'node:url';
import type { FrontendStatus } from '../../../src/cluster/status/document.ts';
import { relaying, statusOf } from '../harness/agent-view.ts';
import { apiServerPort } from '../harness/api-server.ts';
import { assertUnitRights, asUnit } from '../harness/as-unit.ts';
import { until } from '../harness/clock.ts';
import type { Host } from '../harness/host.ts';
import { inNamespace } from '../harness/namespace.ts';
import { fetchFrom, unanswered } from '../harness/reach.ts';
import { addRouter, defaultRoute, type Router } from '../harness/router.ts';
import { type Scene, scenarios } from '../harness/scene.ts';
import { must } from '../harness/shell.ts';
import { changeSpec } from '../harness/spec.ts';
import { Traffic } from '../harness/traffic.ts';

const synSender = fileURLToPath(
  new URL('../harness/programs/syn-sender-child.ts', import.meta.url),
);
const foreignProgram = fileURLToPath(
  new URL('../harness/programs/foreign-program-child.ts', import.meta.url),
);
let router: Router;

const scenario = scenarios({
  prepare: async ({ lab, cluster }) => {
    router = await addRouter(lab);
    for (const host of lab.hosts) {
      await defaultRoute(host, router);
      await host.stopAgent();
      host.agentWrapper = asUnit([host.directory]);
      await host.startAgent();
    }
    await cluster.settled();
    for (const host of lab.hosts) assertUnitRights(host);
  },
});

function on({ namespace }: { readonly namespace: string }, command: string): Promise<string> {
  return must(inNamespace(namespace, command.split(' ')));
}

function setDataPath(scene: Scene, dataPath: string): Promise<void> {
  return changeSpec(scene, (spec) => {
    for (const frontend of spec.frontends as { dataPath: string }[]) frontend.dataPath = dataPath;
  });
}

async function frontendOn(host: Host): Promise<FrontendStatus> {
  const [frontend] = (await statusOf(host)).frontends;
  assert.ok(frontend !== undefined);
  return frontend;
}

async function waitForPath(host: Host, wanted: RegExp): Promise<void> {
  let seen = '';
  const matches = async (): Promise<boolean> => {
    const { dataPath, dataPathReason } = await frontendOn(host);
    seen = `${dataPath} ${dataPathReason}`;
    return wanted.test(seen);
  };
  await until(matches, { everyMs: 200, what: `${wanted} on ${host.name}`, saw: () => seen });
}

async function waitForVerdict({ lab }: Scene, wanted: RegExp): Promise<void> {
  for (const host of lab.hosts) {
    let seen = '';
    const matches = async (): Promise<boolean> => {
      const { verdict, warnings } = await statusOf(host);
      seen = `${verdict} ${warnings.join()}`;
      return wanted.test(seen);
    };
    await until(matches, { everyMs: 200, what: `${wanted} on ${host.name}`, saw: () => seen });
  }
}

/** Starts on the relay under `auto`, with earlier hold times cleared. Returns the holder. */
async function begin(scene: Scene): Promise<Host> {
  await setDataPath(scene, 'nftables');
  await setDataPath(scene, 'auto');
  await relaying(scene);
  const holder = await scene.holder();
  await waitForPath(holder, /^relay auto: self-test answered by n\d, n\d$/);
  return holder;
}

/** A route change makes the agent test at once instead of within 30 seconds. */
async function retest(host: Host): Promise<void> {
  await on(host, 'ip route add blackhole 10.99.0.0/24');
  await on(host, 'ip route del blackhole 10.99.0.0/24');
}

/** Status names a new path shortly before it carries clients. */
async function waitForProxy({ lab }: Scene, holder: Host): Promise<void> {
  // Only the proxy has sockets on the VIP's address.
  const sockets = async (): Promise<readonly string[]> =>
    (await on(holder, `ss -Htan src ${lab.vip} dst ${lab.client.address}`))
      .split(/\s+/)
      .filter((word) => word.includes(':'));
  const before = new Set(await sockets());
  const isProxied = async (): Promise<boolean> => {
    await fetchFrom(lab.client, [`line://${lab.vip}:${apiServerPort}/whoami`]);
    return (await sockets()).some((each) => !before.has(each));
  };
  await until(isProxied, { everyMs: 200, what: 'a connection through the proxy' });
}

async function handshakesOn(host: Host): Promise<{ started: number; completed: number }> {
  const sum = { started: 0, completed: 0 };
  for (const { handshakes } of (await frontendOn(host)).backends) {
    sum.started += handshakes?.started ?? 0;
    sum.completed += handshakes?.completed ?? 0;
  }
  return sum;
}

scenario('a port scan and a SYN flood are counted, and cause no fallback', async (scene) => {
  const { lab } = scene;
  const holder = await begin(scene);
  const traffic = await scene.traffic({ everyMs: 50 });
  // Unused addresses behind the lab's router.
  const spoofed = ['10.79.1.50', '10.79.1.51', '10.79.1.52'];
  const target = [lab.client.mac, holder.mac, lab.vip, String(apiServerPort)];

  await must(
    inNamespace(lab.client.namespace, [
      process.execPath,
      synSender,
      ...target,
      lab.client.address,
      ...spoofed,
    ]),
  );
  await until(
    async () => {
      const { started, completed } = await handshakesOn(holder);
      return completed >= 20 && started - completed >= 400;
    },
    { everyMs: 200, what: 'incomplete handshakes to be counted' },
  );

  assert.deepEqual((await traffic.stop()).failures, []);
  const { dataPath, dataPathTrouble } = await frontendOn(holder);
  assert.deepEqual([dataPath, dataPathTrouble], ['relay', undefined]);
  const { body } = await holder.fetch('http://127.0.0.1:7444/metrics');
  assert.equal(body.match(/^holdfast_backend_handshakes_\w+_total\{.*\} [1-9]/gm)?.length, 6);
});

scenario('the relay program does not run on a follower', async (scene) => {
  const { lab } = scene;
  const holder = await begin(scene);
  const follower = lab.hosts.find((host) => host !== holder);
  assert.ok(follower !== undefined);
  // Its backend and DNAT rules still answer a SYN. A running agent would restore the order.
  await follower.killAgent();
  await on(follower, `${process.execPath} ${foreignProgram} attach`);
  try {
    await retest(holder);
    // The probe does not return. The reason names the agent, whose start is the remedy.
    const cause = `relay not used: the agent on ${follower.address} does not answer`;
    await waitForPath(holder, new RegExp(`^nftables .*${cause}`));
    assert.deepEqual(await unanswered([lab.client], [lab.vip]), []);
  } finally {
    await on(follower, `${process.execPath} ${foreignProgram} detach`);
    await follower.startAgent();
  }
});

scenario('a follower has no route to the client', async (scene) => {
  const { lab } = scene;
  const holder = await begin(scene);
  const follower = lab.hosts.find((host) => host !== holder);
  assert.ok(follower !== undefined);
  const cause = `client 10.79.1.2 gets replies from other backends but not from ${follower.name}`;
  await on(follower, 'ip route del default');
  // The follower keeps completing handshakes with clients on its own subnet.
  const near = await scene.traffic({ everyMs: 50 });
  const far = await Traffic.start(router.client, {
    address: lab.vip,
    port: apiServerPort,
    everyMs: 100,
    giveUpMs: 4_000,
  });
  try {
    await waitForPath(holder, new RegExp(`^nftables .*${cause}`));
    assert.deepEqual(await unanswered([router.client], [lab.vip]), []);

    await setDataPath(scene, 'relay');
    await waitForVerdict(scene, new RegExp(`^degraded .*${cause}`));
    await defaultRoute(follower, router);
    await waitForVerdict(scene, /^healthy/);
  } finally {
    await defaultRoute(follower, router);
    await Promise.all([near.stop(), far.stop()]);
  }
});

scenario('with source-hash, the client’s only backend has no route to it', async (scene) => {
  const { lab } = scene;
  const holder = await begin(scene);
  const followers = lab.hosts.filter((host) => host !== holder);
  const schedule = (scheduler: string, drainedMembers: readonly string[]): Promise<void> =>
    changeSpec(scene, (spec) => {
      const backends = { members: { port: apiServerPort }, drainedMembers };
      spec.frontends = spec.frontends.map((each) => ({ ...Object(each), scheduler, backends }));
    });
  await schedule('source-hash', [holder.name]);
  for (const host of followers) await on(host, 'ip route del default');
  const target = { address: lab.vip, port: apiServerPort };
  const far = await Traffic.start(router.client, { ...target, everyMs: 100, giveUpMs: 4_000 });
  try {
    await waitForVerdict(scene, /^degraded .*via relay .*client 10.79.1.2 gets no reply from n\d/);
    for (const host of followers) await defaultRoute(host, router);
    await waitForVerdict(scene, /^healthy/);
  } finally {
    for (const host of followers) await defaultRoute(host, router);
    await far.stop();
    await schedule('round-robin', []);
  }
});

scenario('the holder has a smaller MTU than the other hosts', async (scene) => {
  const { lab } = scene;
  const holder = await begin(scene);
  const setMtu = async (mtu: number): Promise<void> => {
    for (const host of [...lab.hosts, lab.client].filter((each) => each !== holder)) {
      await on({ namespace: lab.switchNamespace }, `ip link set ${host.name} mtu ${mtu}`);
      // veth does not check the MTU of GSO packets.
      await on(host, `ip link set eth0 mtu ${mtu} gso_max_segs 1`);
    }
    await retest(holder);
  };
  const assertLargeRequestsWork = async (): Promise<void> => {
    const url = `https://${lab.vip}:${apiServerPort}/whoami?${'x'.repeat(12_000)}`;
    const answers = await fetchFrom(lab.client, Array<string>(30).fill(url));
    assert.deepEqual(
      answers.filter(({ status }) => status !== 200),
      [],
    );
  };
  try {
    await setMtu(9000);
    await waitForPath(holder, /^proxy auto: eth0 has MTU 1500 but backend \S+ has MTU 9000/);
    await waitForProxy(scene, holder);
    await assertLargeRequestsWork();

    await setDataPath(scene, 'relay');
    await waitForVerdict(scene, /^degraded .*eth0 has MTU 1500/);
    await assertLargeRequestsWork();
  } finally {
    await setMtu(1500);
  }
});

scenario('an iptables-legacy rule restricts the VIP to one subnet', async (scene) => {
  const { lab } = scene;
  const holder = await begin(scene);
  const rule = `INPUT -d ${lab.vip} -p tcp --dport ${apiServerPort} ! -s 10.77.0.0/24 -j DROP`;
  for (const host of lab.hosts) await on(host, `iptables-legacy -w -A ${rule}`);
  await retest(holder);
  await waitForPath(holder, /^proxy auto: [^;]*chain iptables-legacy filter INPUT/);
  await waitForProxy(scene, holder);

  assert.deepEqual(await unanswered([lab.client], [lab.vip]), []);
  const outsider = await Traffic.start(router.client, {
    address: lab.vip,
    port: apiServerPort,
    everyMs: 50,
    giveUpMs: 1_000,
  });
  const dropped = async (): Promise<number> =>
    Number.parseInt(await on(holder, 'iptables-legacy -w -nvxL INPUT 1'), 10);
  await until(async () => (await dropped()) >= 30, { everyMs: 200, what: 'the rule to drop SYNs' });
  assert.deepEqual((await outsider.stop()).successes, []);

  await setDataPath(scene, 'relay');
  await waitForVerdict(scene, /^degraded .*iptables-legacy filter INPUT has a rule for the VIP/);
});
