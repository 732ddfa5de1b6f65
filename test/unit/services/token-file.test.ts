/** Which token a command sends while the kubeconfig's `tokenFile` is replaced. */
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import type { RequestOptions } from 'node:https';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { loadKubeconfig } from '../../../src/services/controller/setup.ts';

test('each request has the token that the file had last', async (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'token-file-'));
  t.after(() => rmSync(directory, { recursive: true }));
  const [file, tokenFile] = [join(directory, 'config'), join(directory, 'token')];
  const kubeconfig = {
    'current-context': 'lab',
    contexts: [{ name: 'lab', context: { cluster: 'lab', user: 'admin' } }],
    clusters: [{ name: 'lab', cluster: { server: 'https://192.0.2.1:6443' } }],
    users: [{ name: 'admin', user: { tokenFile } }],
  };
  writeFileSync(file, JSON.stringify(kubeconfig));
  writeFileSync(tokenFile, 'first\n');
  const { config } = await loadKubeconfig(file);
  const headers = async (): Promise<unknown> => {
    const options: RequestOptions = { headers: {} };
    await config.applyToHTTPSOptions(options);
    return options.headers;
  };

  assert.deepEqual(await headers(), { Authorization: 'Bearer first' });
  writeFileSync(tokenFile, 'second\n');
  assert.deepEqual(await headers(), { Authorization: 'Bearer second' });
  writeFileSync(tokenFile, '');
  assert.deepEqual(await headers(), { Authorization: 'Bearer second' });
  rmSync(tokenFile);
  assert.deepEqual(await headers(), { Authorization: 'Bearer second' });
});
