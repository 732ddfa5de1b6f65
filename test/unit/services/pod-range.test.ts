/** When kube-proxy's pod range is reported, and when it changes the verdict. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Allocation } from '../../../src/cluster/state/services.ts';
import { controlPlanePool } from '../../../src/cluster/state/vip-services.ts';
import type { Route } from '../../../src/services/avoidance/endpoint-map.ts';
import { encodeMap } from '../../../src/services/avoidance/map-codec.ts';
import { parseProxySettings } from '../../../src/services/avoidance/proxy-settings.ts';
import { PodRange } from '../../../src/services/holder/pod-range.ts';
import type { Link } from '../../../src/vip/ports.ts';
import { ManualClock } from '../lb/manual-clock.ts';

function link(name: string, ...cidrs: string[]): Link {
  const addresses = cidrs.map((it) => it.split('/'));
  const parsed = addresses.map(([address, length]) => ({ address, prefixLength: Number(length) }));
  return { name, addresses: parsed } as unknown as Link;
}

const links = [
  link('eth0', '192.168.1.11/24', 'fd00::11/64'),
  link('eth1', '10.1.0.11/8'),
  link('vlan'),
  link('cni0', '10.244.1.1/24'),
];
/** A control-plane VIP with `announce`. */
const announced = '198.51.100.1';
const interfaces: Readonly<Record<string, string>> = {
  '192.168.1.200': 'eth0',
  'fd00::200': 'eth0',
  '10.1.0.200': 'eth1',
  '172.16.0.200': 'vlan',
};

/** The alarms of n1, which holds these VIPs, and how often it has read kube-proxy's settings. */
async function check(
  config: object,
  addresses: string[],
  localMembers: string[] | null,
  sources: readonly (string[] | null)[] = [null],
  moreLinks: readonly Link[] = [],
) {
  // One port for each entry of `sources`, which are its source ranges.
  const routes = sources.map((ranges, port): Route => {
    const endpoints = (localMembers ?? []).map((node) => ({ address: '', node }));
    const route = { service: 's', addresses, localVips: addresses, protocol: 'tcp', port };
    return { ...route, endpoints, ...(ranges && { sourceRanges: ranges }) };
  });
  const clock = new ManualClock();
  const text = JSON.stringify({ 'kubeproxy.config.k8s.io': { mode: '', ...config } });
  let reads = 0;
  const podRange = new PodRange({
    clock,
    ownAddress: () => '192.168.1.11',
    held: () =>
      addresses.map((address) => {
        const pool = address === announced ? controlPlanePool : 'p';
        return { address, pool, localMembers } as Allocation;
      }),
    places: () => ({
      links: [...links, ...moreLinks],
      otherLinks: () => [],
      place: (address) => {
        const name = interfaces[address];
        return {
          interface: name ?? 'lo',
          problem: null,
          ...(!name && address !== announced && { isRouted: true }),
        };
      },
    }),
    readSettings: async () => {
      reads++;
      return parseProxySettings(text, '');
    },
    isAnnounced: (address) => address === announced,
    endpointMap: () => (routes.length > 0 ? encodeMap({ routes, nodes: [] }) : null),
  });
  podRange.alarms();
  await clock.advance(1_000);
  const lines = podRange.alarms().map((it) => `${it.severity ?? 'degraded'} ${it.message}`);
  return { text: lines.join('\n'), reads };
}

const wide = { clusterCIDR: '192.168.0.0/16' };
const both = ['n1', 'n2'];

test('only a Local Service with pods elsewhere changes the verdict', async () => {
  const vips = ['192.168.1.200'];
  assert.match((await check(wide, vips, both)).text, /^degraded .* 192.168.1.0\/24 on eth0/);
  assert.match((await check(wide, vips, ['n1'])).text, /^advice /);
});

test("without a Local Service, kube-proxy's settings are not read", async () => {
  assert.deepEqual(await check(wide, ['192.168.1.200'], null), { text: '', reads: 0 });
});

test("only the VIPs on the range's network are named", async () => {
  const all = Object.keys(interfaces).reverse();
  for (const [clusterCIDR, vip] of [
    ['192.168.0.0/16', '192.168.1.200'],
    ['10.244.0.0/16,fd00::/48', 'fd00::200'],
    ['172.16.0.0/12', '172.16.0.200'],
  ]) {
    assert.match((await check({ clusterCIDR }, all, both)).text, new RegExp(`^.*VIP ${vip}$`));
  }
});

test('a routed VIP does not change the verdict, because its clients may be anywhere', async () => {
  for (const vip of ['203.0.113.1', announced])
    assert.match((await check(wide, [vip], both)).text, /^advice .*on eth0/);
});

test('Cilium beside kube-proxy keeps the verdict, because its tunnel applies SNAT', async () => {
  const { text } = await check(wide, ['192.168.1.200'], both, [null], [link('cilium_host')]);
  assert.match(text, /^advice .*unless Cilium uses a tunnel/);
});

test('source ranges that admit no client in the pod range keep the verdict', async () => {
  const severityWith = async (...sources: (string[] | null)[]) =>
    (await check(wide, ['192.168.1.200'], both, sources)).text.split(' ')[0];
  assert.equal(await severityWith(['203.0.113.0/24']), 'advice');
  assert.equal(await severityWith(['203.0.113.0/24', '192.168.1.5/32']), 'degraded');
  assert.equal(await severityWith(['0.0.0.0/0']), 'degraded');
  // Another Service on the same VIP admits everyone.
  assert.equal(await severityWith(['203.0.113.0/24'], null), 'degraded');
  // Without an endpoint map, the source ranges are unknown.
  assert.equal(await severityWith(), 'advice');
});

test('a range that misdirects no client is not reported', async () => {
  for (const config of [
    // It lies within eth1's subnet, but has only pods.
    { clusterCIDR: '10.244.0.0/16' },
    { ...wide, mode: 'ipvs' },
    { ...wide, detectLocalMode: 'InterfaceNamePrefix' },
    {},
  ]) {
    assert.deepEqual(await check(config, Object.keys(interfaces), both), { text: '', reads: 1 });
  }
  assert.deepEqual(await check(wide, [], both), { text: '', reads: 0 });
});
