/** Which pods on dead nodes the controller marks, and the guards against marking too many. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { V1Endpoint, V1EndpointSlice } from '@kubernetes/client-node';
import type { DeadNodesView } from '../../../src/cluster/avoidance.ts';
import { decodeCommand, encodeCommand } from '../../../src/cluster/state/codec.ts';
import { accountObjects } from '../../../src/services/controller/account.ts';
import { type Api, ApiError, type Method } from '../../../src/services/controller/client.ts';
import { planDeadPods, summarizePodSlice } from '../../../src/services/controller/dead-pod-plan.ts';
import { DeadPods } from '../../../src/services/controller/dead-pods.ts';
import { ManualClock } from '../lb/manual-clock.ts';

/** @param pod `NAME@NODE` */
function endpoint(pod: string, conditions: V1Endpoint['conditions'] = {}): V1Endpoint {
  const [name = '', nodeName = ''] = pod.split('@');
  return {
    addresses: [],
    nodeName,
    conditions,
    targetRef: { kind: 'Pod', name, uid: `u-${name}` },
  };
}

function slice(
  service: string,
  endpoints: readonly (string | V1Endpoint)[],
  { addressType = 'IPv4', manager = 'endpointslice-controller.k8s.io' } = {},
): V1EndpointSlice {
  const labels = {
    'kubernetes.io/service-name': service,
    'endpointslice.kubernetes.io/managed-by': manager,
  };
  return {
    metadata: { namespace: 'shop', uid: service, labels },
    addressType,
    endpoints: endpoints.map((each) => (typeof each === 'string' ? endpoint(each) : each)),
  };
}

/** On a cluster of four nodes. */
function planned(dead: readonly string[], ...slices: readonly V1EndpointSlice[]): string[] {
  const summaries = slices.flatMap((each) => summarizePodSlice(each) ?? []);
  return planDeadPods(new Set(dead), 4, summaries).pods.map(({ name }) => name);
}

test('the ready pods of a dead node are marked, once even if several Services have them', () => {
  const web = slice('web', ['a@n1', 'b@n4', endpoint('c@n4', { ready: false })]);
  assert.deepEqual(planned(['n4'], web, slice('admin', ['a@n1', 'b@n4'])), ['b']);
  assert.deepEqual(planned(['n4'], slice('web', ['a@n1']), slice('web', ['b@n4'])), ['b']);
  assert.deepEqual(planned([], web), []);
});

test('a pod that is among the last endpoints of any Service is not marked', () => {
  const web = slice('web', ['a@n1', 'b@n4']);
  const others = [
    slice('db', ['b@n4']),
    slice('db', ['b@n4', 'c@n3']),
    slice('db', ['b@n4', endpoint('c@n1', { ready: false })]),
    slice('db', ['b@n4', endpoint('c@n1', { ready: true, serving: false })]),
    slice('web', ['b@n4'], { addressType: 'IPv6' }),
  ];
  for (const other of others) assert.deepEqual(planned(['n3', 'n4'], web, other), []);
});

test('no pod is marked while most nodes look dead', () => {
  const web = slice('web', ['a@n1', 'b@n2', 'c@n3', 'd@n4']);
  assert.deepEqual(planned(['n3', 'n4'], web), ['c', 'd']);
  assert.deepEqual(planned(['n2', 'n3', 'n4'], web), []);
});

test('a slice that Kubernetes does not derive from pods marks none', () => {
  assert.deepEqual(planned(['n4'], slice('web', ['a@n1', 'b@n4'], { manager: 'other' })), []);
});

test('only the option lets it change pods, and it allows no deletion or eviction', () => {
  const onPods = (marksDeadPods: boolean): unknown[] =>
    accountObjects({ marksDeadPods })
      .flatMap(({ rules = [] }) => rules as { resources: string[] }[])
      .filter(({ resources }) => resources.some((resource) => resource.startsWith('pods')));
  const reading = { apiGroups: [''], resources: ['pods'], verbs: ['list', 'watch'] };
  assert.deepEqual(onPods(false), [reading]);
  assert.deepEqual(onPods(true), [
    reading,
    { apiGroups: [''], resources: ['pods/status'], verbs: ['patch'] },
  ]);
});

