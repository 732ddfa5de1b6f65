/** Lookups on the lease's thread must not make the kernel run modprobe. Runs in the test VM. */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { readFileSync, writeFileSync } from 'node:fs';
import { after, beforeEach, test } from 'node:test';
import { interfaceIndex } from '../../src/linux/libc.ts';
import { GenericNetlink } from '../../src/linux/netlink/genetlink.ts';
import { assertInside } from './inside.ts';

assertInside();
const SETTING = '/proc/sys/kernel/modprobe';
const [HELPER, LOG] = ['/tmp/log-modprobe', '/tmp/modprobe.log'];
const original = readFileSync(SETTING);
const calls = (): string => readFileSync(LOG, 'utf8');

writeFileSync(HELPER, `#!/bin/sh\necho "$@" >> ${LOG}\nexit 1\n`, { mode: 0o755 });
writeFileSync(SETTING, HELPER);
after(() => writeFileSync(SETTING, original));
beforeEach(() => writeFileSync(LOG, ''));

test('an interface is looked up without modprobe', () => {
  const names = ['lo', 'missing0', '', 'a-name-that-is-too-long'];

  assert.deepEqual(names.map(interfaceIndex), [1, 0, 0, 0]);

  assert.equal(calls(), '');
  spawnSync('ip', ['link', 'show', 'missing0']);
  assert.match(calls(), /netdev-missing0/, 'if_nametoindex does run it');
});

test('a missing netlink family runs modprobe only the first time', () => {
  for (let time = 0; time < 3; time++) assert.equal(GenericNetlink.open('missing', 1), null);

  assert.equal(calls().match(/family-missing/g)?.length, 1);
  const ipvs = GenericNetlink.open('IPVS', 1);
  assert.notEqual(ipvs, null);
  ipvs?.close();
});
