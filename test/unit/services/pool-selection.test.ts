/** Pools that select Services and nodes by labels: the spec, the allocator and the holders. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ecmpVipsOf } from '../../../src/cluster/grants/ecmp.ts';
import type { Host } from '../../../src/cluster/grants/host.ts';
import { place } from '../../../src/cluster/grants/placement.ts';
import { rebalancingMoves } from '../../../src/cluster/grants/rebalancing.ts';
import { needsConfirmation, sameSpec } from '../../../src/cluster/spec/diff.ts';
import { specBody } from '../../../src/cluster/spec/document.ts';
import {
  formatSelectors,
  type Labels,
  matchesAny,
  parseSelector,
} from '../../../src/cluster/spec/label-selector.ts';
import { parseSpecDocument } from '../../../src/cluster/spec/parse.ts';
import type { Spec } from '../../../src/cluster/spec/spec.ts';
import { decodeState, encodeState } from '../../../src/cluster/state/codec.ts';
import {
  type Allocation,
  noServices,
  type ServiceState,
} from '../../../src/cluster/state/services.ts';
import { type ClusterState, emptyState, type Member } from '../../../src/cluster/state/state.ts';
import {
  type AllocatorInput,
  allocate,
  type Plan,
} from '../../../src/services/controller/allocator.ts';
import { type Service, summarizeService } from '../../../src/services/controller/service.ts';
import { adoptionOrder } from '../../../src/services/holder/adoption.ts';
import { arpRolesOf } from '../../../src/services/holder/arp-owners.ts';

const gold = [{ matchLabels: { tier: 'gold' } }];
const bgp = { peers: [{ name: 'tor', address: '10.9.0.1', peerAs: 1, localAs: 2 }] };

function parse(spec: object): Spec {
  const document = { apiVersion: 'holdfast/v1', kind: 'Cluster', spec };
  return parseSpecDocument(document, { unsupportedDataPath: () => null }).spec;
}

/** The pool `pN` has the address 10.0.0.N. */
function specWith(...pools: object[]): Spec {
  const named = pools.map((it, at) => ({
    name: `p${at + 1}`,
    addresses: [`10.0.0.${at + 1}`],
    ...it,
  }));
  return parse({ vips: [], pools: named, bgp });
}

function service(name: string, labels: Labels = {}, spec: object = {}): Service {
  const metadata = { name, uid: name, namespace: 'shop', labels };
  const object = { metadata, spec: { type: 'LoadBalancer', ports: [{ port: 80 }], ...spec } };
  const summary = summarizeService(object, { loadBalancerClass: 'holdfast', isDefault: true });
  assert.ok(summary);
  return summary;
}

function plan({ pools = [] }: Spec, services: Service[], rest: Partial<AllocatorInput> = {}): Plan {
  const base = { allocations: new Map(), reserved: new Set<string>() };
  return allocate({ ...base, pools, services, membersWithEndpoint: () => ['n1'], ...rest });
}

function results({ outcomes }: Plan): string {
  return outcomes.map((it) => [...it.addresses, it.problem?.reason].join(' ').trim()).join();
}

const shop = (labels: Labels) => ({ namespaces: new Map([['shop', labels]]) });

test('selectors are written and matched as in Kubernetes', () => {
  const labels = { a: '1', b: '' };
  const cases = {
    'a=1': true,
    'a==1, b=': true,
    'a=1,a=2': false,
    'a!=1': false,
    'c!=1': true,
    'a in (2, 1),b': true,
    'c in (1)': false,
    'c notin (1)': true,
    '!b': false,
    '!constructor': true,
  };
  for (const [text, expected] of Object.entries(cases)) {
    const selector = parseSelector(text);
    assert.ok(selector, text);
    assert.equal(matchesAny([selector], labels), expected, text);
    assert.deepEqual(parseSelector(formatSelectors([selector])), selector);
  }
  for (const text of ['', 'a,', 'a in ()', 'a>1', 'a=b=c']) assert.equal(parseSelector(text), null);
  assert.ok(matchesAny([...gold, {}], labels));
});

