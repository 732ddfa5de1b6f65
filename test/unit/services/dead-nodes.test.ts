/** The life of a verdict on a dead node, in four connected members on a manual clock. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { V1Endpoint } from '@kubernetes/client-node';
import { silentLogger } from '../../../src/base/log.ts';
import type { Rules, Target } from '../../../src/cluster/avoidance.ts';
import { DeadNodes, type DeadNodesDeps } from '../../../src/services/agent/dead-nodes.ts';
import type { Answer } from '../../../src/services/avoidance/host-probe.ts';
import { ManualClock } from '../lb/manual-clock.ts';
import { kubeadmProxy, kubelets, mapOf, pod, service, slice } from './endpoint-fixtures.ts';

const [KUBELET, MEMBER, API] = [10_250, 7443, 6443];
const all = [1, 2, 3, 4].map((at) => pod(at));

/** n1 is the only voter, and has the only API server. */
class Fixture {
  readonly clock = new ManualClock();
  readonly members = new Map<string, DeadNodes>();
  readonly rules = new Map<string, Rules>();
  readonly events: string[] = [];
  /** By node. A port that is missing here accepts. */
  readonly answers = new Map<string, Readonly<Record<number, Answer>>>();
  /** The members that reach every port. */
  readonly privileged = new Set<string>();
  readonly connection = { marksDeadPods: false, apiServers: [{ address: '10.0.0.1', port: API }] };
  readonly #listeners = new Set<() => void>();
  /** Of the agents that start from now on. Empty as in 0.8.0. */
  bootId = '';
  stoppingId = '';
  /** The member that has not applied the connection to Kubernetes yet. */
  laggingId = '';
  hasApi = true;
  probes = 0;
  term = 1;

  static async create(bootId = ''): Promise<Fixture> {
    const fixture = new Fixture();
    fixture.bootId = bootId;
    for (const { id } of kubelets) fixture.start(id);
    fixture.setPods(all);
    await fixture.run(2_000);
    return fixture;
  }

  get leader(): DeadNodes {
    return this.members.get('n1') ?? assert.fail('n1 is down');
  }

  start(id: string, isReady = true): void {
    const member = new DeadNodes(this.#depsOf(id), {
      hasApi: () => this.hasApi,
      onChange: () => undefined,
    });
    if (isReady) member.start();
    this.members.set(id, member);
    this.answers.delete(id);
    if (id === 'n1') this.term++;
    for (const listener of this.#listeners) listener();
  }

  stop(id: string, kubelet: Answer, member = kubelet, api = kubelet): void {
    this.members.get(id)?.stop();
    this.members.delete(id);
    this.answers.set(id, { [KUBELET]: kubelet, [MEMBER]: member, [API]: api });
    for (const listener of this.#listeners) listener();
  }

  setPods(pods: V1Endpoint[], withdrawn?: ReadonlyMap<string, readonly string[]>): void {
    this.leader.setKubelets(kubelets);
    this.leader.setMap(mapOf([service('web')], [slice('web', pods)], withdrawn));
  }

  /** Returns each state that n2's rules were in: the nodes that they steer to, or their kind. */
  async run(forMs: number): Promise<string> {
    const seen: string[] = [];
    for (let at = 0; at < forMs; at += 200) {
      this.members.get('n1')?.checkMembers();
      await this.clock.advance(200);
      const rules = this.rules.get('n2');
      const targets = rules?.steered[0]?.targets.map(({ address }) => address.split('.')[2]);
      const state = targets?.join('') ?? (rules ? 'drop' : 'none');
      if (state !== seen.at(-1)) seen.push(state);
    }
    return seen.join(' ');
  }

  alarm(id = 'n2'): string {
    return this.members.get(id)?.alarms()[0]?.message ?? '';
  }

  #depsOf(selfId: string): DeadNodesDeps {
    const members = kubelets.map(({ id, address }) => {
      const joinsAs = id === 'n1' ? 'voter' : 'speaker';
      return { id, name: id, address: `${address}:${MEMBER}`, joinsAs, role: joinsAs };
    });
    const node = {
      view: () => ({
        selfId,
        term: this.term,
        leader: 'n1',
        quorum: this.members.has('n1'),
        ownTermApplied: selfId === 'n1',
        role: selfId === 'n1' ? 'leader' : 'follower',
        state: { members, kubernetes: selfId === this.laggingId ? undefined : this.connection },
      }),
      onView: (listener: () => void) => {
        this.#listeners.add(listener);
        return () => this.#listeners.delete(listener);
      },
      raftStatus: () => ({
        peers: members.slice(1).map(({ id }) => ({ id, recentlyActive: this.members.has(id) })),
      }),
    };
    const info = (event: string): void => void (selfId === 'n2' && this.events.push(event));
    return {
      clock: this.clock,
      log: { ...silentLogger, info },
      node: node as unknown as DeadNodesDeps['node'],
      operationsOf: (id) => this.members.get(id) ?? assert.fail(`${id} is down`),
      isStopping: (id) => selfId === 'n1' && id === this.stoppingId,
      bootId: this.bootId,
      ipOf: (host) => host,
      connect: async ({ address, port }: Target) => {
        this.probes++;
        if (this.privileged.has(selfId)) return 'accepts';
        return this.answers.get(`n${address.at(-1)}`)?.[port] ?? 'accepts';
      },
      proxyKind: () => ({ kind: 'rules', hasCilium: false }),
      proxySettings: async () => kubeadmProxy,
      endTranslated: async () => undefined,
      kernel: async () => ({
        apply: async (rules) => void this.rules.set(selfId, rules),
        remove: async () => void this.rules.delete(selfId),
      }),
    };
  }
}

