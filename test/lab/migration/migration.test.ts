/**
 * Migrates from Debian's keepalived and HAProxy, and from a kube-vip stand-in, and rolls back,
 * under 200 connections per second. Two hosts must never reply, and the downtime is reported.
 */

import assert from 'node:assert/strict';
import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { defined } from '../../../src/base/assert.ts';
import { statusOf } from '../harness/agent-view.ts';
import { ApiServer, apiServerPort } from '../harness/api-server.ts';
import { until } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import { moveTo } from '../harness/hand-over.ts';
import type { Host } from '../harness/host.ts';
import { createLab, type Lab, logTails } from '../harness/lab.ts';
import { assertNeverTwo, Observer } from '../harness/observer.ts';
import { failure } from '../harness/shell.ts';
import { clientGap, perFailure, Traffic } from '../harness/traffic.ts';
import { startKubeVips } from './kube-vip.ts';
import {
  BALANCED_PORT,
  type OldTools,
  type OldToolsOptions,
  secret,
  startOldTools,
} from './old-tools.ts';

/** Additional command-line arguments for a host. */
interface Arguments {
  readonly run: (host: Host) => readonly string[];
  readonly rollback: (host: Host) => readonly string[];
}

class Move {
  readonly #context: TestContext;
  readonly #observer: Observer;
  readonly #traffic: Traffic;
  readonly #arguments: Arguments;
  readonly lab: Lab;

  private constructor(
    context: TestContext,
    lab: Lab,
    parts: { readonly observer: Observer; readonly traffic: Traffic; readonly given: Arguments },
  ) {
    this.#context = context;
    this.#observer = parts.observer;
    this.#traffic = parts.traffic;
    this.#arguments = parts.given;
    this.lab = lab;
  }

  /** The old tools serve, and a cluster has formed alongside them. */
  static async begin(
    context: TestContext,
    lab: Lab,
    port: number,
    start: () => Promise<Arguments>,
  ): Promise<Move> {
    await ApiServer.startAll(lab.hosts);
    const observer = await Observer.start(lab);
    const given = await start();
    await observer.waitForHolder(lab.vip);
    const traffic = await Traffic.start(lab.client, { address: lab.vip, port });
    await until(async () => (await traffic.report()).successes.length > 20, { what: 'answers' });
    // Old tools that start together may briefly both hold it, which is not under test.
    await observer.waitForQuiet(lab.vip);
    const move = new Move(context, lab, { observer, traffic, given });
    await move.step('form the cluster', async () => {
      const [first, ...others] = lab.hosts as [Host, ...Host[]];
      const cluster = await Cluster.initialise(lab, first, ['--beside']);
      for (const host of others) await cluster.join(host, first);
      await cluster.settled();
    });
    return move;
  }