test('each new field is stored, printed, and needs state format 8', () => {
  const exists = { matchExpressions: [{ key: 'example.com/a', operator: 'Exists' }] };
  const fields = [
    { nodeSelectors: [...gold, exists, {}] },
    { namespaceSelectors: gold },
    { serviceSelectors: gold },
    { priority: 3 },
    { announce: 'bgp', arp: true },
    { announce: 'bgp', peers: ['tor', '10.9.0.1'] },
  ];
  for (const each of fields) {
    const spec = specWith(each);
    assert.partialDeepStrictEqual(spec.pools, [each]);
    assert.deepEqual(decodeState(encodeState({ ...emptyState, spec })).spec, spec);
    assert.deepEqual(parse(specBody(spec)), spec);
  }
});

test('invalid selectors and peers are refused with their path', () => {
  const rule = (fields: object) => ({
    nodeSelectors: [{ matchExpressions: [{ key: 'a', ...fields }] }],
  });
  const cases: [object, RegExp][] = [
    [{ nodeSelectors: [{ zone: 'a' }] }, /nodeSelectors\[0\]\.zone: unknown key/],
    [{ nodeSelectors: [{ matchLabels: { 'a b': 'c' } }] }, /each key must be a label key/],
    [{ serviceSelectors: [{ matchLabels: { a: true } }] }, /matchLabels\.a: must be a string/],
    [rule({ operator: 'In' }), /values: must not be empty/],
    [rule({ operator: 'Exists', values: ['b'] }), /values: must be empty/],
    [{ priority: 0 }, /priority: must be 1 to/],
    [{ arp: true }, /arp: needs announce: bgp or route/],
    [{ peers: ['tor'] }, /peers: needs announce: bgp/],
    [{ announce: 'bgp', peers: ['spine'] }, /peers: spine is not the name or address of a peer/],
  ];
  for (const [fields, pattern] of cases) assert.throws(() => specWith(fields), pattern);
});

test('narrowing a pool needs confirmation, and widening it does not', () => {
  for (const key of ['nodeSelectors', 'serviceSelectors', 'namespaceSelectors']) {
    const [narrow, wide] = [specWith({ [key]: gold }), specWith({ [key]: [...gold, {}] })];
    assert.equal(sameSpec(narrow, wide), false);
    assert.equal(needsConfirmation(specWith({}), narrow).length, 1);
    assert.deepEqual(needsConfirmation(narrow, wide), []);
  }
});

test('pools are tried by priority, then restricted ones, then the rest', () => {
  const spec = specWith(
    {},
    { serviceSelectors: gold },
    { priority: 9 },
    { priority: 2 },
    { priority: 1, autoAssign: false },
  );
  const services = [...'abcde'].map((name) => service(name, { tier: 'gold' }));
  assert.equal(results(plan(spec, services)), '10.0.0.4,10.0.0.3,10.0.0.2,10.0.0.1,PoolExhausted');
});

test('a Service needs a listed or selected namespace, and matching labels', () => {
  const [match, other] = [service('a', { tier: 'gold' }), service('a')];
  const spec = specWith({ namespaces: ['x'], namespaceSelectors: gold, serviceSelectors: gold });
  const first = plan(spec, [match], shop({ tier: 'gold' }));
  assert.equal(results(first), '10.0.0.1');
  assert.equal(results(plan(spec, [match], shop({}))), 'NoPool');
  assert.equal(results(plan(spec, [other], shop({ tier: 'gold' }))), 'NoPool');
  const listed = specWith({ namespaces: ['shop'], namespaceSelectors: gold });
  assert.equal(results(plan(listed, [other], shop({}))), '10.0.0.1');
  const requesting = service('a', {}, { loadBalancerIP: '10.0.0.1' });
  assert.equal(results(plan(spec, [requesting], shop({ tier: 'gold' }))), 'AddressNotAllowed');
});

