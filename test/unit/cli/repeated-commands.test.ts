/** Commands that run from scripts, and commands that are repeated with fewer options. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { V1DaemonSet } from '@kubernetes/client-node';
import { changedValues } from '../../../src/cli/kubernetes/speaker-values.ts';
import { installation } from '../../../src/cli/manifest/installation.ts';
import { render } from '../../../src/cli/manifest/template.ts';
import { valuesSchema } from '../../../src/cli/manifest/values.ts';
import { confirm, type Terminal } from '../../../src/cli-common/terminal.ts';
import type { ApplySpecRequest } from '../../../src/cluster/operations.ts';
import { defaultSpec, specToDocument } from '../../../src/cluster/spec/document.ts';
import { command } from './world.ts';

test('without a terminal, the answer is no unless --yes is given', async () => {
  let printed = '';
  const terminal = { err: (text: string) => (printed += text) } as unknown as Terminal;
  await assert.rejects(confirm(terminal, 'web would go down', {}), {
    code: 'needs-confirmation',
    message: 'web would go down; nothing was changed',
    hint: /--yes/,
  });
  await confirm(terminal, 'web would go down', { yes: true });
  assert.equal(printed, 'warning: web would go down\n');
});

test('backend add keeps the weight that it is not given', async () => {
  const spec = defaultSpec({
    vips: [{ address: '10.0.0.100', interface: null }],
    vipPort: 6443,
    backendPort: 6443,
    frontends: [],
  });
  let document = specToDocument({ clusterName: 'prod', revision: 1, spec });
  const agent = {
    getSpec: async () => document,
    async applySpec(request: ApplySpecRequest) {
      document = request.document as typeof document;
      return { revision: 1, changed: true, changes: [] };
    },
  };
  const afterAdding = async (...flags: string[]): Promise<string> => {
    const { err } = await command(['backend', 'add', '10.0.0.50:6443', ...flags], { agent });
    assert.doesNotMatch(err, /^holdfast:/m);
    return JSON.stringify(document);
  };
  const first = await afterAdding('--weight', '9');
  assert.equal(await afterAdding(), first);
  assert.equal(await afterAdding('--weight', '3'), first.replace('"weight":9', '"weight":3'));
});

const values = valuesSchema.parse({
  dataDir: '/var/mnt/holdfast',
  speakers: { nodeSelector: { tier: 'edge' }, tolerations: [] },
  agentConfig: { log: { level: 'debug' } },
  resources: { limits: { memory: '1Gi' } },
  requests: { cpu: '300m' },
});
const objects = render(installation({}).speakers, { namespace: 'edge', values }) as V1DaemonSet[];
const running = objects.at(-1) as V1DaemonSet;
const before = changedValues(running, undefined);

test("a values file changes only the speakers' values that it names", () => {
  assert.deepEqual(changedValues(running, {}), before);
  const changes = {
    speakers: { nodeSelector: { zone: 'a' } },
    agentConfig: { filterServicePorts: false },
    requests: { cpu: '1' },
  };
  assert.deepEqual(changedValues(running, changes), {
    ...before,
    speakers: { ...before.speakers, nodeSelector: { zone: 'a' } },
    agentConfig: { log: { level: 'debug' }, filterServicePorts: false },
    requests: { ...values.requests, cpu: '1' },
    resources: { limits: { memory: '1Gi' } },
    dataDir: '/var/mnt/holdfast',
  });
});

test('a blank value in that file gets its default again', () => {
  const { dataDir } = valuesSchema.parse({});
  assert.deepEqual(changedValues(running, { dataDir: null, agentConfig: { log: null } }), {
    ...before,
    dataDir,
    agentConfig: {},
  });
});
