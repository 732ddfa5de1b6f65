/** A program on this host receives the probes that it loops back. Needs root. */
import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { interfaceIndex } from '../../src/linux/libc.ts';
import { loopBack } from '../../src/linux/packets/loopback.ts';
import { UNIT_RIGHTS, withRights } from '../../src/linux/process/capabilities.ts';
import { probeCodec } from '../../src/vip/frames.ts';
import { until } from '../lab/harness/clock.ts';
import { addNamespace, cable, enterFreshNamespace, macOf } from './netns.ts';
import { Wire } from './wire.ts';

enterFreshNamespace();
cable('eth0', addNamespace('peer'), { v4: '10.77.0', v6: 'fd77' });
const wire = new Wire('eth0');
after(() => wire.close());

for (const address of ['10.77.0.200', 'fd77::200']) {
  test(`a probe for ${address} arrives unchanged, with the unit's capabilities`, async () => {
    const probe = probeCodec.question(address, macOf('eth0'));
    withRights(UNIT_RIGHTS, () => loopBack(interfaceIndex('eth0'), probe));
    const isProbe = (frame: Buffer): boolean => frame.subarray(0, probe.length).equals(probe);
    await until(() => wire.take().some(isProbe), { what: 'the probe' });
  });
}

test('a missing interface fails the probe', () => {
  const probe = probeCodec.question('10.77.0.200', macOf('eth0'));
  assert.throws(() => loopBack(9_999, probe), { code: 'probe-failed' });
});
