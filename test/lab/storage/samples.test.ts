/**
 * Today's program starts the stopped voters of each released state format, and restores their
 * backups, with no flag. See test/samples/README.md.
 */
import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { version } from '../../../src/config/version.ts';
import { readPki } from '../../../src/pki/files.ts';
import { type Sample, sampledReleases, unpackSample, voterNames } from '../../samples/samples.ts';
import { statusOf } from '../harness/agent-view.ts';
import { until, untilEqual } from '../harness/clock.ts';
import type { InitResult } from '../harness/cluster.ts';
import { type Host, launcher } from '../harness/host.ts';
import { createLab, type Lab, logTails } from '../harness/lab.ts';
import { scan } from '../harness/seeded-services.ts';

const DAY_SECONDS = 86_400;

async function withSample(
  format: number,
  run: (lab: Lab, sample: Sample) => Promise<void>,
): Promise<void> {
  await using lab = await createLab({ hosts: 4, ipv6: true });
  try {
    await run(lab, unpackSample(format, lab.directory));
  } catch (error) {
    throw new Error(`${String(error)}\n${logTails(lab)}`, { cause: error });
  }
}

/** Makes the agents and the command line see the date that is `days` after the recording. */
function setDate(lab: Lab, { recordedAt }: Sample, days: number): void {
  const seconds = Math.round((Date.parse(recordedAt) - Date.now()) / 1_000 + days * DAY_SECONDS);
  const program = join(lab.directory, 'holdfast');
  const offset = `${seconds < 0 ? '' : '+'}${seconds}`;
  const script = `exec faketime -m --exclude-monotonic -f ${offset} ${launcher} "$@"`;
  writeFileSync(program, `#!/bin/sh\n${script}\n`, { mode: 0o755 });
  for (const host of lab.hosts) host.program = program;
}

/** Starts the agents, and waits until one of them answers the client for the VIP. */
async function start(lab: Lab, names: readonly string[]): Promise<void> {
  await Promise.all(names.map((name) => lab.host(name).startAgent()));
  await until(async () => names.includes((await scan(lab, [lab.vip])).get(lab.vip) ?? ''), {
    everyMs: 500,
    what: 'one host to answer for the VIP',
  });
}

async function assertHasState(host: Host, sample: Sample): Promise<void> {
  const { spec } = (await host.json(['get', 'spec'])) as Sample['spec'];
  assert.deepEqual(spec, sample.spec.spec);
  if (Object.keys(sample.addresses).length === 0) return;
  const shown = JSON.stringify(await host.json(['service', 'list']));
  for (const address of Object.values(sample.addresses).flat())
    assert.ok(shown.includes(`"${address}"`), `${address} is missing from ${shown}`);
}

async function admit(lab: Lab, { token, caHash }: Pick<Sample, 'token' | 'caHash'>): Promise<void> {
  const [n1, n4] = [lab.host('n1'), lab.host('n4')];
  await n4.must(['join', n1.address, '--token', token, '--ca-hash', caHash, '--name', n4.name]);
  await n4.startAgent();
  await until(async () => (await statusOf(n4)).members.length === 4, { what: 'n4 to catch up' });
}

async function rotateCa(lab: Lab, sample: Sample): Promise<void> {
  const { caHash } = (await lab.host('n2').json(['cert', 'rotate-ca'])) as InitResult;
  assert.notEqual(caHash, sample.caHash);
  for (const host of lab.hosts.filter(({ agentRuns }) => agentRuns))
    assert.equal(readPki(join(host.dataDir, 'pki')).ca.hash, caHash);
}

for (const { format } of sampledReleases) {
  test(`the stopped voters of format ${format} start, and their backup restores`, () =>
    withSample(format, async (lab, sample) => {
      const n1 = lab.host('n1');
      await start(lab, voterNames);
      const versions = async (): Promise<unknown> =>
        (await statusOf(n1)).members.flatMap((it) => (it.role === 'voter' ? it.version : []));
      await untilEqual('the voters to report their version', versions, [version, version, version]);
      await assertHasState(n1, sample);

      await Promise.all(lab.hosts.map((host) => host.killAll()));
      // A restore is refused while another host answers for the VIP.
      await until(async () => !(await scan(lab, [lab.vip])).get(lab.vip), {
        what: 'the lease of the killed holder to end',
      });
      await n1.must(['reset', '--yes']);
      const others = sample.members.members
        .map(({ name }) => name)
        .filter((name) => name !== n1.name);
      const flags = ['--name', n1.name, '--fenced', others.join(), '--yes'];
      await n1.must(['snapshot', 'restore', sample.backup, ...flags]);
      await start(lab, [n1.name]);
      const { spec } = (await n1.json(['get', 'spec'])) as Sample['spec'];
      // The restore removes the other members, and so n3 is no longer listed as a drained backend.
      const expected = JSON.stringify(sample.spec.spec).replace(',"drainedMembers":["n3"]', '');
      assert.deepEqual(spec, JSON.parse(expected));
    }));
}

test('the token and the CA of format 5 admit a member, and the CA rotates', () =>
  withSample(5, async (lab, sample) => {
    setDate(lab, sample, 0.5);
    await start(lab, voterNames);
    await admit(lab, sample);
    await rotateCa(lab, sample);
  }));

test('voters of format 5 whose CA has expired start, replace it, and admit a member', () =>
  withSample(5, async (lab, sample) => {
    setDate(lab, sample, 11 * 365);
    await start(lab, voterNames);
    await assertHasState(lab.host('n1'), sample);
    await rotateCa(lab, sample);
    await admit(lab, (await lab.host('n1').json(['token', 'create'])) as InitResult);
  }));
