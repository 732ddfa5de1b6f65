/** The parsers of what hosts outside the cluster send: neighbors, routers and backends. */
import { ipChecksum } from '../../src/base/ip-checksum.ts';
import { decodeReply, encodeRequest, type Request } from '../../src/lan/dhcp/frames.ts';
import {
  connectionServices,
  locationOf,
  soapFields,
  soapRequest,
} from '../../src/lan/upnp/messages.ts';
import { judgeBody } from '../../src/lb/health/response.ts';
import { arrivalOf } from '../../src/link-test/packets.ts';
import { echoedTarget, echoRequest } from '../../src/linux/packets/echo-frames.ts';
import { claimedAddress } from '../../src/linux/packets/packet-socket.ts';
import { encodeFrame, TcpFlag } from '../../src/linux/packets/self-test-packets.ts';
import { decodeBfd, encodeBfd } from '../../src/routing/bgp/bfd-packet.ts';
import {
  describeNotification,
  encodeNotification,
  encodeOpen,
  keepalive,
  MessageReader,
  notifications,
  ProtocolError,
} from '../../src/routing/bgp/messages.ts';
import { encodeEndOfRib, encodeWithdrawals } from '../../src/routing/bgp/updates.ts';
import { parseProxySettings } from '../../src/services/avoidance/proxy-settings.ts';
import { arpProbe, decodeArp, gratuitousArp } from '../../src/vip/arp.ts';
import {
  decodeNdp,
  neighborProbe,
  neighborSolicitation,
  unsolicitedAdvertisement,
} from '../../src/vip/ndp.ts';
import { changeBytes, changeJson, changeText } from './mutations.ts';
import { json, type Mutation, type Target } from './target.ts';

const mac = '02:00:00:00:00:01';
const [ipv4, ipv6] = ['192.0.2.1', '2001:db8::1'];

/** Corrects the length and the checksum of ICMPv6, without which no option would be read. */
const changeNdp: Mutation = (input, random) => {
  const frame = changeBytes(input, random);
  const message = frame.subarray(54);
  if (message.length < 4) return frame;
  frame.writeUInt16BE(message.length, 18);
  message.writeUInt16BE(0, 2);
  const pseudoHeader = [frame.subarray(22, 54), frame.subarray(18, 20), Uint8Array.of(0, 58)];
  message.writeUInt16BE(ipChecksum(...pseudoHeader, message), 2);
  return frame;
};

/** Corrects the length of a BGP message, so that its body is read. */
const changeBgp: Mutation = (input, random) => {
  const message = changeBytes(input, random);
  if (message.length >= 18) message.writeUInt16BE(message.length, 16);
  return message;
};

const pinged = [ipv4, ipv6].map((address) => ({ address, source: address, mac }));

const segments = [ipv4, ipv6].flatMap((address) => {
  const ends = { from: address, to: address, fromPort: 32_768, toPort: 80 };
  const syn = { ...ends, flags: TcpFlag.syn, sequence: 0x7_0002, acknowledges: 0 };
  const frame = encodeFrame(syn, { from: mac, to: mac });
  // The same segment with two NOPs, an unknown option and an MSS.
  const withOptions = Buffer.concat([frame, Buffer.of(1, 1, 4, 2, 2, 4, 5, 180)]);
  withOptions[frame.length - 8] = 7 << 4;
  return [frame, withOptions];
});

const dhcpRequest: Request = {
  type: 'request',
  xid: 7,
  clientId: 'a',
  address: ipv4,
  server: ipv4,
};

/** Our own request, turned into a reply with these options. */
function dhcpReply(...options: readonly number[]): Buffer {
  const frame = encodeRequest(dhcpRequest, mac);
  const bootpAt = 42;
  frame[bootpAt] = 2;
  return Buffer.concat([frame.subarray(0, bootpAt + 240), Buffer.of(...options, 255)]);
}

const open = { asn: 65_000, holdTimeSeconds: 90, routerId: 1, fourByteAsn: true } as const;
const gracefulRestart = { seconds: 120, isRestarting: true };

const gateway = new URL(`http://${ipv4}:5000/root.xml`);
const serviceType = 'urn:schemas-upnp-org:service:WANIPConnection:1';
const changeXml = changeText([
  ...['<a>', '</a>', '<a/>', '<a b="c">', '<![CDATA[', ']]>', '<!--', '-->', '<?a', '?>'],
  ...['&amp;', '&#x41;', '&#1114112;', '&a;', '<!DOCTYPE a [', ']>', '<service>', '</service>'],
]);
const isInvalidXml = (error: unknown): boolean =>
  error instanceof Error && error.message.startsWith('the response ');

