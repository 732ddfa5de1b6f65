/** Admission and CA rotation in a cluster that a released version created. */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import { readPki } from '../../../src/pki/files.ts';
import { asUnit } from '../harness/as-unit.ts';
import { until } from '../harness/clock.ts';
import { type Host, launcher } from '../harness/host.ts';
import { buildRelease, releases } from '../harness/released-build.ts';
import { scenarios } from '../harness/scene.ts';

const scenario = scenarios({ members: 1, program: await buildRelease(releases[1]) });

scenario(
  'a new leader admits an old host, and rotation waits for the last upgrade',
  async (scene) => {
    const { lab, cluster } = scene;
    const [n1, n2, n3] = lab.hosts as [Host, Host, Host];
    const upgrade = async (host: Host): Promise<void> => {
      await host.stopAgent();
      host.program = launcher;
      host.agentWrapper = asUnit([host.directory]);
      await host.startAgent();
      await cluster.settled();
    };
    await cluster.join(n2);
    await upgrade(n1);
    await cluster.join(n3);
    await cluster.settled();

    assert.match((await n1.cli(['cert', 'rotate-ca'])).stderr, /upgrade/);
    assert.match((await n1.cli(['token', 'create', '--role', 'witness'])).stderr, /upgrade/);

    await upgrade(n2);
    await upgrade(n3);
    await until(() => n1.must(['token', 'create', '--role', 'witness']), {
      what: 'the new format',
    });
    const { caHash } = (await n2.json(['cert', 'rotate-ca'])) as { caHash: string };

    assert.notEqual(caHash, cluster.init.caHash);
    for (const host of lab.hosts) assert.equal(readPki(join(host.dataDir, 'pki')).ca.hash, caHash);
    // Configuration management repeats the original command.
    assert.match(await n3.must(cluster.joinArgs(n3)), /already a member/);
  },
);