test('while all members are heard, nothing is probed, and the map stays usable', async () => {
  const fixture = await Fixture.create();
  assert.deepEqual([await fixture.run(400_000), fixture.probes], ['none', 0]);
  fixture.stop('n1', 'silent');
  assert.equal(await fixture.run(2_000), 'none 234');
});

test('only a host that answers at neither port is confirmed, and then reset', async () => {
  const cases: readonly (readonly [kubelet: Answer, member: Answer, string, string[]])[] = [
    ['silent', 'silent', '123', ['n4']],
    ['refuses', 'refuses', '123', []],
    ['refuses', 'accepts', 'none', []],
    ['accepts', 'refuses', 'none', []],
    ['accepts', 'silent', 'none', []],
    ['silent', 'refuses', 'none', []],
  ];
  for (const [kubelet, member, rules, confirmed] of cases) {
    const fixture = await Fixture.create();
    const resets = (): number => fixture.rules.get('n2')?.resetPods.length ?? 0;
    fixture.connection.marksDeadPods = true;
    fixture.stop('n4', kubelet, member);
    await fixture.run(4_000);
    assert.equal(resets(), 0);
    assert.equal(await fixture.run(4_000), rules, `${kubelet} ${member}`);
    assert.deepEqual(fixture.leader.facts().deadNodes.confirmed, confirmed);
    assert.equal(resets(), confirmed.length);
  }
});

test("with marks, only a Service's last endpoints are spared the resets", async () => {
  const fixture = await Fixture.create();
  const resetsWith = async (...only: V1Endpoint[]): Promise<unknown> => {
    const slices = [slice('web', all), slice('db', only)];
    fixture.leader.setMap(mapOf([service('web'), service('db')], slices));
    await fixture.run(10_000);
    const { resetPods, resetHosts } = fixture.rules.get('n2') ?? assert.fail('no rules');
    return [...resetPods, ...resetHosts];
  };
  const db = (more: object = {}): V1Endpoint => pod(4, { addresses: ['10.244.4.3'], ...more });
  const [others, everything] = [
    ['10.244.4.2', '10.0.0.4'],
    ['10.244.4.2', '10.244.4.3', '10.0.0.4'],
  ];
  fixture.connection.marksDeadPods = true;
  fixture.stop('n4', 'silent');
  assert.deepEqual(await resetsWith(db()), others);
  assert.deepEqual(await resetsWith(db(), pod(2, { conditions: { ready: false } })), others);
  assert.deepEqual(
    await resetsWith(db({ addresses: ['10.0.0.4'] })),
    ['10.244.4.2'],
    'hostNetwork',
  );
  assert.deepEqual(await resetsWith(db(), pod(2)), everything, 'a replacement is ready');
  for (const conditions of [{ ready: false }, { ready: true, serving: false }])
    assert.deepEqual(await resetsWith(db({ conditions })), everything, 'Kubernetes has given up');
});

