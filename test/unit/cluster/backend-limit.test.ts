/** The leader enforces the limit of static backends, so it holds for every command. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseSpecDocument } from '../../../src/cluster/spec/parse.ts';
import { founded, type Lab } from './control-fixture.ts';

function documentWith(backends: number): object {
  const frontends = Array.from({ length: Math.ceil(backends / 256) }, (_, at) => {
    const length = Math.min(256, backends - at * 256);
    const servers = Array.from({ length }, (_, port) => ({ address: '10.0.1.1', port: port + 1 }));
    return { name: `f${at}`, vip: '10.0.0.100', port: at + 1, backends: { static: servers } };
  });
  const spec = { vips: [{ address: '10.0.0.100' }], frontends };
  return { apiVersion: 'holdfast/v1', kind: 'Cluster', spec };
}

function preview(lab: Lab, backends: number): Promise<unknown> {
  const request = { document: documentWith(backends), dryRun: true, yes: true };
  return lab.ask('n1', (operations) => operations.applySpec(request));
}

test('a spec may have 16,384 static backends, and no more', async () => {
  const lab = await founded();
  await preview(lab, 16_384);
  await assert.rejects(
    preview(lab, 16_385),
    /at most 16384 static backends in total \(has 16385\)/,
  );
});

test('a stored spec that has more can still be changed, but cannot grow', async () => {
  const lab = await founded();
  const { spec } = parseSpecDocument(documentWith(16_390));
  const command = { type: 'set-spec', spec, expectedRevision: null } as const;
  await lab.ask('n1', () => lab.cluster.node('n1').propose(command));
  await preview(lab, 16_389);
  await assert.rejects(preview(lab, 16_391), /at most 16384 static backends/);
});