  /** The hosts, with the address's holder last. */
  holderLast(): readonly [...Host[], Host] {
    const holder = this.lab.host(this.#observer.holder(this.lab.vip) ?? '');
    return [...this.lab.hosts.filter((host) => host !== holder), holder];
  }

  /** Runs one step, and reports the client's downtime. */
  async step(name: string, play: () => Promise<void>): Promise<void> {
    await this.#traffic.forget();
    await play();
    const enough = (await this.#traffic.report()).successes.length + 200;
    await until(async () => (await this.#traffic.report()).successes.length > enough, {
      what: `answers after "${name}"`,
    });
    const report = await this.#traffic.report();
    const gapMs = Math.round(clientGap(report).lengthMs);
    const failed = JSON.stringify([...perFailure(report)]);
    this.#context.diagnostic(`${name}: longest gap ${gapMs} ms; failed: ${failed}`);
    assertNeverTwo(await this.#observer.report(this.lab.vip));
  }

  async run(host: Host): Promise<void> {
    await this.command(host, ['run', ...this.#arguments.run(host)]);
  }

  async rollback(host: Host): Promise<void> {
    await this.command(host, ['rollback', ...this.#arguments.rollback(host)]);
  }

  async command(host: Host, args: readonly string[]): Promise<void> {
    const outcome = await host.cli(['migrate', ...args]);
    assert.equal(outcome.code, 0, failure(outcome));
    assert.ok(!`${outcome.stdout}${outcome.stderr}`.includes(secret));
  }
}

async function play(story: (lab: Lab) => Promise<void>): Promise<void> {
  const lab = await createLab();
  try {
    await story(lab);
    assert.ok(!lab.hosts.some(({ agentLog }) => agentLog.includes(secret)));
  } catch (error) {
    throw new Error(`${String(error)}\n${logTails(lab)}`, { cause: error });
  } finally {
    await lab.close();
  }
}

/** Debian's keepalived and HAProxy on each host. */
async function fromKeepalived(
  context: TestContext,
  lab: Lab,
  options: Omit<OldToolsOptions, 'vip'>,
): Promise<Move> {
  return Move.begin(context, lab, BALANCED_PORT, async () => {
    const tools = startOldTools(lab.hosts, { vip: lab.vip, ...options });
    const of = (host: Host): OldTools => defined(tools.get(host.name), host.name);
    return {
      run: (host) => {
        const { keepalived, haproxy, stop } = of(host);
        return ['--keepalived', keepalived, '--haproxy', haproxy, '--stop', stop];
      },
      rollback: (host) => ['--start', of(host).start],
    };
  });
}

test('keepalived and HAProxy are replaced, restored, and finally disabled', async (context) => {
  await play(async (lab) => {
    const move = await fromKeepalived(context, lab, { prefix: '', election: 'unicast' });
    const { hosts } = lab;
    const [first, ...others] = move.holderLast().toReversed() as [Host, ...Host[]];
    await move.step('run on the holder', () => move.run(first));
    await move.step('run on the others', async () => {
      for (const host of others) await move.run(host);
    });
    await move.step('rollback on one', () => move.rollback(first));
    await move.step('rollback on the others', async () => {
      for (const host of others) await move.rollback(host);
    });
    await move.step('run again', async () => {
      for (const host of hosts) await move.run(host);
    });
    await move.step('finish', async () => {
      for (const host of hosts) await move.command(host, ['finish', '--disable', 'true']);
    });
    for (const host of hosts) {
      const keepalived = join(host.directory, 'etc', 'keepalived.conf');
      assert.ok(!existsSync(keepalived));
      assert.match(readFileSync(`${keepalived}.before-holdfast`, 'utf8'), /vrrp_instance VI_1/);
    }
  });
});

test('a host wins the election of a keepalived elsewhere', async (context) => {
  await play(async (lab) => {
    const move = await fromKeepalived(context, lab, { prefix: '/24', election: 'multicast' });
    const [second, third, first] = move.holderLast() as [Host, Host, Host];
    await move.step('run beside the holder', () => move.run(second));
    await move.step('run on the others', async () => {
      await move.run(first);
      await move.run(third);
    });
    await move.step('rollback', async () => {
      // By descending priority: when one keepalived preempts another, both answer for a moment.
      for (const host of lab.hosts) await move.rollback(host);
    });
  });
});

test('a failed rollback leaves the VIP with Holdfast although a device has it', async (context) => {
  await play(async (lab) => {
    const move = await fromKeepalived(context, lab, { prefix: '', election: 'unicast' });
    const [first, ...others] = move.holderLast().toReversed() as [Host, ...Host[]];
    for (const host of [first, ...others]) await move.run(host);
    await lab.client.exec(['ip', 'address', 'add', `${lab.vip}/24`, 'dev', 'eth0']);

    const outcome = await first.cli(['migrate', 'rollback', '--start', 'false']);

    assert.equal(outcome.code, 1);
    const { vips, frontends } = await statusOf(first);
    assert.deepEqual([vips[0]?.heldHere, frontends.length], [true, 1], failure(outcome));
  });
});

test('a pair survives the loss of its first host at every step', async () => {
  await play(async (lab) => {
    const [first, second, witness] = lab.hosts as [Host, Host, Host];
    await ApiServer.startAll([first, second]);
    const observer = await Observer.start(lab);
    const tools = startOldTools([first, second], {
      vip: lab.vip,
      prefix: '',
      election: 'multicast',
    });
    const migrate = (host: Host, step: 'plan' | 'run') => {
      const { keepalived, haproxy, stop } = defined(tools.get(host.name), host.name);
      const files = ['--keepalived', keepalived, '--haproxy', haproxy];
      return host.cli(['migrate', step, ...files, ...(step === 'run' ? ['--stop', stop] : [])]);
    };
    const isRefused = async (host: Host): Promise<void> => {
      const spec = await host.must(['get', 'spec']);
      const { code, stderr } = await migrate(host, 'run');
      assert.equal(code, 1);
      assert.match(stderr, /nothing was changed.*--role witness/);
      assert.equal(await host.must(['get', 'spec']), spec);
    };
    const survives = async (): Promise<void> => {
      await observer.waitForHolder(lab.vip, (name) => name === first.name);
      await lab.switch.unplug(first.name);
      await observer.waitForHolder(lab.vip, (name) => name === second.name);
      // keepalived takes over after 3.6 s, which must not disturb Holdfast on the same host.
      await using traffic = await Traffic.start(lab.client, {
        address: lab.vip,
        port: BALANCED_PORT,
        everyMs: 20,
      });
      await until(async () => (await traffic.report()).successes.length > 300, { what: 'answers' });
      await lab.switch.heal();
    };

    assert.match((await migrate(first, 'plan')).stdout, /for a pair.*--role witness/s);
    await observer.waitForHolder(lab.vip);
    const cluster = await Cluster.initialise(lab, first, ['--beside']);
    await isRefused(first);
    await cluster.join(second, first);
    await cluster.settled();
    await isRefused(first);
    await isRefused(second);
    // Joining has fenced nothing: keepalived still fails over.
    await survives();

    await cluster.join(witness, first, ['--role', 'witness']);
    await observer.waitForHolder(lab.vip, (name) => name === first.name);
    await observer.waitForQuiet(lab.vip);
    await observer.forget();
    for (const host of [first, second]) {
      await cluster.settled();
      const outcome = await migrate(host, 'run');
      assert.equal(outcome.code, 0, failure(outcome));
      await moveTo(first);
      await survives();
    }
    assertNeverTwo(await observer.report(lab.vip));
  });
});

test('kube-vip is replaced and restored', async (context) => {
  await play(async (lab) => {
    let leaseHolder = async (): Promise<string> => '';
    const move = await Move.begin(context, lab, apiServerPort, async () => {
      const vips = await startKubeVips(lab);
      leaseHolder = vips.leaseHolder;
      return {
        run: (host) => ['--kube-vip', vips.manifest(host), '--kubeconfig', vips.kubeconfig],
        rollback: () => [],
      };
    });
    const [second, third, first] = move.holderLast() as [Host, Host, Host];
    await move.step('run on the holder', () => move.run(first));
    assert.equal(await leaseHolder(), `holdfast-${first.name}`);
    await move.step('run on the others', async () => {
      await move.run(second);
      await move.run(third);
    });
    await move.step('rollback', () => move.rollback(third));
    assert.equal(await leaseHolder(), third.name);
  });
});