test('a member that reaches the node has no rules, and prevents its confirmation', async () => {
  const fixture = await Fixture.create();
  fixture.connection.marksDeadPods = true;
  fixture.privileged.add('n2');
  fixture.stop('n4', 'silent');
  assert.equal(await fixture.run(10_000), 'none');
  const { suspected, confirmed } = fixture.leader.facts().deadNodes;
  assert.deepEqual([suspected, confirmed], [['n4'], []]);
});

test('by default, only withdrawn addresses are reset, and only while two members agree', async () => {
  const fixture = await Fixture.create();
  const resets = (): unknown => [
    fixture.rules.get('n2')?.resetPods,
    fixture.rules.get('n2')?.resetHosts,
  ];
  fixture.stop('n4', 'silent');
  await fixture.run(50_000);
  assert.deepEqual(resets(), [[], []]);
  fixture.setPods(all.slice(0, 3), new Map([['n4', ['10.244.4.2', '10.0.0.4']]]));
  await fixture.run(1_000);
  assert.deepEqual(resets(), [['10.244.4.2'], ['10.0.0.4']]);
  await fixture.run(130_000);
  assert.deepEqual([resets(), fixture.alarm()], [[['10.244.4.2'], ['10.0.0.4']], '']);
  fixture.privileged.add('n3');
  assert.match(await fixture.run(3_000), /none$/);
});

test('nothing is reset while most nodes look dead', async () => {
  for (const marksDeadPods of [false, true]) {
    const fixture = await Fixture.create();
    fixture.connection.marksDeadPods = marksDeadPods;
    fixture.setPods(all, new Map([3, 4].map((at) => [`n${at}`, [`10.244.${at}.2`]])));
    for (const id of ['n3', 'n4']) fixture.stop(id, 'silent');
    await fixture.run(10_000);
    assert.equal(fixture.rules.get('n2')?.resetPods.length, 2, 'two of four');
    fixture.leader.setKubelets(kubelets.slice(1));
    await fixture.run(2_000);
    assert.deepEqual(fixture.leader.facts().deadNodes.confirmed, ['n3', 'n4']);
    assert.equal(fixture.rules.get('n2')?.resetPods.length, 0, 'two of three');
  }
});

test("a member that gets a refusal from the node ignores the leader's resets", async () => {
  for (const answer of ['silent', 'refuses'] as const) {
    const fixture = await Fixture.create();
    fixture.stop('n4', answer);
    await fixture.run(3_000);
    const resets = { resetPods: ['10.244.4.2'], resetHosts: ['10.0.0.4'] };
    const plans = [{ node: 'n4', address: '10.0.0.4', port: KUBELET, avoided: [], ...resets }];
    await fixture.members.get('n2')?.avoidNodes({ nodeId: 'n1', plans });
    await fixture.clock.advance(10);
    const { resetPods, resetHosts } = fixture.rules.get('n2') ?? assert.fail(`no rules: ${answer}`);
    const expected = answer === 'silent' ? resets : { resetPods: [], resetHosts: [] };
    assert.deepEqual({ resetPods, resetHosts }, expected, answer);
  }
});

test('after a reboot, the address that a pod has left is reset, briefly', async () => {
  const fixture = await Fixture.create();
  const report = async (more: object, forMs = 1_000): Promise<unknown> => {
    fixture.setPods([pod(2), pod(4, { targetRef: { uid: 'same' }, ...more })]);
    await fixture.run(forMs);
    return fixture.rules.get('n2')?.resetPods;
  };
  await report({}, 2_000);
  fixture.stop('n4', 'refuses');
  await fixture.run(2_000);
  fixture.start('n4');
  assert.deepEqual(await report({ conditions: { ready: false } }), []);
  const addresses = ['10.244.4.3'];
  assert.deepEqual(await report({ addresses, targetRef: { uid: 'other' } }), []);
  assert.deepEqual(await report({ addresses }), ['10.244.4.2']);
  await fixture.run(5_000);
  assert.deepEqual(fixture.rules.get('n2')?.resetPods, []);
});

