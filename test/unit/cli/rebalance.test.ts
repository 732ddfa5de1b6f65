/** `holdfast rebalance` against fake members: which connections end, and what is reported. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { OperatingError } from '../../../src/base/errors.ts';
import { areEven, sharesOf } from '../../../src/cli/rebalance/shares.ts';
import { portionOf } from '../../../src/cli/rebalance/spread.ts';
import type { Operations } from '../../../src/cluster/operations.ts';
import { defaultSpec, specToDocument } from '../../../src/cluster/spec/document.ts';
import type { FrontendSpec } from '../../../src/cluster/spec/spec.ts';
import type { StatusDocument } from '../../../src/cluster/status/document.ts';
import { healthy } from './documents.ts';
import { command } from './world.ts';

const name = 'kube-apiserver';
const servers = ['n1', 'n2', 'n3'];

/** Three members. Ended connections reconnect to the servers in turn. */
class Cluster {
  /** By member, then by server. */
  readonly carried: Readonly<Record<string, number[]>>;
  /** Connections that are never idle, of each member and server. */
  busy = 0;
  failures: Readonly<Record<string, string>> = {};
  change: Partial<FrontendSpec> = {};
  #turn = 0;

  constructor(carried: Readonly<Record<string, number[]>>) {
    this.carried = carried;
  }

  readonly agent: Partial<Operations> = {
    status: async () => allUp,
    getSpec: async () => {
      const spec = defaultSpec({
        vips: [{ address: '10.0.0.100', interface: null }],
        vipPort: 6443,
        backendPort: 6443,
        frontends: [],
      });
      const frontends = spec.frontends.map((frontend) => ({ ...frontend, ...this.change }));
      return specToDocument({ clusterName: 'prod', revision: 1, spec: { ...spec, frontends } });
    },
    rebalance: async ({ member, surplus }) => {
      const code = this.failures[member ?? 'n1'];
      if (code !== undefined) throw new OperatingError({ code, message: code });
      const own = this.carried[member ?? 'n1'] ?? [];
      const before = servers.map((server, at) => ({ server, connections: own[at] ?? 0 }));
      return before.map(({ server, connections }) => {
        const asked = surplus.find((each) => each.server === server)?.connections ?? 0;
        const ended = Math.max(0, Math.min(asked, connections - this.busy));
        own[servers.indexOf(server)] = (own[servers.indexOf(server)] ?? 0) - ended;
        for (let left = ended; left > 0; left--) {
          const next = this.#turn++ % servers.length;
          own[next] = (own[next] ?? 0) + 1;
        }
        return { server, connections, ended };
      });
    },
  };
}

const allUp: StatusDocument = {
  ...healthy,
  frontends: healthy.frontends.map((frontend) => ({
    ...frontend,
    backends: frontend.backends.map((backend) => ({ ...backend, state: 'up' })),
  })),
};

test('connections of all members are spread until they are even', async () => {
  const cluster = new Cluster({ n1: [100, 0, 0], n2: [10, 90, 0], n3: [0, 0, 10] });

  const { code, out, err } = await command(['rebalance', '-o', 'json'], { agent: cluster.agent });

  assert.equal(code, 0, out + err);
  const { frontends, isEven, unheard } = JSON.parse(out);
  assert.deepEqual([isEven, unheard], [true, []]);
  for (const { connections } of frontends[0].servers) {
    assert.ok(connections <= 78, out);
  }
  assert.match(err, /^kube-apiserver: n1 110, n2 90, n3 10\n/);
});

test('a dry run ends nothing, and its exit status says whether there is something to do', async () => {
  const uneven = new Cluster({ n1: [50, 50, 0] });
  const even = new Cluster({ n1: [10, 11, 9] });

  const todo = await command(['rebalance', '--dry-run'], { agent: uneven.agent });
  const done = await command(['rebalance', '--dry-run'], { agent: even.agent });

  assert.equal(todo.code, 1);
  assert.match(todo.out, /^n1 +50 +34 +16$/m);
  assert.match(todo.out, /0 closed, connections are not balanced; .*dry run/);
  assert.deepEqual(uneven.carried.n1, [50, 50, 0]);
  assert.equal(done.code, 0);
});

test('it ends when nothing idle is left, and says so', async () => {
  const cluster = new Cluster({ n1: [50, 50, 0] });
  cluster.busy = 50;

  const { code, out } = await command(['rebalance'], { agent: cluster.agent });

  assert.equal(code, 1);
  assert.match(out, /no connection is idle now/);
});

test('a member that does not answer is named once, and the others do their part', async () => {
  const cluster = new Cluster({ n1: [90, 90, 0], n2: [5, 5, 5] });
  cluster.failures = { n2: 'timeout', n3: 'peer-unreachable' };

  const { code, err } = await command(['rebalance'], { agent: cluster.agent });

  assert.equal(code, 0, err);
  assert.equal(err.split('warning: n2 does not answer').length, 2);
  assert.equal(err.split('warning: n3 does not answer').length, 2);
});

test('it is rejected with a reason if clients would return to the same server', async () => {
  const refusals: readonly [change: Partial<FrontendSpec>, reason: RegExp][] = [
    [{ scheduler: 'source-hash' }, /source-hash each client reconnects to the same backend/],
    [{ prefer: 'local' }, /prefer: local all clients reconnect/],
  ];
  for (const [change, reason] of refusals) {
    const cluster = new Cluster({ n1: [50, 50, 0] });
    cluster.change = change;
    const { code, err } = await command(['rebalance', '--frontend', name], {
      agent: cluster.agent,
    });
    assert.equal(code, 1);
    assert.match(err, reason);
    assert.deepEqual(cluster.carried.n1, [50, 50, 0]);
  }
  const { agent } = new Cluster({});
  const unknown = await command(['rebalance', '--frontend', 'nobody'], { agent });
  assert.match(unknown.err, /there is no frontend nobody; available: kube-apiserver/);
  assert.equal((await command(['rebalance', '--rate', '0'], { agent })).code, 2);
});

test('shares follow the weights, and exclude ineligible servers', () => {
  const backends = (allUp.frontends[0]?.backends ?? []).map((backend, at) => ({
    ...backend,
    weight: at + 1,
  }));
  const counts = new Map([
    ['n1', 30],
    ['n2', 10],
    ['n3', 20],
  ]);
  const fair = (isWeighted: boolean, some = backends): readonly number[] =>
    sharesOf({ backends: some }, counts, isWeighted).map((share) => share.fair);

  assert.deepEqual(fair(true), [10, 20, 30]);
  assert.deepEqual(fair(false), [20, 20, 20]);
  const drained = backends.map((each) => (each.name === 'n1' ? { ...each, state: null } : each));
  assert.deepEqual(fair(false, drained), [15, 15]);
  assert.ok(areEven(sharesOf({ backends: [] }, counts, false)));
});

test("each second's quota rotates over the servers with a surplus", () => {
  const left = new Map([
    ['n1', 9],
    ['n2', 1],
    ['n3', 0],
  ]);

  assert.deepEqual(portionOf(left, 5), [
    { server: 'n1', connections: 4 },
    { server: 'n2', connections: 1 },
  ]);
  assert.deepEqual(portionOf(new Map([['n1', 0]]), 5), []);
});
