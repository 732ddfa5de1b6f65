/** Follows docs/guides/cilium.md from Cilium's own load balancer to Holdfast, under a client. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { root } from '../../packaging/bundle.ts';
import { monotonicMs } from '../lab/harness/clock.ts';
import { longestGap } from '../lab/harness/gaps.ts';
import { Observer } from '../lab/harness/observer.ts';
import { must } from '../lab/harness/shell.ts';
import { addCiliumPool, ciliumKinds } from './announcements.ts';
import type { Scene } from './scene.ts';

/** The shell blocks of the guide's section: those that prepare, and last the one that switches. */
function guideBlocks(): readonly string[] {
  const guide = readFileSync(join(root, 'docs/guides/cilium.md'), 'utf8');
  const section = guide.split('\n## ').find((text) => text.startsWith('Migrate')) ?? '';
  return [...section.matchAll(/```sh\n(.*?)```/gs)].map(([, block = '']) => block);
}

/** Cilium's default, with which LB-IPAM serves the Services that have no class. */
export const withLbIpam = 'defaultLBServiceIPAM=lbipam';

export async function migrate(scene: Scene, values: readonly string[]): Promise<string> {
  const { cluster } = scene;
  await scene.uninstall();
  await scene.configureCilium([...values, withLbIpam]);
  await addCiliumPool(cluster);
  await scene.expose({ name: 'shop' });
  const vips = await scene.vipsOf('shop');
  // This restarts all of Cilium's pods at once, which interrupts its own announcements.
  await scene.configureCilium(values);
  const observer = await Observer.start(cluster.lab, vips, 20);
  try {
    await using traffic = await scene.traffic(vips);
    const startedAt = monotonicMs();
    await scene.install('chart');
    const blocks = guideBlocks();
    await cluster.shell(blocks.slice(0, -1).join(''));
    await scene.untilStatus('Holdfast to import the addresses', ({ services }) =>
      vips.every((vip) => services?.vips.some(({ address }) => address === vip)),
    );
    const announcers = vips.map((vip) => observer.holder(vip));
    await cluster.shell(blocks.slice(-1).join(''));
    for (const vip of vips) await observer.waitForTenure(vip, await scene.holderOf(vip));
    // Cilium's node still forwards, so the client could otherwise stay with that node.
    await must(['ip', '-n', cluster.lab.client.namespace, 'neighbour', 'flush', 'all']);
    await traffic.served();
    await traffic.settled();
    assert.deepEqual(await scene.vipsOf('shop'), vips);
    assert.equal(await cluster.kubectl(`get ${ciliumKinds} -o name`), '');

    const figures: string[] = [];
    for (const [index, vip] of vips.entries()) {
      const { longestGapMs, failed, lost, established } = await traffic.report(vip, startedAt);
      const { records } = await observer.report(vip);
      const answers = records.map(({ at }) => at);
      const silence = longestGap(answers, { from: startedAt, to: answers.at(-1) ?? startedAt });
      figures.push(
        `${vip}, from ${announcers[index]} to ${observer.holder(vip)}: ` +
          `no ARP or NDP reply for ${Math.round(silence.lengthMs)} ms, no new connection for ` +
          `${Math.round(longestGapMs)} ms, ${failed.length} failed; ` +
          `${lost.length} of ${established.length} long-lived connections lost`,
      );
    }
    return figures.join('\n');
  } finally {
    await observer.stop();
    await cluster.kubectl('delete service shop');
    await cluster.kubectl(`delete ${ciliumKinds} --all`);
  }
}
