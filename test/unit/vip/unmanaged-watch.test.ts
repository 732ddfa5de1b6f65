// An unmanaged VIP is remembered only for as long as it may return.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { UnmanagedVips } from '../../../src/vip/agent/unmanaged.ts';
import type { Link, VipPlacement } from '../../../src/vip/ports.ts';
import { linesOf } from '../cluster/alarm-lines.ts';

const VIP = '10.0.0.100';
const FILE = '/etc/netplan/1.yaml';

function stage() {
  let files: readonly string[] = [FILE];
  let noted: readonly VipPlacement[] = [];
  let notes = 0;
  const unmanaged = new UnmanagedVips({
    filesNaming: () => files,
    note: (each) => {
      noted = each;
      notes++;
    },
  });
  const look = (isSet: boolean, isOurs = false): void => {
    const own = { address: '10.0.0.1', prefixLength: 24 };
    const addresses = isSet ? [own, { address: VIP, prefixLength: 32 }] : [own];
    const ours = isOurs ? [{ address: VIP, interface: 'eth0' }] : [];
    unmanaged.update([VIP], [{ name: 'eth0', addresses } as unknown as Link], ours);
  };
  return {
    unmanaged,
    look,
    noted: () => noted.length,
    notes: () => notes,
    mend: () => {
      files = [];
    },
  };
}

test('an unmanaged VIP is reported with a remedy until it is gone', () => {
  const { unmanaged, look, noted } = stage();
  look(true);

  assert.deepEqual([unmanaged.any(), noted()], [true, 1]);
  assert.match(
    linesOf(unmanaged.alarms()).join(),
    /^10.0.0.100\/32 is configured on eth0 outside Holdfast: .*netplan/,
  );

  look(false);
  assert.deepEqual([unmanaged.any(), noted(), unmanaged.alarms()], [false, 0, []]);
});

test('one that was removed with ours counts while a file still configures it', () => {
  const { unmanaged, look, noted, notes, mend } = stage();
  look(true);

  unmanaged.released(VIP);
  assert.equal(notes(), 1, 'a successor waits: nothing is written');
  look(false);
  assert.deepEqual([unmanaged.any(), noted()], [true, 1]);
  assert.match(
    linesOf(unmanaged.alarms()).join(),
    /netplan\/1.yaml will add 10.0.0.100 to eth0 again/,
  );

  mend();
  assert.deepEqual([unmanaged.alarms(), unmanaged.any(), noted()], [[], false, 0]);
});

test('one that became ours with a claim counts as well', () => {
  const { unmanaged, look, mend } = stage();
  look(true);
  look(true, true);

  assert.equal(unmanaged.any(), true);
  unmanaged.released(VIP);
  look(false);
  assert.match(
    linesOf(unmanaged.alarms()).join(),
    /^[^;]*will add 10.0.0.100 to eth0 again[^;]*; remove it from that file$/,
  );
  mend();
  assert.deepEqual([unmanaged.alarms(), unmanaged.any()], [[], false]);
});

test('without unmanaged VIPs, nothing is read and one empty record is written', () => {
  const { unmanaged, look, notes } = stage();
  look(false);
  look(false);

  assert.deepEqual([unmanaged.any(), unmanaged.alarms(), notes()], [false, [], 1]);
});
