/** A simulated cluster with two speakers, and the steps of scripted rollbacks. */
import assert from 'node:assert/strict';
import { defined } from '../../src/base/assert.ts';
import { newestLeader, type SimHost } from './host.ts';
import type { Message } from './net.ts';
import { FIRST_ROLLBACK_SEED, type Options } from './options.ts';
import { rulesOfDurableDisks, stateHash, timing } from './rollback.ts';
import {
  allocate,
  calmOptions,
  type ScriptedCluster,
  snapshotWithSpeakers,
  startCluster,
} from './scripted.ts';
import { World } from './world.ts';

export const speakers = ['n8', 'n9'];
export const vips = ['10.0.0.200', '10.0.0.201'];

export class Script {
  readonly world = new World(FIRST_ROLLBACK_SEED);
  readonly cluster: ScriptedCluster;
  readonly delivered: Message[] = [];
  drops: (message: Message) => boolean = () => false;

  constructor(voters: readonly string[], overrides: Partial<Options> = {}) {
    const options = { ...calmOptions(this.world, timing), ...overrides };
    this.cluster = startCluster(
      this.world,
      options,
      snapshotWithSpeakers(voters, speakers, options),
      ['n2', 'n3', 'n4', 'n5'].filter((id) => !voters.includes(id)),
    );
    this.cluster.net.onDelivery((message) => {
      if (this.drops(message)) return;
      this.delivered.push(message);
      this.host(message.to).deliver(message);
    });
  }

  get leader(): SimHost {
    return defined(newestLeader([...this.cluster.hosts.values()]), 'a leader');
  }

  host(id: string): SimHost {
    return defined(this.cluster.hosts.get(id), id);
  }

  async run(ms: number, afterEvent = (): void => undefined): Promise<void> {
    await this.world.run(this.world.now + ms, afterEvent);
    assert.equal(this.world.failure, null);
  }

  async write(count: number): Promise<void> {
    for (let left = count; left > 0; left--) {
      const value = `${this.world.now}`;
      this.leader.inProcess((brain) => brain.ask({ type: 'write', value, floor: 0 }));
      await this.run(20);
    }
  }

  /** Waits for the promotions that follow. */
  async admit(...ids: string[]): Promise<void> {
    for (const id of ids) {
      this.leader.inProcess((brain) => brain.ask({ type: 'add', id }));
      await this.run(2_000);
    }
  }

  async restartLeader(): Promise<void> {
    const { leader } = this;
    leader.kill();
    leader.start();
    await this.run(2_000);
  }

  async backUp(...ids: string[]): Promise<void> {
    await this.run(2_000);
    allocate(this.leader, vips);
    await this.run(2_000);
    for (const id of ids) this.host(id).disk.backUp();
  }

  async restore(...ids: string[]): Promise<void> {
    for (const id of ids) this.host(id).powerCut();
    await this.run(1_500);
    this.world.excuse({ rules: rulesOfDurableDisks, ends: false });
    for (const id of ids) {
      assert.ok(this.host(id).rollBackDisk());
      this.host(id).start();
    }
    await this.run(2_000);
  }

  assertSpeakersFollow(): void {
    for (const id of speakers) assert.equal(stateHash(this.host(id)), stateHash(this.leader), id);
    for (const vip of vips) assert.equal(this.cluster.services.holders(vip).length, 1, vip);
  }
}
