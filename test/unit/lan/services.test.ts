/** DHCP and UPnP in the spec, the replicated state and the allocator. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { needsConfirmation } from '../../../src/cluster/spec/diff.ts';
import { specBody } from '../../../src/cluster/spec/document.ts';
import { parseSpecDocument } from '../../../src/cluster/spec/parse.ts';
import type { Spec } from '../../../src/cluster/spec/spec.ts';
import { apply } from '../../../src/cluster/state/apply.ts';
import {
  decodeCommand,
  decodeState,
  encodeCommand,
  encodeState,
} from '../../../src/cluster/state/codec.ts';
import {
  type DhcpLease,
  MAX_DHCP_LEASES,
  noLan,
  unleasedVips,
} from '../../../src/cluster/state/lan.ts';
import { emptyState } from '../../../src/cluster/state/state.ts';
import { wantedBy } from '../../../src/lan/agent/requests.ts';
import { nextChange } from '../../../src/lan/changes.ts';
import { allocate, type Plan } from '../../../src/services/controller/allocator.ts';
import { planMappings } from '../../../src/services/controller/port-mappings.ts';
import { type Service, summarizeService } from '../../../src/services/controller/service.ts';

function parse(spec: object): Spec {
  const document = { apiVersion: 'holdfast/v1', kind: 'Cluster', spec: { vips: [], ...spec } };
  return parseSpecDocument(document, { unsupportedDataPath: () => null }).spec;
}

const vip = { address: '10.0.0.9', dhcp: { clientId: 'api' } };
const spec = parse({
  vips: [vip],
  pools: [
    { name: 'fixed', addresses: ['10.0.1.0/24'] },
    { name: 'lan', dhcp: true, upnp: true, autoAssign: false },
  ],
});
const { pools = [] } = spec;
const dhcp = { 'kube-vip.io/loadbalancerIPs': '0.0.0.0' };

function service(name: string, annotations: Record<string, string>, port = 80, ip = ''): Service {
  const object = {
    metadata: { name, uid: name, namespace: 'ns', annotations },
    spec: { type: 'LoadBalancer', ports: [{ port }] },
    status: { loadBalancer: { ingress: ip ? [{ ip }] : [] } },
  };
  const summary = summarizeService(object, { loadBalancerClass: 'holdfast', isDefault: true });
  assert.ok(summary);
  return summary;
}

function granted({ leases }: Pick<Plan, 'leases'>): DhcpLease[] {
  const bound = { isBound: true, server: '10.0.0.1', durationMs: 1, expiresWallMs: 2, problem: '' };
  return leases.map((it, at) => ({ ...it, ...bound, address: it.address || `10.0.0.${50 + at}` }));
}

/** Plans as if the server had granted all that `before` requested. */
function plan(services: readonly Service[], before?: Plan): Plan {
  return allocate({
    services,
    pools,
    allocations: before?.allocations ?? new Map(),
    reserved: new Set(),
    membersWithEndpoint: () => [],
    lan: { clusterId: 'c', leases: granted(before ?? noLan), mappings: [], requests: null },
  });
}

const settle = (services: readonly Service[]): Plan => plan(services, plan(services));
const clientIds = ({ leases }: Plan): string[] => leases.map(({ clientId }) => clientId).sort();

test('the spec round-trips, and names contradictions', () => {
  assert.deepEqual(parse(specBody(spec)), spec);
  const leased = parse({ vips: [vip] });
  assert.match(
    needsConfirmation(parse({ vips: [{ address: vip.address }] }), leased).join(),
    /down until/,
  );
  assert.throws(() => parse({ pools: [{ name: 'a' }] }), /at least 1/);
  assert.throws(
    () => parse({ pools: [{ name: 'a', dhcp: true, addresses: ['10.0.0.1'] }] }),
    /must be empty/,
  );
  assert.throws(() => parse({ vips: [{ ...vip, address: 'fd00::1' }] }), /IPv4/);
  assert.throws(() => parse({ vips: [{ ...vip, announce: 'route' }] }), /announce: arp/);
  assert.throws(() => parse({ vips: [vip, { ...vip, address: '10.0.0.8' }] }), /the same one/);
});

test('an address is usable only while the state has its lease', () => {
  const planned = settle([service('a', dhcp)]);
  const start = { ...emptyState, spec };
  const lan = { ...noLan, leases: [...granted(planned), ...granted(wantedBy(start, null))] };
  const [bind, lose] = [nextChange(noLan, lan), nextChange(lan, noLan)];
  assert.ok(bind && lose);
  const put = [...planned.allocations.values()];
  const use = { type: 'set-allocations', put, remove: [], excludedIds: null } as const;

  const bound = apply(apply(start, decodeCommand(encodeCommand(bind)), 1).state, use, 2).state;
  assert.deepEqual([unleasedVips(bound), bound.services?.allocations.size], [[], 1]);
  assert.deepEqual(decodeState(encodeState(bound)), bound);
  assert.equal(apply({ ...bound, spec: parse({}) }, lose, 3).state.services?.allocations.size, 0);
  const lost = apply(bound, lose, 3).state;
  assert.deepEqual([unleasedVips(lost), lost.services?.allocations.size], [[vip.address], 0]);
  assert.equal(apply(lost, use, 4).state.services?.allocations.size, 0);
});

test('a lease stays with the Services that share its address', () => {
  const sharing = { ...dhcp, 'holdfast/sharing-key': 'k' };
  const b = service('b', sharing, 81);
  const both = settle([service('a', sharing), b]);
  assert.deepEqual(clientIds(both), ['c/lan/ns/a']);
  assert.deepEqual(clientIds(plan([b], both)), ['c/lan/ns/a']);
  const apart = [service('a', dhcp), b];
  assert.deepEqual(clientIds(plan(apart, both)), ['c/lan/ns/a', 'c/lan/ns/b']);
  assert.deepEqual(clientIds(plan(apart, plan([b], both))), ['c/lan/ns/a', 'c/lan/ns/a/2']);
  assert.deepEqual(clientIds(plan([], both)), []);
  assert.equal(settle([service('a', dhcp), service('b', dhcp, 81)]).allocations.size, 2);
});

test('the MAC of kube-vip counts only for an address in the status', () => {
  const annotations = { ...dhcp, 'kube-vip.io/hwaddr': '00:00:6C:01:02:03' };
  assert.deepEqual(clientIds(settle([service('a', annotations)])), ['c/lan/ns/a']);
  const adopted = settle([service('a', annotations, 80, '10.0.0.77')]);
  assert.deepEqual(clientIds(adopted), ['00:00:6c:01:02:03']);
  assert.deepEqual(adopted.outcomes[0]?.addresses, ['10.0.0.77']);
});

test('the number of leases is limited', () => {
  const { leases, outcomes } = plan(
    Array.from({ length: 600 }, (_, at) => service(`s${at}`, dhcp)),
  );
  assert.equal(leases.length, MAX_DHCP_LEASES);
  assert.match(outcomes.at(-1)?.problem?.message ?? '', /at most 512/);
});

test('UPnP needs both the annotation and the permission of the pool', () => {
  const upnp = { 'holdfast/upnp': 'true' };
  const planned = settle([
    service('a', upnp),
    service('b', dhcp),
    service('c', { ...dhcp, ...upnp }),
  ]);
  const { mappings, outcomes } = planMappings(planned, pools, []);
  assert.deepEqual(
    mappings.map((mapping) => mapping.service),
    ['ns/c'],
  );
  assert.match(outcomes[0]?.problem?.message ?? '', /pool fixed does not allow UPnP/);
});
