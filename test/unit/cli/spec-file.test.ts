/** `apply` with files from real editors: the same result, or a message with the cause. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';
import { OperatingError } from '../../../src/base/errors.ts';
import type { ApplySpecRequest } from '../../../src/cluster/operations.ts';
import { parseSpecDocument } from '../../../src/cluster/spec/parse.ts';
import { command } from './world.ts';

const clean = `apiVersion: holdfast/v1
kind: Cluster
spec:
  vips:
    - address: 10.0.0.100
  frontends:
    - name: kube-apiserver
      vip: 10.0.0.100
      port: 6443
      healthCheck: { type: tcp, interval: 2s }
`;

/** The output of `apply`, and the valid spec that reached the agent. */
async function applied(input: string | Uint8Array) {
  const specs: unknown[] = [];
  const agent = {
    async applySpec({ document }: ApplySpecRequest) {
      specs.push(parseSpecDocument(document, { unsupportedDataPath: () => null }));
      return { revision: 8, changed: true, changes: [] };
    },
  };
  return { ...(await command(['apply', '-f', '-'], { agent, input })), specs };
}

function utf16be(text: string): Uint8Array {
  return Buffer.from(text, 'utf16le').swap16();
}

test('a file from any editor is read as the clean one', async () => {
  const { specs: wanted } = await applied(clean);
  assert.equal(wanted.length, 1);
  const rows: Readonly<Record<string, string | Uint8Array>> = {
    'UTF-8 with a byte-order mark': Buffer.from(`\ufeff${clean}`),
    'UTF-16 little-endian': Buffer.from(`\ufeff${clean}`, 'utf16le'),
    'UTF-16 big-endian': utf16be(`\ufeff${clean}`),
    'lines that end as on Windows': clean.replaceAll('\n', '\r\n'),
    'lines that end as on an old Mac': clean.replaceAll('\n', '\r'),
    'a no-break space in a comment': `# a\u00a0 b\n${clean}`,
    'a tab between key and value': clean.replaceAll(': ', ':\t'),
    'a fence of Markdown': `\`\`\`yaml\n${clean}\`\`\`\n`,
    'empty documents around it': `---\n${clean}---\n`,
    'a comment in an older encoding': Buffer.from(`# f\xfcr das Rack\n${clean}`, 'latin1'),
  };

  for (const [what, input] of Object.entries(rows)) {
    const { code, err, specs } = await applied(input);
    assert.equal(code, 0, `${what}: ${err}`);
    assert.deepEqual(specs, wanted, what);
  }
});

test('merge keys are supported', async () => {
  const item = clean.slice(clean.indexOf('    - name'));
  const second = item.replace('kube-apiserver', 'second').replace('port: 6443', 'port: 6444');
  const merged = clean
    .replace('- name', '- &first\n      name')
    .concat('    - { <<: *first, name: second, port: 6444 }\n');

  const { specs, err } = await applied(merged);
  assert.equal(err, '');
  assert.deepEqual(specs, (await applied(clean + second)).specs);
});

test('what cannot be read is refused in one line that names the cause', async () => {
  const port = 'port: 6443';
  const rows: readonly (readonly [input: string | Uint8Array, says: RegExp])[] = [
    ['', /standard input is empty; /],
    ['\n---\n', /standard input contains only comments; /],
    ['# apiVersion: holdfast/v1\n', /standard input contains only comments; /],
    [
      clean.replace(port, 'port: {{ port }}'),
      /line 9: it is an unrendered template \(\{\{ port \}\}\)/,
    ],
    [
      clean.replace(port, 'port: "{{ port }}"'),
      /line 9: it is an unrendered template \(\{\{ port \}\}\)/,
    ],
    [
      `{% if ha %}\n${clean}{% endif %}\n`,
      /line 1: it is an unrendered template \(\{% if ha %\}\)/,
    ],
    [clean.replaceAll('    ', '\t'), /line 5: it is indented by a tab, but YAML requires spaces/],
    [clean.replace(port, 'port:\u00a06443'), /line 9: it contains a no-break space \(U\+00A0\)/],
    [clean.replaceAll('  ', '\u00a0 '), /line 4: it contains a no-break space \(U\+00A0\)/],
    [clean.replace('tcp', '\u200btcp'), /line 10: it contains an invisible character \(U\+200B\)/],
    [Buffer.from(clean, 'utf16le'), /line 1: .* UTF-16 with a byte order mark/],
    [utf16be(clean), /line 1: .* UTF-16 with a byte order mark/],
    [`${clean}---\n${clean}`, /line 11: a second document begins here/],
    [
      clean.replace(port, 'port: "6443"'),
      /line 9: .*must be a whole number .*leave out the quotes/,
    ],
    [`${clean}      backends: { allBackups: "true" }\n`, /boolean .*leave out the quotes/],
    [`${clean}      backends: { allBackups: 'False' }\n`, /boolean .*leave out the quotes/],
    [`${clean}      backends: { allBackups: yes }\n`, /\(is yes\): write true or false/],
    [clean.replace('name: kube-apiserver', 'name: true'), /line 7: .*write it in quotes/],
    [clean.replace(port, 'port:'), /line 9: .*port.*the key has no value/],
    [
      Buffer.from(clean.replace('type: tcp', 'caFile: /etc/schl\xfcssel'), 'latin1'),
      /line 10: .* character that is not UTF-8/,
    ],
  ];

  for (const [input, says] of rows) {
    const { code, err, specs } = await applied(input);
    assert.match(err, says);
    assert.match(err, /^holdfast: [^\n]*nothing was changed[^\n]*\n$/);
    assert.deepEqual([code, specs.length], [1, 0]);
  }
});

