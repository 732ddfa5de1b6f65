/** A kernel setting is a finding only while it fails clients, and is not read otherwise. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  type HostSettings,
  hostSettingFaults,
} from '../../../src/cluster/findings/host-settings.ts';
import { type Allocation, noServices } from '../../../src/cluster/state/services.ts';
import { founded } from './status-facts.ts';

const web: Allocation = {
  address: '10.0.0.200',
  pool: 'main',
  services: [],
  sharingKey: '',
  localMembers: null,
};
const healthy: HostSettings = {
  holdsControlPlaneVip: () => true,
  heldServiceVips: () => [web.address],
  linkOf: () => 'eth0',
  serviceProblems: () => [],
  hasKubeIpvsDevice: () => false,
  leftoverIpvsAddresses: () => null,
  sysctl: () => 0,
  conntrack: () => ({ count: 900, max: 1_000 }),
  reversePath: () => [],
  podBridge: () => null,
  tunnels: () => [],
};

function codesOf(changes: Partial<HostSettings>, allocation = web, owner = 'n1'): string {
  const services = {
    ...noServices,
    allocations: new Map([[allocation.address, allocation]]),
    assignments: new Map(owner ? [[allocation.address, { owner, revoked: false, index: 1 }]] : []),
  };
  const view = { selfId: 'n1', state: { ...founded, services } };
  return hostSettingFaults(view, { ...healthy, ...changes })
    .map(({ code }) => code)
    .join();
}

const none = () => [];
const ipvs = { hasKubeIpvsDevice: () => true };
const strictOn = (strict: string) => (link: string, name: string) =>
  link !== strict ? 0 : name === 'arp_ignore' ? 1 : 2;
const full = { conntrack: () => ({ count: 1_000, max: 1_000 }) };
const filtered = { reversePath: () => [{ pool: 'main', interface: 'e', message: '', hint: '' }] };
const refusing = (subject: string) => ({ serviceProblems: () => [{ subject, reason: 'no' }] });

test('kube-proxy in IPVS mode needs strict ARP wherever clients resolve an IPv4 VIP', () => {
  assert.equal(codesOf({ ...ipvs, heldServiceVips: none }), 'kube-proxy-strict-arp');
  assert.equal(codesOf({ ...ipvs, sysctl: strictOn('all') }), '');
  assert.equal(codesOf({ ...ipvs, sysctl: strictOn('eth0') }), '');
  assert.equal(codesOf({ ...ipvs, linkOf: () => null }), '');
  assert.equal(codesOf(ipvs, { ...web, address: 'fd00::200' }), '');
});

test('a device that IPVS mode has left counts only for the VIPs that are still on it', () => {
  const having = (address: string) => ({ ...ipvs, leftoverIpvsAddresses: () => [address] });
  assert.equal(codesOf(having(web.address)), 'kube-proxy-strict-arp');
  assert.equal(codesOf(having('10.96.0.1')), '');
});

test('the other settings count only on a host that holds a VIP which needs them', () => {
  assert.equal(codesOf({}), '');
  assert.equal(codesOf(full), 'conntrack-full');
  assert.equal(codesOf(filtered), 'service-rp-filter');
  assert.equal(codesOf(filtered, { ...web, pool: 'other' }), '');
  assert.equal(codesOf({ podBridge: () => 'br0' }), 'service-bridge');
  assert.equal(codesOf({ podBridge: () => 'br0' }, { ...web, localMembers: ['n1'] }), '');
});

test('a bridge is no fault while the probe shows that only the holder reaches the pods', () => {
  const codesWith = (...ids: string[]): readonly string[] => {
    const group = { pool: 'main', isIpv6: false, kind: 'syn', isGeneral: false } as const;
    const failures = ids.map((id) => ({ ...group, id, addresses: [web.address] }));
    const allocations = new Map([[web.address, web]]);
    const nodeIds = ['n1', 'n2', 'n3'];
    const services = { ...noServices, allocations, nodeIds, probes: { failures, silent: [] } };
    const view = { selfId: 'n1', state: { ...founded, services } };
    return hostSettingFaults(view, { ...healthy, podBridge: () => 'br0' }).map(({ code }) => code);
  };
  assert.deepEqual(codesWith(), ['service-bridge']);
  assert.deepEqual(codesWith('n2', 'n3'), []);
  assert.deepEqual(codesWith('n2'), ['service-bridge'], 'n3 may be the one that answers');
  assert.deepEqual(codesWith('n1', 'n2', 'n3'), ['service-bridge']);
});

test('a host that holds nothing reads no setting', () => {
  const [sysctl, conntrack, reversePath, podBridge] = Array(4).fill(assert.fail);
  const unread = { sysctl, conntrack, reversePath, podBridge };
  assert.equal(
    codesOf({ ...unread, holdsControlPlaneVip: () => false, heldServiceVips: none }),
    '',
  );
});

test('a host shares why it refuses a pool only while that leaves a VIP without a holder', () => {
  assert.equal(codesOf(refusing('main')), '');
  assert.equal(codesOf(refusing('main'), web, ''), 'cannot-hold-services');
  assert.equal(codesOf(refusing('main'), { ...web, localMembers: ['n2'] }, ''), '');
  assert.equal(codesOf(refusing('*')), 'cannot-hold-services');
});

test("an address in a tunnel's subnet is a fault unless a router may bring its clients", () => {
  const state = { ...founded, services: { ...noServices, allocations: new Map([['', web]]) } };
  const severityOf = (found: ReturnType<HostSettings['tunnels']>[number]): string | undefined =>
    hostSettingFaults({ selfId: 'n1', state }, { ...healthy, tunnels: () => [found] })[0]?.severity;
  const narrow = { message: '', isWide: false };
  const pool = { name: 'main', addresses: [], namespaces: [], autoAssign: true, interface: 'eth0' };

  assert.equal(severityOf({ ...narrow, address: web.address }), 'degraded');
  assert.equal(severityOf({ ...narrow, pool }), 'degraded');
  assert.equal(severityOf({ ...narrow, address: web.address, isWide: true }), 'advice');
  assert.equal(severityOf({ ...narrow, pool: { ...pool, name: 'unused' } }), 'advice');
  assert.equal(severityOf({ ...narrow, pool: { ...pool, gateway: ['10.0.0.1'] } }), 'advice');
});
