/** Our messages are, byte for byte, what Debian's keepalived 2.2.7 sends for the same router. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { type Advertisement, encodeAdvertisement, vrrpGroup } from '../../../src/migration/vrrp.ts';

const plain: Advertisement = {
  version: 2,
  routerId: 54,
  priority: 100,
  advertMs: 1_000,
  addresses: ['10.9.0.103'],
  password: null,
};
const linkLocal = 'fe80::ff:fe00:11';

const seen: readonly (readonly [string, Advertisement, from: string, to: string, hex: string])[] = [
  [
    'version 2 with a password',
    {
      ...plain,
      routerId: 51,
      priority: 101,
      password: '42',
      addresses: ['10.9.0.100', '10.9.0.101'],
    },
    ...(['10.9.0.11', vrrpGroup[4]] as const),
    '2133650201012fbc0a0900640a0900653432000000000000',
  ],
  [
    'version 2 to one peer',
    plain,
    ...(['10.9.0.11', '10.9.0.12'] as const),
    '21366401000170570a0900670000000000000000',
  ],
  [
    'version 3',
    {
      ...plain,
      version: 3,
      routerId: 52,
      priority: 102,
      advertMs: 500,
      addresses: ['10.9.0.102'],
    },
    ...(['10.9.0.11', vrrpGroup[4]] as const),
    '31346601003273860a090066',
  ],
  [
    'version 3 for IPv6',
    { ...plain, version: 3, routerId: 53, addresses: ['fd00::100'] },
    ...([linkLocal, vrrpGroup[6]] as const),
    '3135640100646f35fd000000000000000000000000000100',
  ],
];

for (const [name, advert, from, to, hex] of seen) {
  test(`${name} is what keepalived sends`, () => {
    assert.equal(Buffer.from(encodeAdvertisement(advert, from, to)).toString('hex'), hex);
  });
}

test('a password beyond eight bytes is cut, as keepalived cuts it', () => {
  const [short, long] = ['12345678', '123456789'].map((password) =>
    encodeAdvertisement({ ...plain, password }, '10.9.0.11', vrrpGroup[4]),
  );
  assert.deepEqual(short, long);
});