test('one lost probe, or a stopped kubelet alone, triggers nothing', async () => {
  const fixture = await Fixture.create();
  fixture.answers.set('n3', { [KUBELET]: 'refuses' });
  fixture.stop('n4', 'silent');
  await fixture.run(200);
  fixture.stop('n4', 'accepts', 'refuses');
  assert.equal(await fixture.run(60_000), 'none');
  fixture.probes = 0;
  await fixture.run(60_000);
  assert.ok(fixture.probes <= 2 * 20, `${fixture.probes} probes`);
  fixture.stop('n4', 'refuses');
  assert.equal(await fixture.run(4_000), 'none 123');
});

test('a shutdown is noticed while the agent still hands over', async () => {
  const fixture = await Fixture.create();
  fixture.stoppingId = 'n4';
  assert.equal(await fixture.run(2_000), 'none');
  fixture.answers.set('n4', { [KUBELET]: 'refuses' });
  assert.match(await fixture.run(1_000), /123$/);
  assert.deepEqual(fixture.members.get('n2')?.avoidedIds(), ['n4']);
});

test('a node that was only cut off is used again at once', async () => {
  const fixture = await Fixture.create();
  fixture.stop('n4', 'silent');
  assert.equal(await fixture.run(5_000), 'none 123');
  fixture.start('n4');
  assert.match(await fixture.run(1_000), /none$/);
  assert.deepEqual(fixture.events, ['services.avoiding-nodes', 'services.avoidance-ended']);
});

test('a node that has rebooted is avoided until its endpoints are current', async () => {
  const fixture = await Fixture.create();
  fixture.stop('n4', 'silent');
  await fixture.run(5_000);
  fixture.stop('n4', 'refuses');
  assert.equal(await fixture.run(5_000), '123');
  assert.match(
    fixture.alarm(),
    /n4 is shutting down or starting, and new connections to Services avoid/,
  );
  fixture.start('n4');
  assert.equal(await fixture.run(20_000), '123');
  assert.match(fixture.alarm('n1'), /has not reported its pods/);
  fixture.setPods(all.slice(0, 3));
  assert.deepEqual([await fixture.run(2_000), fixture.alarm()], ['123', '']);
  assert.equal(fixture.events.at(-1), 'services.avoidance-ended');
  fixture.setPods(all);
  assert.equal(await fixture.run(1_000), 'none');
});

for (const id of ['n4', 'n1']) {
  test(`the pods of ${id} are used again as soon as it is back with the same boot ID`, async () => {
    const fixture = await Fixture.create('first');
    const restart = async (kubelet: Answer): Promise<string> => {
      fixture.stop(id, 'refuses');
      assert.match(await fixture.run(3_000), /\d$/);
      fixture.start(id);
      fixture.answers.set(id, { [KUBELET]: kubelet });
      fixture.setPods(all);
      return fixture.run(3_000);
    };
    for (const kubelet of ['accepts', 'refuses'] as const) {
      assert.match(await restart(kubelet), /none$/);
      assert.equal(fixture.alarm(), '');
    }
    fixture.bootId = 'second';
    assert.match(await restart('accepts'), /^\d+$/, 'a reboot');
    assert.match(await restart('accepts'), /^\d+$/, 'a restart after that reboot');
  });
}

test('a node that has reported since its reboot is used again right after a partition', async () => {
  const fixture = await Fixture.create('first');
  fixture.stop('n4', 'refuses');
  await fixture.run(3_000);
  fixture.bootId = 'second';
  fixture.start('n4');
  for (const pods of [all.slice(0, 3), all]) {
    fixture.setPods(pods);
    await fixture.run(3_000);
  }
  fixture.stop('n4', 'silent');
  assert.equal(await fixture.run(3_000), 'none 123');
  fixture.start('n4');
  assert.match(await fixture.run(3_000), /none$/);
  assert.equal(fixture.alarm(), '');
});

