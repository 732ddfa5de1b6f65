/**
 * Twenty VIPs of both families on three hosts that differ: one carries them on a bridge, one on a
 * macvlan, one on its plain interface; all are strict about ARP, as hosts with kube-proxy's IPVS
 * are. Their router ignores gratuitous ARP.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { ApiServer } from '../harness/api-server.ts';
import { arping, Dump } from '../harness/client-view.ts';
import { until } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import { handsOver, moveTo } from '../harness/hand-over.ts';
import type { Host } from '../harness/host.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { assertNeverTwo, Observer } from '../harness/observer.ts';
import { must } from '../harness/shell.ts';
import { changeSpec } from '../harness/spec.ts';

const router = '10.77.0.250';
const router6 = 'fd77::250';
const macvlanMac = '02:00:00:4d:01:02';
const vips = [
  ...Array.from({ length: 14 }, (_, index) => `10.77.0.${100 + index}`),
  ...Array.from({ length: 6 }, (_, index) => `fd77::${100 + index}`),
];
/** What makes Linux strict: `all` and the interface's own setting are combined. */
const strict = ['all.arp_ignore=1', 'all.arp_announce=2', 'all.rp_filter=1'];

let lab: Lab;
let observer: Observer;
let cluster: Cluster;

before(async () => {
  lab = await createLab({ hosts: 3, ipv6: true });
  const [bridged, macvlan, plain] = lab.hosts as [Host, Host, Host];
  const ip = (host: Host, ...lines: readonly string[]): Promise<string> =>
    must(['ip', '-n', host.namespace, '-batch', '-'], { input: `${lines.join('\n')}\n` });
  await ip(
    bridged,
    `link add lan0 address ${bridged.mac} type bridge stp_state 0 forward_delay 0`,
    `addr del ${bridged.address}/24 dev eth0`,
    'link set eth0 master lan0',
    'link set lan0 up',
    `addr del ${bridged.address6}/64 dev eth0`,
    ...own(bridged, 'lan0'),
  );
  await ip(
    macvlan,
    `addr del ${macvlan.address}/24 dev eth0`,
    `link add mac0 link eth0 address ${macvlanMac} type macvlan mode bridge`,
    'link set mac0 up',
    `addr del ${macvlan.address6}/64 dev eth0`,
    ...own(macvlan, 'mac0'),
  );
  for (const host of lab.hosts) {
    await ip(host, `route add default via ${router}`, `route add default via ${router6}`);
    const settings = strict.map((setting) => `net.ipv4.conf.${setting}`);
    const { code, stderr } = await host.exec(['sysctl', '-q', '-w', ...settings]);
    assert.equal(code, 0, stderr);
  }
  const ignores = ['sysctl', '-q', '-w', 'net.ipv4.conf.br0.arp_accept=0'];
  await must(['ip', 'netns', 'exec', lab.switchNamespace, ...ignores]);
  await ApiServer.startAll(lab.hosts);
  observer = await Observer.start(lab, vips);
  cluster = await Cluster.initialise(lab, bridged, ['--interface', 'route:default']);
  await cluster.join(macvlan, bridged, ['--interface', `mac:${macvlanMac}`]);
  await cluster.join(plain, bridged, ['--interface', 'subnet:10.77.0.0/24']);
  await cluster.settled();
  await changeSpec({ lab, cluster }, (spec) => {
    spec.vips = vips.map((address) => ({ address }));
  });
  await cluster.settled();
});
after(() => lab?.close());

/** The host's own addresses, on another link. */
function own({ address, address6 }: Host, link: string): readonly string[] {
  return [`addr add ${address}/24 dev ${link}`, `addr add ${address6}/64 dev ${link} nodad`];
}

/** The router's neighbor entry for `vip`. */
async function atRouter(vip: string): Promise<string | undefined> {
  const text = await must(['ip', '-n', lab.switchNamespace, 'neigh', 'show', vip]);
  return /lladdr (\S+)/.exec(text)?.[1];
}

for (const [what, number, link] of [
  ['a macvlan', 2, 'mac0'],
  ['a plain interface', 3, 'eth0'],
  ['a bridge', 1, 'lan0'],
] as const) {
  test(`twenty VIPs move to ${what} in one hand-over`, async () => {
    const to = lab.host(`n${number}`);
    await using dump = await Dump.start(lab.client, 'arp');
    const other = lab.hosts.find((host) => host !== to);
    if ((await observer.waitForHolder(lab.vip)) === to.name) await moveTo(other ?? to);
    const former = await observer.waitForHolder(lab.vip, (host) => host !== to.name);
    await observer.forget();
    await handsOver(lab.host(former), () => moveTo(to));
    for (const vip of vips) await observer.waitForHolder(vip, (host) => host === to.name);

    const held = await to.exec(['ip', 'addr', 'show', 'dev', link]);
    for (const vip of vips) assert.match(held.stdout, new RegExp(` ${vip}/(32|128) `));
    assert.doesNotMatch(held.stdout, /tentative|dadfailed/);
    const [, first] = /inet (\S+)/.exec(held.stdout) ?? [];
    assert.equal(first, `${to.address}/24`, 'what kubelet takes for the address of the node');
    const route = await to.exec(['ip', 'route', 'get', lab.client.address]);
    assert.match(route.stdout, new RegExp(`src ${to.address} `), 'and the kernel as a source');
    const route6 = await to.exec(['ip', 'route', 'get', lab.client.address6 ?? '']);
    assert.match(route6.stdout, new RegExp(`src ${to.address6} `));
    const mac = number === 2 ? macvlanMac : to.mac;
    assert.deepEqual(await arping(lab.client, vips[13] ?? ''), [mac], 'one MAC answers');
    for (const vip of vips) assert.equal(await atRouter(vip), mac, `the router asks for ${vip}`);
    await until(() => dump.text.includes(`who-has ${router} tell ${lab.vip}`), {
      what: "the request to the router, which waits for the link's budget",
    });
    const { vips: seen } = await until(
      async () => {
        const status = await cluster.status(to);
        const all = status.vips.flatMap(({ observedBy }) => Object.values(observedBy));
        return all.length === 40 && all.every((reached) => reached === true) ? status : undefined;
      },
      { what: 'the others to see all of them' },
    );
    assert.equal(seen.length, 20);
    for (const vip of vips) assertNeverTwo(await observer.report(vip));
  });
}