test('unknown namespace labels take no address away and hand none out', () => {
  const spec = specWith({ namespaceSelectors: gold }, {});
  const { allocations } = plan(spec, [service('a')], shop({ tier: 'gold' }));
  assert.equal(
    results(plan(spec, [service('a'), service('b')], { allocations })),
    '10.0.0.1,NamespaceUnknown',
  );
  const requesting = (at: number) => service(`s${at}`, {}, { loadBalancerIP: `10.0.0.${at}` });
  assert.equal(results(plan(spec, [1, 2].map(requesting))), 'NamespaceUnknown,10.0.0.2');
});

test('a Service that no selected node can hold keeps its address and says why', () => {
  const spec = specWith({ nodeSelectors: gold });
  const on = (ids: string[], policy: string): string =>
    results(
      plan(spec, [service('a', {}, { externalTrafficPolicy: policy })], {
        selectedMembers: new Map([['p1', ids]]),
      }),
    );
  assert.deepEqual(
    [on([], 'Cluster'), on(['n2'], 'Cluster'), on(['n2'], 'Local'), on(['n1'], 'Local')],
    ['10.0.0.1 NoSelectedNode', '10.0.0.1', '10.0.0.1 NoSelectedNode', '10.0.0.1'],
  );
});

const ids = ['n1', 'n2', 'n3'];
const steady: Host = { stability: 'steady', refuses: new Set(), fault: null, unserved: new Set() };
const hosts = new Map(ids.map((id) => [id, steady]));

/** Four VIPs, all of which n1 owns. */
function stateOn(selectedMembers: string[]): ClusterState & { services: ServiceState } {
  const vips = [1, 2, 3, 4].map((at): Allocation => {
    const rest = { pool: 'p1', services: [], sharingKey: '', localMembers: null };
    return { address: `10.0.0.${at}`, ...rest, selectedMembers };
  });
  return {
    ...emptyState,
    spec: specWith({ announce: 'bgp', ecmp: true, arp: true }),
    members: ids.map((id) => ({ id, joinsAs: 'voter', draining: false }) as Member),
    services: {
      ...noServices,
      allocations: new Map(vips.map((vip) => [vip.address, vip])),
      assignments: new Map(
        vips.map((vip) => [vip.address, { owner: 'n1', revoked: false, index: 1 }]),
      ),
    },
  };
}

test('placement, rebalancing, ECMP and adoption use only the selected members', () => {
  const state = stateOn(['n1', 'n3']);
  const { services } = state;
  assert.deepEqual(
    rebalancingMoves(services, hosts).map(({ to }) => to),
    ['n3', 'n3'],
  );
  assert.deepEqual(
    ids.map((id) => ecmpVipsOf(id, state).length),
    [0, 0, 4],
  );
  for (const vip of services.allocations.values())
    assert.deepEqual(adoptionOrder(state, vip), ['n1', 'n3']);
  assert.equal(place(services, hosts, () => true).revoke.length, 0);
  assert.equal(place(stateOn(['n3']).services, hosts, () => true).revoke.length, 4);
  const unassigned = { ...stateOn([]).services, assignments: new Map() };
  assert.deepEqual(place(unassigned, hosts, () => true).assign, []);
  const stored = decodeState(encodeState({ ...emptyState, services: unassigned }));
  assert.deepEqual(stored.services?.allocations, unassigned.allocations);
});

test('with ECMP and ARP, the owner answers on the link, or every holder without a grant', () => {
  const state = stateOn(ids);
  const vips = [...state.services.allocations.values()];
  const role = (id: string, hasGrant: boolean) =>
    arpRolesOf(vips, state, id, hasGrant).get('10.0.0.1');
  assert.deepEqual(
    [role('n1', true), role('n2', true), role('n1', false), role('n2', false)],
    [undefined, 'silent', 'answers-only', 'answers-only'],
  );
});
