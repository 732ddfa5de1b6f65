/** One member's nft crashes or is missing, while that of the others works. */

import assert from 'node:assert/strict';
import { fileURLToPath } from 'node:url';
import { carriedBy, relaying } from '../harness/agent-view.ts';
import { asUnit } from '../harness/as-unit.ts';
import { until } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import { untilCleared, untilFinding } from '../harness/findings.ts';
import { moveTo } from '../harness/hand-over.ts';
import type { Host } from '../harness/host.ts';
import { newerTable, nftProgram, pathWithNft } from '../harness/nft-versions.ts';
import { shell } from '../harness/proxied-cluster.ts';
import { type Scene, scenarios } from '../harness/scene.ts';
import { untilServedBy } from '../harness/service.ts';
import { changeSpec } from '../harness/spec.ts';

process.env.PATH = pathWithNft('1.0.6');
const withoutBpf = fileURLToPath(new URL('../harness/programs/without-bpf.ts', import.meta.url));
const members = ['n1', 'n2', 'n3'];
const crash = /nft 1\.0\.6 crashes with SIGSEGV/;

const scenario = scenarios({
  form: (lab) => {
    for (const host of lab.hosts) host.agentWrapper = asUnit([host.directory]);
    return Cluster.form(lab);
  },
  prepare: relaying,
});

function newerNft(host: Host, command: string): Promise<string> {
  return shell(host, `${nftProgram('1.1.3')} '${command}'`);
}

async function restart(host: Host, before: readonly string[] = []): Promise<void> {
  await host.stopAgent();
  host.agentWrapper = [...before, ...asUnit([host.directory])];
  await host.startAgent();
}

async function untilServed(scene: Scene, servers: readonly string[] = members): Promise<void> {
  for (const from of [scene.lab.client, ...scene.lab.hosts]) {
    await using traffic = await scene.traffic({}, from);
    await untilServedBy(traffic, servers);
  }
}

scenario(
  'a follower whose nft begins to crash leaves the relay, and returns by itself',
  async (scene) => {
    const { lab } = scene;
    const host = lab.host('n2');
    await moveTo(lab.host('n1'));
    await using outside = await scene.traffic({ everyMs: 50 });
    await using onHost = await scene.traffic({ everyMs: 50 }, host);
    await newerNft(host, newerTable);
    await untilFinding(lab.hosts, 'degraded', 'nft-unusable', crash);
    await untilServed(scene);
    for (const traffic of [outside, onHost]) {
      const { failures } = await traffic.stop();
      // At that moment, a connection to its backend can be reset or need another SYN.
      assert.deepEqual(
        failures.filter(({ reason }) => !['ECONNRESET', 'lost'].includes(reason)),
        [],
      );
    }
    await moveTo(host);
    await untilServed(scene);
    await newerNft(host, 'delete table ip newer');
    await untilCleared(lab.hosts, 'nft-unusable');
    await relaying(scene);
    await untilServed(scene);
  },
);

scenario('doctor names the crash, and cleanup removes every table', async ({ lab }) => {
  const host = lab.host('n3');
  const assertExplained = async (): Promise<void> => {
    const text = (await host.cli(['doctor'])).stdout.replaceAll(/\s+/g, ' ');
    for (const part of [crash, /kernel data paths/, /nftables 1\.1\.2 or later/])
      assert.match(text, part);
  };
  await host.killAgent();
  await newerNft(host, newerTable);
  await assertExplained();
  assert.match(await host.must(['cleanup', '--host']), /holdfast_relay/);
  assert.equal(await newerNft(host, 'list tables'), 'table ip newer\n');
  await host.startAgent();
  await untilFinding([host], 'degraded', 'nft-unusable', crash);
  await assertExplained();
  await newerNft(host, 'delete table ip newer');
  await restart(host);
});

scenario(
  'a holder with `dataPath: nftables` that cannot remove a backend uses the proxy',
  async (scene) => {
    await changeSpec(scene, ({ frontends }) => {
      for (const frontend of frontends as { dataPath?: string }[]) frontend.dataPath = 'nftables';
    });
    const holder = await scene.holder();
    await carriedBy(holder, 'nftables');
    await newerNft(holder, newerTable);
    await holder.must(['backend', 'drain', 'n3']);
    await untilServed(scene, ['n1', 'n2']);
    await carriedBy(holder, 'proxy');
    await holder.must(['backend', 'undrain', 'n3']);
    await newerNft(holder, 'delete table ip newer');
    await restart(holder);
  },
);

scenario(
  "without nft, a killed agent's successor holds the VIP behind the eBPF fence",
  async (scene) => {
    const { lab, observer } = scene;
    const host = await scene.holder();
    await host.killAgent();
    // In the mounts that `ip netns exec` has made.
    await restart(host, [
      'sh',
      '-ec',
      'mount -t tmpfs none /usr/sbin; PATH=/usr/bin exec "$@"',
      'sh',
    ]);
    await untilFinding(lab.hosts, 'degraded', 'nft-unusable', /not installed.*package nftables/);
    await moveTo(host);
    await untilServed(scene);
    assert.equal(await newerNft(host, 'list tables'), '');
    host.pauseAgent();
    await until(() => ![null, host.name].includes(observer.holder(lab.vip)), {
      what: 'a failover',
    });
    host.resumeAgent();
    await restart(host);
  },
);

scenario('with neither nft nor eBPF, a host leaves the VIP to the others', async (scene) => {
  const { lab, observer } = scene;
  const host = lab.host('n3');
  await moveTo(lab.host('n1'));
  await host.stopAgent();
  await host.must(['cleanup', '--host']);
  await newerNft(host, newerTable);
  await restart(host, [process.execPath, withoutBpf, '/usr/bin/env']);
  await untilFinding(lab.hosts, 'degraded', 'fence-failed', /SIGSEGV/);
  await observer.forget();
  await host.cli(['transfer', host.name]);
  await untilServed(scene);
  const { tenures } = await observer.report(lab.vip);
  assert.deepEqual(
    tenures.filter((it) => it.host === host.name),
    [],
  );
  await newerNft(host, 'delete table ip newer');
  await restart(host);
});
