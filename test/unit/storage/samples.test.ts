/** What each released state format has stored still opens whole. See test/samples/README.md. */
import assert from 'node:assert/strict';
import { mkdtempDisposableSync, readFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { ClusterState as StoredState } from '../../../proto/gen/state.ts';
import { specToDocument } from '../../../src/cluster/spec/document.ts';
import { decodeState, encodeState } from '../../../src/cluster/state/codec.ts';
import { type ClusterState, FORMAT_VERSION } from '../../../src/cluster/state/state.ts';
import { replay } from '../../../src/cluster/state/state-machine.ts';
import { readAgentConfigIfThere } from '../../../src/config/agent-file.ts';
import { readPki } from '../../../src/pki/files.ts';
import { readOffline } from '../../../src/storage/read-offline.ts';
import { decodeSnapshotFile } from '../../../src/storage/snapshot-file.ts';
import { latestRelease } from '../../lab/harness/released-build.ts';
import { type Sample, sampledReleases, unpackSample, voterNames } from '../../samples/samples.ts';

/** Every stored field but the state's own format, which today's version raises. */
function fieldsOf(state: Uint8Array): object {
  return { ...StoredState.decode(Buffer.from(state)), formatVersion: 0 };
}

function assertShows(state: ClusterState, printed: Sample): void {
  const { clusterName, specRevision: revision, spec, members, tokens, services } = state;
  const document = specToDocument({ clusterName, revision, spec });
  assert.deepEqual(JSON.parse(JSON.stringify(document)), printed.spec);
  const idsOf = (list: readonly { id: string }[]): string[] => list.map(({ id }) => id).sort();
  assert.deepEqual(idsOf(members), idsOf(printed.members.members));
  assert.deepEqual(idsOf(tokens.filter(({ revoked }) => !revoked)), idsOf(printed.tokens.tokens));
  const vips = [
    ...(services?.allocations.values() ?? []),
    ...(services?.findings?.vipServices?.vips ?? []),
  ];
  for (const [key, addresses] of Object.entries(printed.addresses)) {
    const own = vips.filter((vip) => vip.services.some((service) => service.key === key));
    assert.deepEqual(own.map(({ address }) => address).sort(), addresses.toSorted(), key);
  }
}

test(`${latestRelease.version} can read the state of an upgraded cluster with no new setting`, () => {
  using directory = mkdtempDisposableSync(join(tmpdir(), 'holdfast-sample-'));
  const { backup } = unpackSample(latestRelease.format, directory.path);
  const state = decodeState(decodeSnapshotFile(readFileSync(backup, 'utf8')).state);
  const members = state.members.map((member) => ({ ...member, formatVersion: FORMAT_VERSION }));
  const { formatVersion } = StoredState.decode(encodeState({ ...state, members }));
  const advice = 'label a snapshot with the format that its contents need; see CONTRIBUTING.md';
  assert.equal(formatVersion, latestRelease.format, advice);
});

for (const { format, version } of sampledReleases) {
  test(`a backup of format ${format}, saved by ${version}, loses no field`, () => {
    using directory = mkdtempDisposableSync(join(tmpdir(), 'holdfast-sample-'));
    const sample = unpackSample(format, directory.path);
    const saved = decodeSnapshotFile(readFileSync(sample.backup, 'utf8')).state;
    const stored = StoredState.decode(saved);
    assert.equal(stored.formatVersion, format);
    // Protobuf skips a field that the schema no longer has, so compare the bytes first.
    assert.deepEqual(Buffer.from(StoredState.encode(stored).finish()), Buffer.from(saved));

    const state = decodeState(saved);
    assert.deepEqual(fieldsOf(encodeState(state)), fieldsOf(saved));
    assertShows(state, sample);
  });

  test(`the logs of format ${format} replay to the state that ${version} had`, async () => {
    using directory = mkdtempDisposableSync(join(tmpdir(), 'holdfast-sample-'));
    const sample = unpackSample(format, directory.path);
    const backup = decodeSnapshotFile(readFileSync(sample.backup, 'utf8'));
    for (const name of voterNames) {
      const dataDir = sample.dataDir(name);
      assert.equal((await readAgentConfigIfThere(join(dataDir, 'agent.yaml')))?.node.name, name);
      assert.equal(readPki(join(dataDir, 'pki')).ca.hash, sample.caHash);

      const log = await readOffline(join(dataDir, 'raft'));
      assert.ok(log.kind === 'read' && log.snapshot !== undefined);
      const untilBackup = log.entries.filter(({ index }) => index <= backup.index);
      assert.equal(untilBackup.at(-1)?.index, backup.index);
      const state = replay(log.snapshot, untilBackup);
      assert.deepEqual(fieldsOf(encodeState(state)), fieldsOf(backup.state));
      assertShows(replay(log.snapshot, log.entries), sample);
    }
  });
}
