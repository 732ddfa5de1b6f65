/** Typical keepalived.conf files, and the errors for parts that cannot be parsed. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import fc from 'fast-check';
import { OperatingError } from '../../../src/base/errors.ts';
import { parseKeepalived } from '../../../src/migration/keepalived.ts';
import type { Include, IncludedFile } from '../../../src/migration/keepalived-syntax.ts';
import { readStatements } from '../../../src/migration/keepalived-syntax.ts';

const none: Include = () => [];
const read = (text: string, include = none) => parseKeepalived(text, 'k.conf', include);

/** A vrrp_instance with the least that it needs, and `more`. */
const instance = (more: string, name = 'VI_1'): string =>
  `vrrp_instance ${name} {\n  interface eth0\n  virtual_router_id 51\n  ${more}\n}\n`;

const byHand = `\ufeff! Configuration File for keepalived
global_defs {
   router_id LVS_DEVEL   # by the installer
   vrrp_skip_check_adv_addr
}
$PRIO=101
vrrp_script check_apiserver {
  script "/etc/keepalived/check.sh {a}"
  interval 3
  weight -2
}
vrrp_instance VI_1
{
\tstate MASTER
\tinterface bond0.12
\tvirtual_router_id 51 ! unique on the link
\tpriority $PRIO
\tadvert_int 0.5
\tauthentication {
\t\tauth_type PASS
\t\tauth_pass "4be3#7 !x"
\t}
\tunicast_src_ip 10.0.0.11
\tunicast_peer { 10.0.0.12
\t\t10.0.0.13 }
\tvirtual_ipaddress {
\t\t10.0.0.100/24 brd 10.0.0.255 dev eth1 label eth1:1
\t\t10.0.0.101
\t}
\ttrack_script {
\t\tcheck_apiserver
\t}
\tnotify_master "/bin/mail root"
}
`;

test('a handwritten file is parsed correctly', () => {
  for (const text of [byHand, byHand.replaceAll('\n', '\r\n')]) {
    const { instances, remarks } = read(text);
    assert.equal(instances.length, 1);
    const { addresses, file: _, line, ...rest } = instances[0] as (typeof instances)[0];
    assert.equal(line, 12);
    assert.deepEqual(addresses, [
      { address: '10.0.0.100', prefixLength: 24, interface: 'eth1' },
      { address: '10.0.0.101', prefixLength: 32, interface: null },
    ]);
    assert.deepEqual(rest, {
      name: 'VI_1',
      interface: 'bond0.12',
      version: 2,
      routerId: 51,
      priority: 101,
      advertMs: 500,
      password: '4be3#7 !x',
      isSealed: false,
      source: '10.0.0.11',
      peers: ['10.0.0.12', '10.0.0.13'],
      excluded: [],
      scripts: ['check_apiserver'],
    });
    assert.deepEqual(
      remarks.map(({ what, line: at }) => [what, at]),
      [
        ['vrrp_script check_apiserver', 7],
        ['notify_master', 33],
      ],
    );
  }
});

test('included files are expanded in place, with their own line numbers', () => {
  const asked: (readonly [string, string])[] = [];
  const include = (pattern: string, from: string): readonly IncludedFile[] => {
    asked.push([pattern, from]);
    return ['a', 'b'].map((name) => ({
      file: `conf.d/${name}.conf`,
      text: instance(`virtual_ipaddress {\n 10.0.0.${name === 'a' ? 1 : 2}00\n}`, name),
    }));
  };
  const { instances } = read('# all of them\ninclude conf.d/*.conf\n', include);
  assert.deepEqual(asked, [['conf.d/*.conf', 'k.conf']]);
  assert.deepEqual(
    instances.map(({ name, file, line }) => [name, file, line]),
    [
      ['a', 'conf.d/a.conf', 1],
      ['b', 'conf.d/b.conf', 1],
    ],
  );
});

test("IPv6 instances use version 3, and others the file's version", () => {
  const six = instance('virtual_ipaddress {\n fd00::100/64\n }', 'six');
  const four = instance('virtual_ipaddress {\n 10.0.0.100\n }', 'four');
  const versions = (text: string) => read(text).instances.map(({ version }) => version);
  assert.deepEqual(versions(six + four), [3, 2]);
  assert.deepEqual(versions(`global_defs {\n vrrp_version 3\n}\n${four}`), [3]);
});

const wrong: readonly (readonly [text: string, line: number, why: RegExp])[] = [
  ['vrrp_instance x {\n interface eth0\n', 1, /not closed/],
  ['}\n', 1, /unmatched \}/],
  [`{`, 1, /no keyword before/],
  [instance('priority high'), 4, /priority of VI_1 must be a number from 1 to 255/],
  [instance('advert_int 1s'), 4, /advert_int/],
  [instance('virtual_ipaddress {\n  vip.example\n }'), 5, /an IP address/],
  [instance('virtual_ipaddress {\n  10.0.0.1/33\n }'), 5, /prefix/],
  ['vrrp_instance x {\n virtual_router_id 1\n}', 1, /names no interface/],
  [instance('authentication {\n auth_pass "secret\n }'), 5, /quote is not closed/],
];

test('errors name the file, line and cause, and reveal no secret', () => {
  for (const [text, line, why] of wrong) {
    assert.throws(
      () => read(text),
      (error: unknown) => {
        assert.ok(error instanceof OperatingError);
        assert.match(error.message, why);
        assert.ok(error.message.startsWith(`k.conf, line ${line}: `), error.message);
        assert.ok(!error.line.includes('secret'));
        return true;
      },
    );
  }
});

test('a file that includes itself ends with a message', () => {
  const text = 'include k.conf\n';
  assert.throws(() => read(text, () => [{ file: 'k.conf', text }]), /may include itself/);
});

test('any text gives a result or an error message', () => {
  const word = fc.constantFrom(
    ...[
      'vrrp_instance',
      'interface',
      'eth0',
      '{',
      '}',
      '\n',
      '"',
      "'",
      '#',
      '!',
      '\\',
      '$A',
      '$A=x',
    ],
    ...['virtual_ipaddress', '10.0.0.1', 'virtual_router_id', '7', 'include', '@x', '\t', '\r\n'],
  );
  const text = fc.array(fc.oneof(word, fc.string({ maxLength: 4 })), { maxLength: 60 });
  fc.assert(
    fc.property(text, (words) => {
      try {
        read(words.join(' '));
      } catch (error) {
        assert.ok(error instanceof OperatingError, String(error));
      }
    }),
    { seed: 1, numRuns: 1_000 },
  );
});

test('keepalived: apostrophes and backslashes are part of a password, but quote a command', () => {
  const script = `vrrp_script up { script 'test "$(id -u) }" = 0' }\n`;
  const passwords = { "'fern'": "'fern'", "it's": "it's", '"a\\b c"': 'a\\b c' };
  for (const [written, sent] of Object.entries(passwords)) {
    const text = script + instance(`authentication {\n auth_type PASS\n auth_pass ${written}\n }`);
    assert.equal(parseKeepalived(text, 'k.conf', () => []).instances[0]?.password, sent);
  }
});

test('megabytes of spaces in a definition are read once, not once for each space', () => {
  // A reader that takes quadratic time would need hours for these.
  const text = `$NAME = a${' '.repeat(2_000_000)}b \n$NAME`;
  const { statements } = readStatements(text, 'k.conf', () => []);
  assert.deepEqual(statements[0]?.words, ['a', 'b']);
});
