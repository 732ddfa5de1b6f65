/** The order in which a worker's listener opens. */
import assert from 'node:assert/strict';
import { mock, test } from 'node:test';
import { Listener, type ListenerOptions } from '../../../src/lb/worker/listener.ts';

test('no socket listens until the proxy is ready', () => {
  const missing = new Error('no certificate');
  const checkReady = mock.fn((): void => undefined);
  checkReady.mock.mockImplementationOnce(() => {
    throw missing;
  });
  const listen = mock.fn(() => 4);
  const errors: unknown[] = [];
  const listener = new Listener({
    preferredPort: 0,
    mayMove: true,
    sockets: { claim: () => ({ fd: 3, port: 8443 }), listen },
    proxy: { checkReady, open: () => undefined },
    onError: (error: unknown) => errors.push(error),
  } as unknown as ListenerOptions);

  listener.open();
  assert.equal(listen.mock.callCount(), 0);
  assert.deepEqual(errors, [missing]);

  listener.open();
  assert.equal(listen.mock.callCount(), 1);
  assert.ok(listener.isOpen);
});
