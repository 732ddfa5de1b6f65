/** Lists and summaries stay bounded, whatever a namespace puts in its objects. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { V1Service } from '@kubernetes/client-node';
import { ClusterApi } from '../../../src/migration/cli/kubernetes/api.ts';
import { TooLargeError } from '../../../src/services/controller/client.ts';
import { summarizeService } from '../../../src/services/controller/service.ts';
import { trimService, withFirstPorts } from '../../../src/services/controller/trim.ts';
import { ManualClock } from '../lb/manual-clock.ts';

/** Lists objects of these sizes, as a migration does. */
async function list(sizes: readonly number[]): Promise<{ listed: unknown[]; lastLimit: number }> {
  let lastLimit = 0;
  const api = new ClusterApi(new ManualClock(), async (_method, path, _body, options) => {
    const search = new URLSearchParams(path.split('?')[1]);
    const from = Number(search.get('continue'));
    lastLimit = Number(search.get('limit'));
    const to = from + lastLimit;
    const page = sizes.slice(from, to);
    if (page.reduce((a, b) => a + b) > (options?.maxChars ?? 32e6)) throw new TooLargeError();
    const metadata = { continue: to < sizes.length ? `${to}` : '' };
    return { status: 200, body: { items: page.map((size) => ({ size })), metadata } };
  });
  const objects = await api.list('Pod', '/pods');
  return { listed: objects.map((it) => it.at('size').value), lastLimit };
}

test('pages shrink for large objects, grow again, and lose no object', async () => {
  const sizes = Array.from({ length: 500 }, (_, at) => (at > 150 && at < 200 ? 9e6 + at : at));
  assert.deepEqual(await list(sizes), { listed: sizes, lastLimit: 100 });
  await assert.rejects(list([1, 40e6]), TooLargeError);
});

test('the summary of a huge Service is small, and still reports its ports', () => {
  const many = Array.from({ length: 20_000 }, (_, at) => at);
  const labels = Object.fromEntries(many.map((at) => [`key-${at}`, 'value']));
  const service: V1Service = {
    metadata: { labels },
    spec: {
      type: 'LoadBalancer',
      externalTrafficPolicy: 'Local',
      selector: labels,
      ports: many.map((port) => ({ port })),
      externalIPs: many.map((at) => `10.0.${at >> 8}.${at & 255}`),
    },
  };
  trimService(service);
  const summary = summarizeService(service, { loadBalancerClass: '', isDefault: true });
  assert.ok(JSON.stringify(summary).length < 64 * 1024);
  assert.equal(summary?.invalid, 'an address has at most 1024 ports');
  assert.equal(summary?.excessPorts, '1024-19999/tcp');
  assert.equal(withFirstPorts(service).spec?.ports?.length, 1_024);
});
