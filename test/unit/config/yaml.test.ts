/** The YAML reader agrees with the library on ordinary input, and names the limit for the rest. */
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import fc from 'fast-check';
import { parse, stringify } from 'yaml';
import { formatYaml } from '../../../src/cli/yaml.ts';
import { readAgentConfig } from '../../../src/config/agent-file.ts';
import { decodeText } from '../../../src/config/text.ts';
import { mistakeText, parseYaml, parseYamlStream } from '../../../src/config/yaml.ts';
import { loadKubeconfig } from '../../../src/services/controller/setup.ts';
import { command } from '../cli/world.ts';

const lines = (count: number, line: (at: number) => string): string =>
  Array.from({ length: count }, (_, at) => `${line(at)}\n`).join('');
const merge = (at: number): string => `m${at + 1}: &m${at + 1} {<<: [${`*m${at},`.repeat(8)}]}`;
const merges = `m0: &m0 {k: v}\n${lines(12, merge)}`;

const refused: readonly (readonly [name: string, text: string, message: RegExp])[] = [
  ['nested merges', merges, /^line \d+: .* 500000 values, counting what aliases/],
  ['nested brackets', '['.repeat(2_000_000), /64 levels/],
  ['nested dashes', `${'- '.repeat(20_000)}a\n- b`, /64 levels/],
  ['nesting by aliases', `- &a0 1\n${lines(99, (at) => `- &a${at + 1} [*a${at}]`)}`, /64 levels/],
  ['a multiplied string', `- &a ${'x'.repeat(100_000)}\n${'- *a\n'.repeat(999)}`, /500000 values/],
  ['many documents', '---\n'.repeat(100_000), /5000 documents/],
  ['many tokens', `- [${'1,'.repeat(999)}]\n`.repeat(2_000), /1200000 YAML tokens/],
  ['a mistyped alias', 'a: &one 1\nb: *oen\n', /^line 2: the alias \*oen has no anchor/],
  ['a cycle', 'a: &a [*a]\n', /^line 1: the alias \*a/],
  ['a merged scalar', 'a: 1\n<<: 2\n', /^line 2: << needs a mapping/],
  ['a repeated key', 'a: 1\na: 2\n', /^line 2: map keys must be unique/],
];

for (const [name, text, message] of refused) {
  test(`YAML with ${name} is refused`, () => {
    const parsed = parseYaml(text);
    assert.match(parsed.ok ? '' : parsed.mistakes.map(mistakeText).join(), message);
  });
}

test('YAML with very many keys and aliases is read', () => {
  const parsed = parseYaml(`a: &a 1\n${lines(20_000, (at) => `k${at}: *a`)}`);
  assert.equal(parsed.ok && Object.keys(parsed.value as object).length, 20_001);
});

test('files that were joined with their byte order marks are read', () => {
  const files = ['a: 1\r\n', '---\r\nb: 2\r\n---\r\n', 'c: "\ufeff"\r\n'];
  const joined = Buffer.from(files.map((text) => `\ufeff${text}`).join(''));
  const parsed = parseYamlStream(decodeText(joined));
  const values = parsed.ok ? parsed.documents.map(({ value }) => value) : parsed.mistakes;
  assert.deepEqual(values, [{ a: 1 }, { b: 2 }, { c: '\ufeff' }]);
});

test('a value with an invisible character is written so that it can be read again', () => {
  for (const text of ['VIP moved:\u00a0now', '\u00a0a', 'a\u200b', 'a\u2028b', 'plain']) {
    const value = { command: ['notify', text] };
    const parsed = parseYaml(formatYaml(value));
    assert.deepEqual(parsed.ok ? parsed.value : parsed.mistakes, value);
  }
  assert.equal(formatYaml({ name: 'plain' }), 'name: plain\n');
});

test('an alias means the latest anchor of its name, and has its lines', () => {
  const parsed = parseYaml('a: &a\n  b: &b 1\nc: &b 2\nd:\n  <<: *a\ne: *b\n');
  assert.ok(parsed.ok);
  assert.deepEqual(parsed.value, { a: { b: 1 }, c: 2, d: { b: 1 }, e: 2 });
  assert.deepEqual([['d', 'b'], ['d', 'x'], ['e']].map(parsed.lineOf), [2, 4, 6]);
});

test('a YAML value keeps every character', () => {
  const odd = 'x:\u00a0\u200b y';
  const parsed = parseYaml(`a: "${odd}"\nb: |- # c\n  ${odd}\nc: file\u00a0name\n`);
  assert.deepEqual(parsed.ok && parsed.value, { a: odd, b: odd, c: 'file\u00a0name' });
});

test('YAML values and merges equal those of the library', () => {
  const mapping = fc.dictionary(
    fc.constantFrom('a', 'b', '1', '__proto__'),
    fc.jsonValue({ maxDepth: 2 }),
  );
  fc.assert(
    fc.property(mapping, mapping, mapping, (x, y, own) => {
      const anchors = `x: &x ${JSON.stringify(x)}\ny: &y ${JSON.stringify(y)}\n`;
      const text = `${anchors}<<: [*x, *y]\n${stringify({ ...own, z: [x, x] })}`;
      const parsed = parseYaml(text);
      assert.deepEqual(parsed.ok && parsed.value, parse(text, { merge: true }));
    }),
    { seed: 1, numRuns: 100 },
  );
});

test('broken YAML never throws', () => {
  const unit = fc.constantFrom(
    ...'[]{},?\n\t"|',
    ': ',
    '- ',
    '&a ',
    '*a ',
    '<<',
    'b',
    '---\n',
    '!!omap ',
  );
  fc.assert(
    fc.property(fc.string({ unit, maxLength: 12 }), (text) => void parseYaml(text)),
    { seed: 1, numRuns: 1_000 },
  );
});

test('the YAML limits apply to every kind of file', async (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'holdfast-yaml-'));
  t.after(() => rmSync(directory, { recursive: true }));
  const file = join(directory, 'input.yaml');
  const cases = [
    [merges, /input\.yaml.*500000 values/],
    ['#'.repeat(5_000_000), /input\.yaml.*4 MiB/],
  ] as const;
  for (const [text, message] of cases) {
    writeFileSync(file, text);
    await assert.rejects(readAgentConfig(file), message);
    await assert.rejects(loadKubeconfig(file), message);
    for (const args of [
      ['diff', '-f'],
      ['migrate', 'plan', '--kube-vip'],
    ])
      assert.match((await command([...args, file])).err, message);
  }
  writeFileSync(file, 'users: []\ntoken: *hunter2\n');
  await assert.rejects(loadKubeconfig(file), /: line 2: it is malformed/);
});

test("only kubectl's dialect has the booleans and octal numbers of YAML 1.1", () => {
  const text = '[no, Off, N, yes, ON, y, "no", !!str on, nO, 010, 64512:10, 2001-01-02]';
  const unchanged = ['no', 'on', 'nO'];
  const value = (dialect?: 'kubectl'): unknown => {
    const parsed = parseYamlStream(text, dialect);
    return parsed.ok && parsed.documents[0]?.value;
  };
  assert.deepEqual(value('kubectl'), [
    false,
    false,
    false,
    true,
    true,
    true,
    ...unchanged,
    8,
    '64512:10',
    '2001-01-02',
  ]);
  assert.deepEqual(value(), [
    'no',
    'Off',
    'N',
    'yes',
    'ON',
    'y',
    ...unchanged,
    10,
    '64512:10',
    '2001-01-02',
  ]);
});
