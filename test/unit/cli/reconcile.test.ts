/** What `holdfast reconcile` makes of the variables of the Ansible role. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { editAgentFile } from '../../../src/cli/reconcile/agent-file.ts';
import { diffSpecs } from '../../../src/cluster/spec/diff.ts';
import { defaultSpec, specToDocument } from '../../../src/cluster/spec/document.ts';
import { parseSpecDocument } from '../../../src/cluster/spec/parse.ts';
import type { Spec } from '../../../src/cluster/spec/spec.ts';
import { healthy } from './documents.ts';
import { command, type Outcome, type WorldOptions } from './world.ts';

const [vip, otherVip] = ['10.0.0.100', '10.0.0.101'];

/** A cluster that `init --vip 10.0.0.100` has created, and the record that the role stores. */
class Cluster {
  spec: Spec = defaultSpec({
    vips: [{ address: vip, interface: null }],
    vipPort: 6443,
    backendPort: 6443,
    frontends: [],
  });
  records: unknown[] = [['--vip', vip]];
  firstVips = vip;
  agentDelayMs = 0;

  run(line: string, input = ''): Promise<Outcome> {
    const agent: WorldOptions['agent'] = {
      status: async () => healthy,
      getSpec: async () => specToDocument({ clusterName: 'c', revision: 1, spec: this.spec }),
      applySpec: async ({ document, dryRun }) => {
        const { spec } = parseSpecDocument(document, { unsupportedDataPath: () => null });
        const changes = diffSpecs(this.spec, spec);
        if (!dryRun) this.spec = spec;
        return { changed: changes.length > 0, revision: 1, changes };
      },
    };
    return command(line.split(' '), { agent, input, agentDelayMs: this.agentDelayMs });
  }

  async byHand(line: string): Promise<void> {
    const { code, err } = await this.run(line);
    assert.equal(code, 0, err);
  }

  try(args: string, spec: object = {}, flags = ''): Promise<Outcome> {
    const initArgs = `--for none ${args}`.split(' ');
    const { records, firstVips } = this;
    const input = JSON.stringify({ initArgs, spec, records, firstVips });
    return this.run(`reconcile cluster -f - -o json ${flags}`.trim(), input);
  }

  /** Also checks that a second run changes nothing. Returns the changes of the first. */
  async reconcile(args: string, spec: object = {}, flags = ''): Promise<string> {
    const { code, out, err } = await this.try(args, spec, flags);
    assert.equal(code, 0, err);
    const { changes, record } = JSON.parse(out);
    this.records.push(record);
    const again = JSON.parse((await this.try(args, spec)).out);
    assert.deepEqual([again.changes, again.record], [[], record]);
    return changes.join('\n');
  }

  /** Checks that the change is made only with `--yes`. */
  async interrupt(reason: RegExp, args: string, spec: object = {}): Promise<void> {
    const former = this.spec;
    const { code, out, err } = await this.try(args, spec);
    assert.deepEqual([code, this.spec], [1, former]);
    assert.match(err, reason);
    assert.ok(JSON.parse(out).changes.length > 0);
    await this.reconcile(args, spec, '--yes');
  }

  get frontends(): string[] {
    return this.spec.frontends.map(
      (it) => `${it.name} ${it.vip}:${it.port}>${it.backends.members?.port}`,
    );
  }

  get pools(): string[] {
    return (this.spec.pools ?? []).map(({ name }) => name);
  }
}

test('unchanged arguments undo no command', async () => {
  const cluster = new Cluster();
  await cluster.byHand('pool add mine 10.0.0.200');
  await cluster.byHand('frontend add web --port 80');
  await cluster.byHand('frontend remove kube-apiserver --yes');
  assert.equal(await cluster.reconcile(`--vip ${vip}`), '');
  assert.match((await cluster.try(`--vip ${vip}`)).err, /lacks port 6443 on 10.0.0.100/);
  await cluster.byHand(`vip remove ${vip} --yes`);
  assert.equal(await cluster.reconcile(`--vip ${vip} --token-file /gone`), '');
  assert.match((await cluster.try(`--vip ${vip}`)).err, /lacks the VIP 10.0.0.100/);
});

test('a VIP is added with its frontends, and removed only with --yes', async () => {
  const cluster = new Cluster();
  const former = cluster.spec;
  const { out } = await cluster.try(`--vip ${vip},${otherVip}`, {}, '--dry-run');
  assert.deepEqual([JSON.parse(out).changed, cluster.spec], [true, former]);
  await cluster.reconcile(`--vip ${vip},${otherVip} --frontend 80`);
  await cluster.interrupt(/10.0.0.100 would be removed/, `--vip ${otherVip} --frontend 80`);
  assert.deepEqual(cluster.frontends, [
    'kube-apiserver-2 10.0.0.101:6443>6443',
    'port-80-2 10.0.0.101:80>80',
  ]);
});