test('the option is stored, and waits for members that understand it', () => {
  const plain = {
    id: 'k',
    tokenHash: '',
    server: '',
    serverName: '',
    caCertificate: '',
    loadBalancerClass: '',
    isDefault: true,
    addsBackends: true,
    apiServers: [],
    nonMemberNodes: [],
  };
  for (const connection of [plain, { ...plain, marksDeadPods: true }]) {
    const command = { type: 'set-kubernetes', connection, expectedId: '' } as const;
    assert.deepEqual(decodeCommand(encodeCommand(command)), command);
  }
});

/** The members m1 and m2 on the nodes n1 and n2. The slices never change. */
class Fixture {
  readonly clock = new ManualClock();
  readonly writes: { method: Method; path: string; body: unknown }[] = [];
  readonly pods: DeadPods;
  view: DeadNodesView = {
    kubelets: [1, 2].map((i) => ({ id: `m${i}`, node: `n${i}`, address: '', port: 0 })),
    silent: [],
    suspected: [],
    confirmed: [],
  };
  reject: (path: string) => Error | null = () => null;

  constructor(...slices: readonly V1EndpointSlice[]) {
    this.pods = new DeadPods({ clock: this.clock, config: () => ({ deadNodes: this.view }) });
    const api: Api = {
      call: async <T>(method: Method, path: string, body?: object) => {
        if (method === 'GET') return { metadata: { resourceVersion: '1' }, items: slices } as T;
        const error = this.reject(path);
        if (error !== null) throw error;
        this.writes.push({ method, path, body });
        return {} as T;
      },
      async *watch() {
        yield await Promise.withResolvers<never>().promise;
      },
    };
    void this.pods.run(api, () => true);
  }

  async setDead(...dead: readonly string[]): Promise<void> {
    this.view = { ...this.view, confirmed: dead };
    this.pods.wake();
    await this.clock.advance(10_000);
  }
}

test('a pod that stays ready is marked once per outage, by its UID', async () => {
  const fixture = new Fixture(slice('web', ['a@n1', 'b@n2']), slice('db', ['c@n2']));
  await fixture.setDead('n2');
  await fixture.setDead('n2');
  assert.equal(fixture.writes.length, 1);
  assert.partialDeepStrictEqual(fixture.writes[0], {
    method: 'STRATEGIC-PATCH',
    path: '/api/v1/namespaces/shop/pods/b/status',
    body: {
      metadata: { uid: 'u-b' },
      status: { conditions: [{ type: 'Ready', status: 'False' }] },
    },
  });
  assert.deepEqual(fixture.pods.report(), [
    { name: 'n2', markedPods: 1, keptPods: 1, keptBecause: 'last-endpoints' },
  ]);

  await fixture.setDead();
  assert.deepEqual(fixture.pods.report(), []);
  await fixture.setDead('n2');
  assert.equal(fixture.writes.length, 2);
});

test('rejected updates are reported and retried, and block no other pod', async () => {
  const pods = Array.from({ length: 30 }, (_, i) => `${i < 10 ? 'denied' : 'fine'}${i}@n2`);
  const fixture = new Fixture(slice('web', ['a@n1', 'gone@n2', ...pods]));
  fixture.reject = (path) => {
    if (path.includes('gone')) return new ApiError(404, 'not found');
    return path.includes('denied') ? new ApiError(403, 'forbidden') : null;
  };
  await fixture.setDead('n2');
  assert.equal(fixture.writes.length, 20);
  assert.match(fixture.pods.error ?? '', /shop\/denied.*forbidden/);

  fixture.reject = () => null;
  await fixture.clock.advance(10_000);
  assert.deepEqual([fixture.writes.length, fixture.pods.error], [30, null]);
});