test('every mistake is reported with its line', async () => {
  const wrong = clean
    .replace('address: 10.0.0.100', 'address: 10.0.0.300')
    .replace('vip: 10.0.0.100', 'vip: 10.0.0.100/24')
    .replace('port: 6443', 'port: 70000\n      colour: blue')
    .concat(
      '    - { name: two, vip: 10.0.0.100, port: 53, protocol: udp, dataPath: http }\n',
      '    - { name: two, vip: 10.0.0.100, port: 54 }\n',
    );
  const { err, code } = await applied(wrong);

  const lines = err.trimEnd().split('\n');
  assert.deepEqual(
    lines.slice(0, -1).map((line) => /^line \d+: [\w.[\]]+/.exec(line)?.[0]),
    [
      'line 5: spec.vips[0].address',
      'line 8: spec.frontends[0].vip',
      'line 9: spec.frontends[0].port',
      'line 10: spec.frontends[0].colour',
      'line 12: spec.frontends[1].dataPath',
      'line 13: spec.frontends[2].name',
    ],
  );
  assert.match(lines.at(-1) ?? '', /^holdfast: the spec is not valid: it has 6 errors, see above/);
  assert.equal(code, 1);
});

test('two YAML syntax errors are reported together', async () => {
  const twice = clean.replace('kind: Cluster', 'kind: Cluster\nkind: Cluster');
  const { err } = await applied(twice.replace('port: 6443', 'port: 6443\n      port: 6443'));

  assert.match(
    err,
    /^line 3: map keys must be unique\nline 11: map keys must be unique\nholdfast: /,
  );
});

test('aliases are accepted if their expansion is small', async () => {
  const check = 'healthCheck: { type: tcp, interval: 2s }';
  const more = Array.from(
    { length: 300 },
    (_, index) =>
      `    - { name: f${index}, vip: 10.0.0.100, port: ${index + 1}, healthCheck: *c }\n`,
  );
  const many = clean.replace(check, check.replace('{', '&c {')).concat(...more);
  const doubled = Array.from(
    { length: 40 },
    (_, at) => `a${at + 1}: &a${at + 1} [*a${at}, *a${at}]`,
  );
  const exponential = `a0: &a0 [x]\n${doubled.join('\n')}\n${clean}`;

  const { code, err } = await applied(many);
  assert.equal(code, 0, err);
  const refused = await applied(exponential);
  assert.match(refused.err, /500000 values, counting what aliases/);
  assert.equal(refused.specs.length, 0);
});

test("mistakes truncated from the agent's reply are found locally", async () => {
  const ports = Array.from({ length: 60 }, (_, at) => `    - { name: f${at}, vip: 10.0.0.100 }\n`);
  const agent = {
    async applySpec(): Promise<never> {
      throw new OperatingError({ code: 'spec-invalid', message: 'the spec is not valid: one' });
    },
  };
  const { err } = await command(['apply', '-f', '-'], { agent, input: clean + ports.join('') });

  const lines = err.trimEnd().split('\n');
  assert.equal(lines[0], 'line 11: spec.frontends[1].port: is missing');
  assert.equal(lines.at(-2), '… and 10 more');
  assert.match(lines.at(-1) ?? '', /it has 60 errors/);
});

test('ten thousand frontends are counted, and not parsed', async () => {
  const item = (index: number) =>
    `    - { name: f${index}, vip: 10.0.0.100, port: ${index + 1} }\n`;
  const head = clean.slice(0, clean.indexOf('    - name'));
  const list = (length: number) => head + Array.from({ length }, (_, at) => item(at)).join('');

  // The syntax error at the end must not be reached.
  const { err } = await applied(`${list(10_000)}  - [`);
  assert.match(err, /has 10000 entries with name:, and a spec has at most 1024 frontends; nothing/);
  const most = await applied(list(1_024));
  assert.equal(most.code, 0, most.err);
  const pool = (at: number): string => `    - { name: p${at}, addresses: [10.9.${at}.0/24] }\n`;
  const pools = Array.from({ length: 64 }, (_, at) => pool(at)).join('');
  const withPools = await applied(`${list(1_024)}  pools:\n${pools}`);
  assert.equal(withPools.code, 0, withPools.err);
});

test('only a spec with BGP peers may have their addresses in addition', async () => {
  const addresses = '  - address: x\n'.repeat(1_024 + 16_384 + 1);
  // The next check fails as well, so that so much is not parsed.
  const tooDeep = `x: ${'['.repeat(100)}\n`;
  assert.match((await applied(`${tooDeep}static:\n${addresses}`)).err, /16384 static backends/);
  assert.match((await applied(`${tooDeep}peers:\n${addresses}`)).err, /is too large/);
});

test('the packaged example is a valid spec', async () => {
  const example = new URL('../../../packaging/example.yaml', import.meta.url);
  const { code, err, specs } = await applied(readFileSync(example));
  assert.equal(code, 0, err);
  assert.equal(specs.length, 1);
});