test('a VIP that replaces another takes over its frontends', async () => {
  const cluster = new Cluster();
  await cluster.byHand('frontend add web --port 80');
  await cluster.interrupt(/10.0.0.100 would be removed/, `--vip ${otherVip}`);
  assert.deepEqual(cluster.frontends, [
    'kube-apiserver 10.0.0.101:6443>6443',
    'web 10.0.0.101:80>80',
  ]);
});

test('changed ports are applied, and a port that stops serving needs --yes', async () => {
  const cluster = new Cluster();
  await cluster.byHand('frontend add web --port 80');
  await cluster.reconcile(`--vip ${vip} --frontend=80 --for rke2`);
  await cluster.interrupt(/port-9345 would be removed/, `--vip ${vip} --frontend 80`);
  await cluster.interrupt(
    /no longer serve tcp port 6443/,
    `--vip ${vip} --frontend 80 --vip-port 443`,
  );
  const moved = `--vip ${vip} --frontend 80:https --vip-port 443 --backend-port 7443`;
  await cluster.interrupt(/no longer forward to port 6443/, moved);
  assert.deepEqual(cluster.frontends, [
    'kube-apiserver 10.0.0.100:443>7443',
    'web 10.0.0.100:80>80',
  ]);
  assert.equal(cluster.spec.frontends[1]?.healthCheck.type, 'https');
});

test('changed BGP arguments are applied', async () => {
  const cluster = new Cluster();
  const bgp = (peer: string): string =>
    `--vip ${vip} --bgp-as 1 --bgp-peer-as 2 --bgp-peer ${peer}`;
  await cluster.interrupt(/would depend on announce: bgp/, bgp('10.0.0.1'));
  await cluster.reconcile(bgp('10.0.0.1,10.0.0.2'));
  await cluster.interrupt(/10.0.0.1 would lose its routes/, bgp('10.0.0.2'));
  assert.equal(cluster.spec.bgp?.peers.length, 1);
});

test('a changed BGP argument keeps what commands have set', async () => {
  const cluster = new Cluster();
  const args = `--vip ${vip} --bgp-as 1 --bgp-peer-as 2 --bgp-peer 10.0.0.1,10.0.0.2`;
  await cluster.reconcile(args, {}, '--yes');
  const [peer] = cluster.spec.bgp?.peers ?? [];
  assert.ok(peer !== undefined);
  const secured = { ...peer, passwordFile: '/etc/bgp-password' };
  const third = { ...secured, address: '10.0.0.3' };
  const vips = cluster.spec.vips.map((it) => ({ ...it, communities: ['65000:1'] }));
  // The operator has also removed the second peer.
  cluster.spec = { ...cluster.spec, vips, bgp: { peers: [secured, third] } };

  const more = `${args},10.0.0.3 --med 5`;
  assert.equal(await cluster.reconcile(more), `+ vips[${vip}].med: 5`);
  await cluster.interrupt(/BGP peer 10.0.0.1 would restart/, `${more} --bgp-hold-time 20s`);
  const peers = [secured, third].map((it) => ({ ...it, holdTimeMs: 20_000 }));
  assert.deepEqual(cluster.spec.bgp?.peers, peers);
  await cluster.interrupt(/would depend on announce: arp/, `--vip ${vip}`);
});

test('another way to announce a VIP or a pool needs --yes', async () => {
  const cluster = new Cluster();
  const args = `--vip ${vip}`;
  const withPool = (fields: object): object => ({
    pools: [{ name: 'main', addresses: ['10.0.0.200'], ...fields }],
  });
  await cluster.reconcile(args, withPool({}));
  await cluster.interrupt(/pool main could move/, args, withPool({ interface: 'eth1' }));
  await cluster.interrupt(/main would depend on announce/, args, withPool({ announce: 'route' }));
  const moved = { vips: [{ address: vip, interface: 'eth1' }] };
  await cluster.interrupt(/VIP 10.0.0.100 could move to another interface/, args, moved);
});

test('without a record, a VIP that was removed by a command stays removed', async () => {
  for (const firstVips of [vip, '']) {
    const cluster = Object.assign(new Cluster(), { records: [], firstVips });
    await cluster.byHand(`vip remove ${vip} --yes`);
    assert.equal(await cluster.reconcile(`--vip ${vip}`), '');
  }
});

test('the newest record counts, and without one nothing is removed', async () => {
  const cluster = new Cluster();
  await cluster.reconcile(`--vip ${vip} --frontend 80`);
  cluster.records.reverse();
  assert.match((await cluster.try(`--vip ${vip}`)).err, /port-80 would be removed/);
  cluster.records = [];
  assert.doesNotMatch(await cluster.reconcile(`--vip ${otherVip}`), /^[-~]/m);
  assert.equal(cluster.spec.vips.length, 2);
});

