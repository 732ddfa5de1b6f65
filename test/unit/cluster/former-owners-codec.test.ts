/** A former owner's cause is a plain field in memory, and the fraction of its time when stored. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { HANDOVER_MS, withRevocations } from '../../../src/cluster/state/former-owners.ts';
import { noServices, type PlaceVips } from '../../../src/cluster/state/services.ts';
import {
  placeVipsFromProto,
  placeVipsToProto,
  servicesFromProto,
  servicesToProto,
} from '../../../src/cluster/state/services-codec.ts';

const address = '10.0.0.200';
const WALL_MS = 1_800_000_000_000;
const command: PlaceVips = { type: 'place-vips', revoke: [], assign: [], grantMs: null };

function storedState(releasedWallMs: number): ReturnType<typeof servicesToProto> {
  const formerOwners = [{ address, owners: [{ id: 'n1', releasedWallMs }] }];
  return { ...servicesToProto(noServices), formerOwners };
}

for (const [cause, fraction] of [
  ['failure', 0.5],
  ['planned', 0.25],
  [undefined, 0],
] as const) {
  test(`the cause ${cause} is stored as the fraction ${fraction}`, () => {
    const stamp = { nowWallMs: WALL_MS, ...(cause && { cause }) };
    const message = placeVipsToProto({
      ...command,
      planned: { addresses: [], ...stamp },
      renewed: { owners: [], ...stamp },
    });
    assert.deepEqual(message.planned, { addresses: [], nowWallMs: WALL_MS + fraction });
    assert.deepEqual(message.renewed, { owners: [], nowWallMs: WALL_MS + fraction });
    const { planned, renewed } = placeVipsFromProto(message);
    assert.deepEqual([planned?.cause, renewed?.cause], [cause, cause]);

    const state = servicesFromProto(storedState(WALL_MS + fraction));
    assert.equal(state.formerOwners?.get(address)?.[0]?.cause, cause);
    assert.deepEqual(servicesToProto(state), storedState(WALL_MS + fraction));
  });
}

test('the fractions decide whether a record of exactly an hour expires, as in 0.15.0', () => {
  const isKept = (recordFraction: number, commandFraction: number): boolean => {
    const { formerOwners = new Map() } = servicesFromProto(storedState(WALL_MS + recordFraction));
    const { planned } = placeVipsFromProto({
      ...placeVipsToProto(command),
      planned: { addresses: [], nowWallMs: WALL_MS + HANDOVER_MS + commandFraction },
    });
    const revoked = new Map([['10.0.0.201', 'n2']]);
    return withRevocations(formerOwners, revoked, planned, new Set([address])).has(address);
  };
  assert.deepEqual([isKept(0.5, 0.25), isKept(0.25, 0.25)], [true, false]);
});