export const networkTargets: readonly Target[] = [
  {
    name: 'arp',
    samples: [...gratuitousArp(ipv4, mac), arpProbe(ipv4, mac)],
    parse: (frame) => claimedAddress(4, frame) !== '' && !('invalid' in decodeArp(frame)),
  },
  {
    name: 'ndp',
    samples: [
      unsolicitedAdvertisement(ipv6, mac),
      neighborProbe(ipv6, mac),
      neighborSolicitation(ipv6, mac, 'fe80::1'),
    ],
    mutations: [changeNdp],
    parse: (frame) => claimedAddress(6, frame) !== '' && !('invalid' in decodeNdp(frame)),
  },
  {
    name: 'ping',
    samples: pinged.map((target, sequence) => echoRequest(mac, target, 1, sequence)),
    parse: (frame) => echoedTarget(frame[12] === 0x86, frame, pinged) !== undefined,
  },
  { name: 'link-test', samples: segments, parse: (frame) => arrivalOf(frame, 7) !== null },
  {
    name: 'dhcp',
    samples: [
      dhcpReply(53, 1, 5, 54, 4, 192, 0, 2, 1, 51, 4, 0, 0, 14, 16, 58, 4, 0, 0, 7, 8),
      dhcpReply(53, 1, 6, 52, 1, 3, 54, 2, 192, 0, 0, 54, 2, 2, 1, 56, 2, 110, 111),
    ],
    parse: (frame) => decodeReply(frame, dhcpRequest) !== null,
  },
  {
    name: 'bgp',
    samples: [
      encodeOpen({ ...open, families: [4] }),
      encodeOpen({ ...open, families: [4, 6], extendedNextHop: true, gracefulRestart }),
      encodeNotification({ ...notifications.shutdown, data: Buffer.from('\u0004work') }),
      ...encodeWithdrawals([ipv4], 4),
      Buffer.concat([keepalive, ...encodeWithdrawals([ipv6], 6), encodeEndOfRib(6)]),
    ],
    mutations: [changeBytes, changeBgp],
    parse: (stream) => {
      const reader = new MessageReader();
      const chunks = [stream.subarray(0, stream.length >> 1), stream.subarray(stream.length >> 1)];
      const messages = chunks.flatMap((chunk) => [...reader.read(chunk)]);
      for (const each of messages) if (each.type === 'notification') describeNotification(each);
      return messages.length > 0;
    },
    mayThrow: (error) => error instanceof ProtocolError,
  },
  {
    name: 'bfd',
    samples: [
      encodeBfd({
        state: 'up',
        diagnostic: 0,
        poll: true,
        final: false,
        demand: false,
        multiplier: 3,
        myDiscriminator: 1,
        yourDiscriminator: 2,
        desiredTxUs: 300_000,
        requiredRxUs: 300_000,
      }),
    ],
    parse: (packet) => decodeBfd(packet) !== null,
  },
  {
    name: 'ssdp',
    samples: [
      Buffer.from(
        `HTTP/1.1 200 OK\r\nST: urn:a:InternetGatewayDevice:1\r\nLocation: ${gateway}\r\n`,
      ),
    ],
    mutations: [changeText(['location:', 'st:', 'http://', '@', '\r\n'])],
    parse: (reply) => locationOf(reply, ipv4) !== null,
  },
  {
    name: 'upnp-description',
    samples: [
      Buffer.from(`<?xml version="1.0"?><root><URLBase>${gateway}</URLBase><device><service>
        <serviceType>${serviceType}</serviceType><controlURL>/control</controlURL>
        </service></device></root>`),
    ],
    mutations: [changeXml],
    parse: (xml) => connectionServices(String(xml), gateway).length > 0,
    mayThrow: isInvalidXml,
  },
  {
    name: 'upnp-soap',
    samples: [Buffer.from(soapRequest(serviceType, 'Add', { NewInternalClient: ipv4, b: '<&>' }))],
    mutations: [changeXml],
    parse: (xml) => soapFields(String(xml)).size > 0,
    mayThrow: isInvalidXml,
  },
  {
    name: 'health-reply',
    samples: [Buffer.from('[+]ping ok\n[+]etcd excluded: ok\n[-]shutdown failed: withheld\n')],
    mutations: [changeText(['[-]', '[+]', 'etcd', 'failed'])],
    parse: (body) => {
      const expected = { expectStatus: 200, hasCredentials: false, withoutEtcd: true };
      const judgment = judgeBody({ healthy: false, reason: '' }, body.toString('latin1'), expected);
      return judgment.failingChecks !== undefined;
    },
  },
  {
    name: 'kube-proxy-config',
    samples: [
      json({
        'kubeproxy.config.k8s.io': {
          mode: 'nftables',
          nftables: { masqueradeBit: 14 },
          linux: { masqueradeAll: false },
          detectLocalMode: 'ClusterCIDR',
          detectLocal: { clusterCIDRs: ['10.244.0.0/16', 'fd00::/56'] },
          nodePortAddresses: ['192.0.2.0/24'],
        },
      }),
    ],
    mutations: [changeJson()],
    parse: (text) => parseProxySettings(String(text), ipv4) !== null,
  },
];