test('pools follow the partial spec, and those of other origin stay', async () => {
  const cluster = new Cluster();
  const args = `--vip ${vip}`;
  const main = { name: 'main', addresses: ['10.0.0.200-10.0.0.210'] };
  await cluster.byHand('pool add mine 10.0.0.250');
  await cluster.reconcile(args, { pools: [{ ...main, spread: true }] });
  assert.equal(cluster.spec.pools?.[1]?.onQuorumLoss, 'keep');
  assert.equal(await cluster.reconcile(args, { pools: [main] }), '- pools[main].spread: true');
  const smaller = { pools: [{ ...main, addresses: ['10.0.0.200'] }] };
  await cluster.interrupt(/could lose their addresses from the pool main/, args, smaller);

  await cluster.byHand('pool remove main --yes');
  await cluster.reconcile(args, smaller);
  assert.equal(await cluster.reconcile(args), '', 'a run without `pools` leaves them alone');
  assert.deepEqual(cluster.pools, ['mine', 'main']);
  await cluster.interrupt(/from the pool main/, args, { pools: [] });
  assert.deepEqual(cluster.pools, ['mine']);
});

test('a frontend keeps the fields and the backends that are not named', async () => {
  const cluster = new Cluster();
  const args = `--vip ${vip}`;
  const withApi = (fields: object): object => ({
    frontends: [{ name: 'kube-apiserver', ...fields }],
  });
  const backends = { static: [{ address: '10.0.0.21', port: 6443 }] };
  await cluster.byHand('backend add 10.0.0.22:6443');
  await cluster.reconcile(args, withApi({ backends, healthCheck: { type: 'tcp' } }));
  await cluster.byHand('backend drain 10.0.0.21:6443');
  await cluster.reconcile(args, withApi({ backends }));
  const { static: fixed = [], members } = cluster.spec.frontends[0]?.backends ?? {};
  assert.deepEqual([members?.port, ...fixed.map((it) => it.draining)], [6443, false, true]);

  const narrowed = withApi({ allowedSources: ['10.0.0.0/24'] });
  await cluster.interrupt(/would serve only clients in 10.0.0.0\/24/, args, narrowed);
  assert.equal(await cluster.reconcile(args, { frontends: [] }), '', 'it belongs to `init`');
});

test('a run waits for an agent on a busy host', async () => {
  const cluster = new Cluster();
  cluster.agentDelayMs = 10_000;
  assert.match(await cluster.reconcile(`--vip ${vip} --frontend 80`), /port-80/);
});

test('a mistake in the variables is named, and changes nothing', async () => {
  const cluster = new Cluster();
  const former = cluster.spec;
  const pool = { name: 'p', addresses: ['10.0.0.200'] };
  for (const [args, spec, expected] of [
    ['--fronted=secret', {}, /arguments of `holdfast init`: unknown option --fronted;/],
    ['--frontend', {}, /argument missing/],
    ['--frontend 0', {}, /--frontend/],
    ['--frontend 80', { pool: [] }, /spec.pool: unknown/],
    ['--frontend 80', { pools: pool }, /spec.pools: must be a list/],
    ['--frontend 80', { pools: [pool, pool] }, /spec.pools names p twice/],
    ['--frontend 80', { pools: [{ ...pool, adresses: [] }] }, /adresses/],
    ['--frontend 80', [], /spec: must be a mapping/],
  ] as const) {
    const { code, err } = await cluster.try(`--vip ${vip} ${args}`, spec);
    assert.match(err, expected);
    assert.deepEqual([code === 0, cluster.spec], [false, former]);
  }
});

const agentFile = `apiVersion: holdfast/v1
kind: Agent
node: { id: a, name: n1 }
cluster: { id: b, name: c }
advertise: 10.0.0.11:7443
# The switch allows no more.
arpRateLimit: 15
http:
  listen: 0.0.0.0:7444
`;

test('agent.yaml keeps its comments and the settings that are not named', () => {
  const edit = (...patches: Record<string, unknown>[]) => editAgentFile(agentFile, 'a', patches);
  assert.deepEqual(edit({ http: { listen: '0.0.0.0' }, log: { level: 'info' } }).changes, []);
  assert.deepEqual(edit({ hooks: null, log: { level: null } }).changes, []);
  const { text, changes } = edit({ http: { listen: null } }, { log: { level: 'debug' } });
  assert.deepEqual(changes, [
    '~ http.listen: 0.0.0.0:7444 → 127.0.0.1:7444',
    '~ log.level: info → debug',
  ]);
  assert.match(text, /# The switch allows no more.\narpRateLimit: 15/);
  assert.deepEqual(edit({ arpRateLimit: 20 }).changes, ['~ arpRateLimit: 15 → 20']);
  assert.deepEqual(edit({ interface: 'eth1' }).changes, ['+ interface: eth1']);
  const patches = [{ interface: 'eth1' }, { interfaces: { [vip]: 'eth1' } }, { arpRateLimit: 20 }];
  assert.deepEqual(
    patches.map((patch) => edit(patch).movesVips),
    [true, true, false],
  );
  const hooks = { acquire: { command: ['/bin/true', 'secret'] } };
  assert.deepEqual(edit({ hooks }).changes, ['~ hooks: (not shown)']);
  assert.throws(() => edit({ arpRateLimit: 1 }), /with these settings, a is not valid: arpRate/);
  assert.throws(() => edit({ advertise: '10.0.0.12' }), /agent.advertise cannot be set/);
});
