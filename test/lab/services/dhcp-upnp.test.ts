/** DHCP and UPnP against dnsmasq, Kea, miniupnpd and an API server, in the unit’s sandbox. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { CoreV1EventList, V1Service } from '@kubernetes/client-node';
import { defaultHttpListen } from '../../../src/config/endpoint.ts';
import { clientMac } from '../../../src/lan/dhcp/identity.ts';
import { askStatus } from '../harness/agent-view.ts';
import { asUnit } from '../harness/as-unit.ts';
import { until, untilPasses } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import { externalAddress, HomeRouter } from '../harness/home-router.ts';
import type { Host } from '../harness/host.ts';
import { KubeApi } from '../harness/kube-api.ts';
import { createLab, logTails } from '../harness/lab.ts';
import { inNamespace } from '../harness/namespace.ts';
import { childrenOf } from '../harness/processes.ts';
import { scan } from '../harness/seeded-services.ts';
import { must } from '../harness/shell.ts';

const services = '/api/v1/namespaces/default/services';
const upnp = { 'holdfast/upnp': 'true' };

function lanClientsOf(host: Host): readonly number[] {
  return childrenOf(host, /\/lan\.js/);
}

test('DHCP and UPnP', async (t) => {
  await using lab = await createLab({ hosts: 4, ownClocks: true });
  const [members, outsider, { vip }] = [lab.hosts.slice(0, 3), lab.host('n4'), lab];
  const router = new HomeRouter(lab.client);
  const reservation = `--dhcp-host=id:api,${vip}`;
  await router.connectWan(outsider, members);
  await router.startDhcp('10.77.0.120', '10.77.0.139', reservation);
  await router.startUpnp('secure_mode=no', 'deny 22 0.0.0.0/0 0-65535');
  for (const host of members) {
    host.agentWrapper = [...asUnit([host.directory]), ...host.agentWrapper];
    // Stands in for kube-proxy and a pod.
    const rule = `tcp dport 80 dnat to ${host.address}:7443`;
    const table = `table ip kube { chain c { type nat hook prerouting priority -100; ${rule}; }; }`;
    await must(inNamespace(host.namespace, ['nft', table]));
  }
  const [api, cluster] = await Promise.all([
    KubeApi.start(lab.client),
    Cluster.form({ ...lab, vips: ['dhcp:api'] }, { members: 3 }),
  ]);

  /** Each step builds on the last, so the first failure ends the test. */
  const step = async (name: string, action: () => Promise<void>): Promise<void> => {
    await action().catch((cause: unknown) => {
      const logs = [
        logTails(lab, 2_000),
        router.dhcpLog.slice(-1_000),
        router.upnpLog.slice(-1_500),
      ];
      throw new Error(`${name}\n${logs.join('\n')}`, { cause });
    });
    t.diagnostic(name);
  };
  const leader = (): Promise<Host> =>
    until(async () => (await cluster.leader()) ?? false, { what: 'a leader' });
  const cli = async (...args: string[]): Promise<string> => (await leader()).must(args);
  const published = async (name: string): Promise<string | undefined> =>
    (await api.call<V1Service>('GET', `${services}/${name}`)).status?.loadBalancer?.ingress?.[0]
      ?.ip;
  const addressOf = (name: string): Promise<string> =>
    until(() => published(name), { what: `the address of ${name}`, everyMs: 250 });
  const expectEvent = (pattern: RegExp): Promise<void> =>
    untilPasses(async () => {
      const { items } = await api.call<CoreV1EventList>('GET', '/api/v1/events');
      const lines = items.map((it) => `${it.involvedObject.name} ${it.reason} ${it.message}`);
      assert.match(lines.join('\n'), pattern);
    });
  const expectStatus = (pattern: RegExp): Promise<void> =>
    untilPasses(async () => {
      for (const host of cluster.running()) {
        const { verdict, warnings } = await askStatus(host);
        assert.match([verdict, ...warnings].join('; '), pattern);
      }
    });
  const expectHolders = (addresses: string[], pattern: RegExp): Promise<void> =>
    untilPasses(async () => {
      const holders = await scan(lab, addresses);
      for (const address of addresses) assert.match(holders.get(address) ?? '', pattern);
    });
  const expectRenewals = (addresses: string[]): Promise<void> => {
    const from = router.dhcpLog.length;
    return untilPasses(() => {
      for (const address of addresses)
        assert.ok(router.dhcpLog.slice(from).split(`DHCPACK(eth0) ${address} `).length > 2);
    });
  };
  const expectForwarded = (...targets: string[]): Promise<void> =>
    untilPasses(async () => assert.deepEqual(await router.forwarded(), targets));
  const connectFromOutside = (): Promise<void> => {
    const argv = ['timeout', '2', 'bash', '-c', `: </dev/tcp/${externalAddress}/80`];
    return untilPasses(() => must(inNamespace(outsider.namespace, argv)));
  };
  let [web, game, second] = ['', '', ''];

  await step('leases addresses for VIPs and Services, and forwards ports', async () => {
    await cli('pool', 'add', 'lan', 'dhcp', '--upnp');
    await cli('kubernetes', 'connect', '--kubeconfig', api.kubeconfig);
    await api.createService('web', {}, { ...upnp, 'kube-vip.io/loadbalancerHostname': 'shop' });
    const ports = [
      { name: 'a', port: 5000, protocol: 'UDP' },
      { name: 'b', port: 22 },
    ];
    const spec = { loadBalancerIP: '0.0.0.0', ports };
    await api.createService('game', spec, { 'kube-vip.io/forwardUPNP': 'true' });
    second = /vips\[([\d.]+)\]/.exec(await cli('vip', 'add', 'dhcp'))?.[1] ?? '';
    [web, game] = [await addressOf('web'), await addressOf('game')];

    await expectHolders([vip, second, web, game], /^n\d$/);
    assert.deepEqual(router.leases(), [vip, second, web, game].sort());
    // The command takes the lease itself, or the server could give its address to a Service.
    const [beforeLeader = ''] = router.dhcpLog.split(`DHCPDISCOVER(eth0) ${second} `);
    assert.ok(beforeLeader.includes(`DHCPACK(eth0) ${second} `), router.dhcpLog);
    await expectForwarded(...[`${web}:80`, `${game}:5000`].sort());
    await connectFromOutside();
    await expectEvent(/game UpnpFailed port 22\/tcp: .*refused.*must allow this port/);
    await expectStatus(/^degraded.*UPnP failed for port 22/);
    assert.match(await cli('status'), /80\/tcp +mapped +11\.0\.0\.1/);
  });

  await step("sends a Service's host name, and a changed one", async () => {
    const isNamed = (name: string): boolean =>
      new RegExp(`DHCPACK\\(eth0\\) ${web} \\S+ ${name}\n`).test(router.dhcpLog);
    assert.ok(isNamed('shop'));
    const annotations = { 'holdfast/dhcp-hostname': 'store' };
    await api.call('PATCH', `${services}/web`, { metadata: { annotations } });
    await untilPasses(() => assert.ok(isNamed('store')));
    assert.equal(await published('web'), web);
  });

  await step(
    "sends neither a special name nor a node's, and still serves the Service",
    async () => {
      for (const [name, why] of [
        ['wpad', 'clients give it a special meaning'],
        ['n2', 'a node has that name'],
      ]) {
        const annotations = { 'holdfast/dhcp-hostname': name };
        await api.call('PATCH', `${services}/web`, { metadata: { annotations } });
        await expectEvent(new RegExp(`web InvalidRequest .*name ${name} is not sent: ${why}`));
        await expectRenewals([web]);
        assert.doesNotMatch(router.dhcpLog, new RegExp(`DHCPACK\\(eth0\\) \\S+ \\S+ ${name}\n`));
        assert.equal(await published('web'), web);
        await connectFromOutside();
      }
      const annotations = { 'holdfast/dhcp-hostname': 'store' };
      await api.call('PATCH', `${services}/web`, { metadata: { annotations } });
    },
  );

  await step('leaves a forwarded port to its Service', async () => {
    await api.createService('late', {}, upnp);
    await expectEvent(new RegExp(`late UpnpFailed .*already forwards this port to ${web}`));
    await api.call('DELETE', `${services}/late`);
  });

  await step('renews leases and mappings after a failover', async () => {
    const old = await leader();
    await old.killAgent();
    const [dhcpFrom, upnpFrom] = [router.dhcpLog.length, router.upnpLog.length];

    await expectRenewals([vip, second, web, game]);
    await untilPasses(() => assert.ok(router.upnpLog.includes(`port 80 to ${web}:80`, upnpFrom)));
    assert.doesNotMatch(router.dhcpLog.slice(dhcpFrom), /DHCPDISCOVER/);
    await expectHolders([vip, second, web, game], /^n\d$/);
    await connectFromOutside();
  });

  await step('releases and removes what the former leader obtained', async () => {
    await api.call('DELETE', `${services}/game`);
    await cli('vip', 'remove', second, '--yes');

    await untilPasses(() => assert.deepEqual(router.leases(), [vip, web]));
    for (const address of [game, second])
      assert.ok(router.dhcpLog.includes(`DHCPRELEASE(eth0) ${address} `));
    assert.deepEqual(await router.forwarded(), [`${web}:80`]);
  });

  await step('withdraws addresses after a NAK, and renumbers only the Service', async () => {
    await router.startDhcp('10.77.0.140', '10.77.0.159');
    await expectStatus(/^down; the VIP \S+ is down .* (sent a NAK|reserve that)/);
    await expectHolders([vip, web], /^$/);
    const { body } = await (await leader()).fetch(`http://${defaultHttpListen}/metrics`);
    assert.match(body, /^holdfast_vip_held\{.*\} 0$/m);
    assert.match((await (await leader()).cli(['doctor'])).stdout, /FAIL +dhcp-lease/);
    await untilPasses(async () => assert.notEqual(await addressOf('web'), web));
    web = await addressOf('web');
    await router.startDhcp('10.77.0.140', '10.77.0.159', reservation);

    await expectForwarded(`${web}:80`);
    await connectFromOutside();
    await cluster.settled();
  });

  await step('withdraws expired addresses, also without Kubernetes', async () => {
    await router.stopDhcp();
    api.server.signal('SIGSTOP');
    // dnsmasq leases for at least 2 minutes. A restarted process reads the wall clock again.
    for (const host of members) host.setWallClock(180);
    for (const pid of lanClientsOf(await leader())) process.kill(pid, 'SIGKILL');

    await expectStatus(/^down.*default\/web has no DHCP lease/);
    await expectHolders([vip, web], /^$/);
    await expectForwarded();
    api.server.signal('SIGCONT');
    await untilPasses(async () => assert.equal(await published('web'), undefined));
    await expectEvent(/web DhcpFailed (the lease expired|no DHCP server)/);
  });

  await step('gets the same addresses back when the server returns', async () => {
    await router.startDhcp('10.77.0.140', '10.77.0.159', reservation);
    assert.equal(await addressOf('web'), web);
    await expectHolders([vip, web], /^n\d$/);
    await connectFromOutside();

    const events = await cli('events');
    const texts = ['sent a NAK', 'the lease expired', 'released the DHCP', 'removed the port'];
    for (const text of [...texts, `leased ${vip} to api`, `forwards to ${web}:80/tcp`])
      assert.ok(events.includes(text), `${text} in ${events}`);
  });

  await step('keeps its addresses with a server that does not know them', async () => {
    const reservations = [{ 'hw-address': clientMac('api'), 'ip-address': vip }];
    assert.match(await cli('status'), new RegExp(`${vip} +bound .* api +${clientMac('api')}`));
    const range = { subnet: '10.77.0.0/24', first: '10.77.0.140', last: '10.77.0.159' };
    const naks = async (): Promise<number> => (await cli('events')).split('sent a NAK').length;
    const naksBefore = await naks();
    await router.startKea({ ...range, reservations, authoritative: true });

    for (const address of [vip, web])
      await untilPasses(() =>
        assert.ok(router.dhcpLog.includes(`lease ${address} has been alloc`)),
      );
    await expectHolders([vip, web], /^n\d$/);
    assert.equal(await naks(), naksBefore);
    await cli('vip', 'add', 'dhcp:api');
    await router.startDhcp('10.77.0.140', '10.77.0.159', reservation);
    await expectRenewals([vip, web]);
  });

  await step('leaves no lease, mapping or process behind', async () => {
    await cli('pool', 'remove', 'lan', '--yes');
    await cli('vip', 'remove', vip, '--yes');

    await untilPasses(() => assert.deepEqual(router.leases(), []));
    await expectForwarded();
    await untilPasses(() => assert.deepEqual(cluster.running().flatMap(lanClientsOf), []));
  });
});
