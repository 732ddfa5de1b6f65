/**
 * Each field of state.proto belongs to a state format. A member of the last release drops a field
 * that it does not know, so a new field needs a format that such a member does not claim.
 */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';
import { root } from '../../../packaging/bundle.ts';
import { FORMAT_VERSION } from '../../../src/cluster/state/state.ts';
import { latestRelease } from '../../lab/harness/released-build.ts';

interface Field {
  readonly name: string;
  readonly number: number;
}

interface Descriptor {
  readonly messageType: readonly { readonly name: string; readonly field?: readonly Field[] }[];
  readonly enumType: readonly { readonly name: string; readonly value: readonly Field[] }[];
}

/** The name of each field and enum value, by `MESSAGE NUMBER`. */
function fieldsOfProto(): ReadonlyMap<string, string> {
  const buf = 'node_modules/.bin/buf build proto --path proto/state.proto -o -#format=json';
  const json = execFileSync(process.execPath, buf.split(' '), { cwd: root, encoding: 'utf8' });
  const [{ messageType, enumType }] = (JSON.parse(json) as { file: [Descriptor] }).file;
  const types = [...messageType, ...enumType.map(({ name, value }) => ({ name, field: value }))];
  return new Map(
    types.flatMap(({ name, field = [] }) => field.map((it) => [`${name} ${it.number}`, it.name])),
  );
}

/** The first format of each field, by `MESSAGE NUMBER`. */
function listedFormats(): ReadonlyMap<string, number> {
  const lines = readFileSync(new URL('state-fields.txt', import.meta.url), 'utf8').split('\n');
  return new Map(
    lines.flatMap((line) => {
      const [format, message, ...numbers] = line.startsWith('#') ? [] : line.split(' ');
      return numbers.map((number) => [`${message} ${number}`, Number(format)]);
    }),
  );
}

test('each field of state.proto has a format, which this version supports', () => {
  const [fields, formats] = [fieldsOfProto(), listedFormats()];
  const next = latestRelease.format + 1;
  for (const [key, name] of fields) {
    const steps =
      `${name} is new. Add the line "${next} ${key}" to test/unit/cluster/state-fields.txt, and ` +
      `a rule with format ${next} to command-format.ts or, for a pool, to \`laterFields\``;
    const format = formats.get(key) ?? assert.fail(steps);
    const raise =
      `no member supports ${name}, because it needs format ${format}. ` +
      `Set FORMAT_VERSION to ${format} in src/cluster/state/state.ts`;
    assert.ok(format <= FORMAT_VERSION, raise);
  }
  const removed = [...formats.keys()].filter((key) => !fields.has(key));
  assert.deepEqual(removed, [], 'stored data has these fields, so state.proto must keep them');
});
