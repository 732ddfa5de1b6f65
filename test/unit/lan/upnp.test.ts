/** UPnP messages, the limits on a gateway's responses, and the life of a mapping. Sends no SSDP. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer, type RequestListener } from 'node:http';
import type { AddressInfo } from 'node:net';
import { text } from 'node:stream/consumers';
import { type TestContext, test } from 'node:test';
import fc from 'fast-check';
import { noLan } from '../../../src/cluster/state/lan.ts';
import { Gateway } from '../../../src/lan/upnp/gateway.ts';
import { Mappings } from '../../../src/lan/upnp/mappings.ts';
import {
  connectionServices,
  locationOf,
  soapFields,
  soapRequest,
} from '../../../src/lan/upnp/messages.ts';
import { ManualClock } from '../lb/manual-clock.ts';
import { emptyConfig, link } from './fixtures.ts';

const web = { service: 'default/web', pool: 'lan', address: '10.0.0.5', protocol: 'tcp', port: 80 };
const type = 'urn:schemas-upnp-org:service:WANPPPConnection:1';

function description(control: string, base = ''): string {
  return `\ufeff<root><URLBase><![CDATA[${base}]]></URLBase><service>\r\n
    <serviceType>${type}</serviceType><controlURL><![CDATA[${control}]]></controlURL>
  </service></root>`;
}

async function serve(t: TestContext, listener: RequestListener): Promise<URL> {
  const server = createServer(listener).listen(0, '127.0.0.1');
  t.after(() => server.close().closeAllConnections());
  await once(server, 'listening');
  return new URL(`http://127.0.0.1:${(server.address() as AddressInfo).port}/`);
}

test('a device can name only HTTP URLs at its own address', () => {
  const own = new URL('http://192.0.2.1:5000/root.xml');
  const reply = (url: string): Buffer =>
    Buffer.from(`HTTP/1.1 200 OK\r\nST: urn:x:InternetGatewayDevice:1\r\nLocation: ${url}\r\n`);
  assert.equal(locationOf(reply(own.href), own.hostname)?.href, own.href);
  const part = fc.constantFrom('http://', 'file:', '/', '\\', '@', ':80', own.hostname, 'a.test');
  const url = fc.array(part, { maxLength: 5 }).map((parts) => parts.join(''));
  const property = fc.property(url, url, (control, base) => {
    const urls = connectionServices(description(control, base), own).map((it) => it.controlUrl);
    for (const { href } of [...urls, locationOf(reply(control), own.hostname) ?? own])
      assert.match(href, /^http:\/\/192\.0\.2\.1(:\d+)?\//);
  });
  fc.assert(property, { seed: 1, numRuns: 500 });
});

test('arguments stay text, and entities are not expanded', () => {
  const property = fc.property(fc.string(), (value) => {
    assert.equal(soapFields(soapRequest(type, 'Add', { value })).get('value'), value.trim());
  });
  fc.assert(property, { seed: 1 });
  assert.equal(soapFields('<!DOCTYPE a [<!ENTITY e "x">]><a>&e;</a>').get('a'), '&e;');
  assert.throws(() => soapFields('<a>'.repeat(20_000)), /not valid XML/);
});

test('a response full of carriage returns is not copied once for each of them', (t) => {
  const response = `<a>b${'\r\r\n'.repeat(1_000)}c</a>`;
  const slice = t.mock.method(String.prototype, 'slice');
  const fields = soapFields(response);
  slice.mock.restore();

  const copied = slice.mock.calls.reduce((sum, { result = '' }) => sum + result.length, 0);
  assert.equal(fields.get('a'), `b${'\n'.repeat(2_000)}c`);
  assert.ok(copied > 0 && copied <= 2 * response.length, `${copied} characters were copied`);
});

test('redirects, upgrades and oversized responses are refused', async (t) => {
  const cases: [RequestListener, RegExp][] = [
    [(_, response) => response.writeHead(302, { location: '/' }).end(), /HTTP 302/],
    [
      (_, response) => response.writeHead(101, { connection: 'upgrade', upgrade: 'x' }).end(),
      /closed|101/,
    ],
    [(_, response) => response.write(Buffer.alloc(100_000)), /exceeds 65536 bytes/],
  ];
  for (const [listener, error] of cases)
    await assert.rejects(Gateway.at(await serve(t, listener)), error);
});

test('a gateway without timed mappings gets a permanent one', async (t) => {
  const durations: string[] = [];
  const location = await serve(t, async (request, response) => {
    if (request.method === 'GET') return response.end(description('/control'));
    const duration = soapFields(await text(request)).get('NewLeaseDuration');
    if (duration !== undefined) durations.push(duration);
    if (duration === '0') return response.end('<ok/>');
    return response.writeHead(500).end(`<errorCode>${duration ? 725 : 714}</errorCode>`);
  });
  await (await Gateway.at(location)).map(web, 600);
  assert.deepEqual(durations, ['600', '0']);
});

test('a mapping is committed first, renewed each minute, and removed after an outage', async () => {
  const clock = new ManualClock();
  const config = { ...emptyConfig, wanted: { leases: [], mappings: [web] } };
  const calls: string[] = [];
  let isUp = true;
  const call = (name: string) => async (): Promise<void> => {
    if (!isUp) throw new Error('timed out');
    calls.push(`${name} ${config.committed.mappings[0]?.gateway}`);
  };
  const mappings = new Mappings({
    clock,
    config: () => config,
    linkOf: () => link,
    findGateway: async () => ({
      address: 'gw',
      externalAddress: async () => '',
      map: call('map'),
      unmap: call('unmap'),
    }),
    onChange: () => undefined,
  });
  const run = async (seconds: number): Promise<void> => {
    for (let second = 1; second <= seconds; second++) {
      mappings.step();
      await clock.advance(1_000);
      if (second % 5 === 0) config.committed = { ...noLan, mappings: mappings.records() };
    }
  };

  await run(100);
  isUp = false;
  config.wanted.mappings = [];
  await run(5);
  assert.equal(mappings.records()[0]?.problem, 'cannot remove the mapping: timed out');
  isUp = true;
  await run(10);
  assert.deepEqual(calls, ['map gw', 'map gw', 'unmap gw']);
  assert.deepEqual(mappings.records(), []);
});
