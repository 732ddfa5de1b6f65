/** Fault scenarios for three hosts in three subnets, with a client behind a real router. */
import assert from 'node:assert/strict';
import type { TestContext } from 'node:test';
import type { BgpStatus } from '../../../src/cluster/status/document.ts';
import type { BgpDownReason } from '../../../src/routing/bgp/ports.ts';
import { withAgentOf } from '../harness/agent-view.ts';
import { ApiServer, apiServerPort } from '../harness/api-server.ts';
import { asUnit } from '../harness/as-unit.ts';
import { bgpInitArgs, converged, hostFaults } from '../harness/bgp-cluster.ts';
import {
  BgpRouter,
  bgpPassword,
  HOST_ASN,
  ROUTER_ASN,
  type RouterKind,
  writePassword,
} from '../harness/bgp-router.ts';
import { until } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import { metric, metricsOf } from '../harness/endpoints.ts';
import { createLab, logTails } from '../harness/lab.ts';
import { Traffic } from '../harness/traffic.ts';

export async function faultScenarios(t: TestContext, kind: RouterKind): Promise<void> {
  await using lab = await createLab({ routed: true });
  for (const host of lab.hosts) host.agentWrapper = asUnit([host.directory]);
  const [router] = await Promise.all([BgpRouter.start(lab, kind), ApiServer.startAll(lab.hosts)]);
  const communities = ['--community', '64512:7', '--community', '64512:1:2'];
  const cluster = await Cluster.form(lab, { initArgs: [...bgpInitArgs(lab), ...communities] });
  const traffic = await Traffic.start(lab.client, {
    address: lab.vip,
    port: apiServerPort,
    everyMs: 100,
    giveUpMs: 2_000,
  });
  const n1 = lab.host('n1');

  const clientIsServed = async (): Promise<void> => {
    await traffic.forget();
    await until(async () => (await traffic.report()).successes.length > 3, {
      what: 'replies through the VIP',
    });
  };
  const scenario = (name: string, play: () => Promise<void>): Promise<void> =>
    t.test(name, async () => {
      try {
        await play();
        await converged(cluster, router);
        await clientIsServed();
      } catch (error) {
        throw new Error(`${error}\n${logTails(lab)}\n${router.log().slice(-1_000)}`, {
          cause: error,
        });
      }
    });
  const editPeer = (fields: object): Promise<unknown> =>
    until(
      () =>
        withAgentOf(n1, async (agent) => {
          const document = (await agent.getSpec({ local: false })) as {
            spec: { bgp: { peers: [object] } };
          };
          Object.assign(document.spec.bgp.peers[0], fields);
          return agent.applySpec({ document, dryRun: false, yes: true });
        }),
      { what: 'the peer to be changed' },
    );
  const allDown = async (reason: BgpDownReason, detail: RegExp): Promise<void> => {
    let bgp: BgpStatus | undefined;
    await until(
      async () => {
        ({ bgp } = await cluster.status(n1));
        const down = bgp?.sessions.filter(
          (each) => each.reason === reason && detail.test(`${each.detail}`),
        );
        return down?.length === lab.hosts.length;
      },
      { what: `all sessions to report ${reason}`, everyMs: 200, saw: () => bgp },
    );
    assert.notEqual((await cluster.status(n1)).verdict, 'healthy');
  };

  await scenario('only the holder announces the VIP, with its communities', async () => {
    // The hold time is longer than any wait, so it never explains a withdrawal.
    await editPeer({ holdTime: '180s', bfd: { interval: '400ms', multiplier: 3 } });
    await until(async () => /64512[:,]7.*64512[:, ]+1[:, ]+2/s.test(await router.paths(lab.vip)), {
      what: "communities in the router's table",
      everyMs: 200,
    });
  });

  for (const [name, fault] of Object.entries(hostFaults)) {
    await scenario(`the route moves after ${name}`, async () => {
      const holder = await converged(cluster, router);
      await fault.inject(holder, lab);
      try {
        await until(
          async () => {
            const hops = await router.nextHops(lab.vip);
            return hops.length === 1 && hops[0] !== holder.name;
          },
          { what: 'a route to the next holder only' },
        );
        await clientIsServed();
      } finally {
        await fault.repair(holder, lab);
      }
    });
  }

  await scenario('a holder without a session gives up the VIP, and others report it', async () => {
    const holder = await converged(cluster, router);
    const setEnabled = (isOn: boolean): Promise<string> =>
      router.command(
        kind === 'bird'
          ? `${isOn ? 'enable' : 'disable'} ${holder.name.replace('n', 'node')}`
          : `configure\nrouter bgp\n${isOn ? 'no ' : ''}neighbor ${holder.address} shutdown`,
      );
    await setEnabled(false);
    try {
      const next = await until(
        async () => (await router.nextHops(lab.vip)).find((name) => name !== holder.name),
        { what: 'a route to the next holder' },
      );
      await until(
        async () => {
          const { verdict, warnings } = await cluster.status(lab.host(next));
          return (
            verdict === 'degraded' && warnings.join().includes(`on ${holder.name}: the BGP session`)
          );
        },
        { what: 'a warning on the next holder' },
      );
    } finally {
      await setEnabled(true);
    }
  });

  await scenario('the route returns after a router restart', async () => {
    await router.stop();
    // Without a listener, the kernel has no key to sign a reset with.
    await allDown('no-reply', /port 179/).finally(() => router.start());
  });

  await scenario('a wrong password is reported and never printed', async () => {
    await editPeer({ passwordFile: writePassword(n1.directory, `${bgpPassword}-not`) });
    await allDown('no-reply', /port 179/);
    const text = await n1.must(['bgp', 'status']);
    assert.match(text, /^n1 +10\.78\.1\.1 +64512 +64500 +down \(no-reply\).*MD5 password/ms);
    assert.ok(
      !`${text}${n1.agentLog}${JSON.stringify(await cluster.status())}`.includes(bgpPassword),
    );
    writePassword(n1.directory);
  });

  await scenario('a wrong AS number shows in doctor, events and metrics', async () => {
    await editPeer({ peerAs: 64999 });
    await allDown('as-mismatch', /the peer is in AS 64500, not 64999/);
    const [doctor, events, metrics] = await Promise.all([
      n1.cli(['doctor']),
      n1.must(['events']),
      metricsOf(n1),
    ]);
    assert.match(doctor.stdout, /^FAIL +bgp-session .*AS mismatch/m);
    assert.match(events, /BGP session of n1 with 10\.78\.1\.1 is down: AS mismatch/);
    assert.equal(metric(metrics, 'holdfast_bgp_session_up'), 0);
    assert.equal(metric(metrics, 'holdfast_bgp_session_down_reason', ['as-mismatch']), 1);
    await editPeer({ peerAs: ROUTER_ASN, localAs: 64999 });
    await allDown('as-mismatch', /rejected the local AS 64999/);
    await editPeer({ localAs: HOST_ASN, port: 1179, passwordFile: undefined });
    await allDown('refused', /port 1179/);
    await editPeer({ port: 179, passwordFile: writePassword(lab.directory) });
  });
}