test('without a boot ID, pods that have outlived their kubelet are used after a minute', async () => {
  const fixture = await Fixture.create();
  fixture.stop('n4', 'refuses');
  await fixture.run(2_000);
  fixture.start('n4');
  assert.deepEqual([await fixture.run(62_000), fixture.alarm()], ['123 none', '']);
});

test('rules follow a rollout, and outlast a removed endpoint by two minutes', async () => {
  const fixture = await Fixture.create();
  fixture.stop('n4', 'silent');
  await fixture.run(3_000);
  fixture.setPods([pod(2), pod(3)]);
  assert.equal(await fixture.run(118_000), '23');
  assert.match(fixture.alarm(), /n4 is unreachable/);
  assert.deepEqual([await fixture.run(10_000), fixture.alarm()], ['23 none', '']);
});

test('a map that may be out of date steers nothing, and later drops nothing', async () => {
  const fixture = await Fixture.create();
  fixture.stop('n4', 'silent');
  fixture.hasApi = false;
  assert.equal(await fixture.run(25_000), 'none 123 drop');
  assert.match(fixture.alarm(), /may be out of date/);
  assert.equal(await fixture.run(300_000), 'drop none');
  fixture.hasApi = true;
  assert.match(await fixture.run(1_000), /123$/);
});

test('without any API server the map stays valid, also while its node boots', async () => {
  const fixture = await Fixture.create();
  fixture.stop('n1', 'silent');
  assert.equal(await fixture.run(400_000), 'none 234');
  fixture.stop('n1', 'refuses');
  await fixture.run(2_000);
  fixture.hasApi = false;
  fixture.start('n1');
  fixture.answers.set('n1', { [API]: 'refuses' });
  assert.equal(await fixture.run(120_000), '234');
  assert.equal(fixture.members.get('n2')?.alarms()[0]?.isShared, true);
  fixture.answers.delete('n1');
  assert.equal(await fixture.run(40_000), '234 drop', 'the API is back, but no controller');
});

test('an agent that restarts unnoticed gets the map again', async () => {
  const fixture = await Fixture.create();
  fixture.stop('n4', 'silent');
  await fixture.run(3_000);
  fixture.stop('n2', 'accepts');
  fixture.start('n2');
  assert.match(await fixture.run(4_000), /123$/);
});

for (const early of ['its start', 'its state']) {
  test(`a member uses a map that has arrived before ${early}`, async () => {
    const fixture = new Fixture();
    if (early === 'its state') fixture.laggingId = 'n2';
    for (const { id } of kubelets) fixture.start(id, id !== 'n2' || early !== 'its start');
    fixture.setPods(all);
    await fixture.run(2_000);
    fixture.laggingId = '';
    if (early === 'its start') fixture.members.get('n2')?.start();
    await fixture.run(1_000);
    fixture.stop('n1', 'silent');
    assert.equal(await fixture.run(2_000), 'none 234');
  });
}

test('a member without a map follows the plan of a 0.7.0 leader, until that expires', async () => {
  const fixture = new Fixture();
  for (const id of ['n1', 'n2']) fixture.start(id);
  fixture.stop('n4', 'silent');
  const avoided = [{ address: '10.96.0.9', protocol: 'tcp', port: 80, endpoint: '10.244.4.2' }];
  const node = { node: 'n4', address: '10.0.0.4', port: KUBELET };
  const send = async (more: object = {}, nodeId = 'n1'): Promise<unknown> => {
    const plans = [{ ...node, avoided, resetPods: [], resetHosts: [], ...more }];
    return fixture.members.get('n2')?.avoidNodes({ nodeId, plans });
  };
  await send();
  await fixture.run(2_000);
  assert.deepEqual(await send(), { problem: '', lacksMap: true });
  assert.equal(await fixture.run(10_000), 'drop none');
  for (const wrong of [{ resetPods: ['1.2.3.4 }; flush ruleset'] }, { port: 0 }, { address: 'a' }])
    await assert.rejects(send(wrong), /a plan needs IP addresses/);
  await assert.rejects(send({}, 'n3'), /only the leader/);
});
