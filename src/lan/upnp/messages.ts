/** The messages of SSDP and of an Internet Gateway Device (IGD), versions 1 and 2. Pure. */
import { parseXml, XmlElement } from '@rgrove/parse-xml';

export const ssdpGroup = { address: '239.255.255.250', port: 1900 } as const;

/** The search asks for gateways of version 1, because those of version 2 answer that search too. */
export const searchRequest = [
  'M-SEARCH * HTTP/1.1',
  `HOST: ${ssdpGroup.address}:${ssdpGroup.port}`,
  'MAN: "ssdp:discover"',
  'MX: 1',
  'ST: urn:schemas-upnp-org:device:InternetGatewayDevice:1',
  '\r\n',
].join('\r\n');

const connectionType = /^urn:schemas-upnp-org:service:WAN(IP|PPP)Connection:[12]$/;
const MAX_URL_CHARS = 512;
const MAX_SSDP_BYTES = 2_048;
const MAX_SERVICES = 4;

export interface ConnectionService {
  readonly type: string;
  readonly controlUrl: URL;
}

export type Arguments = Readonly<Record<string, string | number>>;

/**
 * Parses a URL that a device has sent. Returns null unless it is plain HTTP, without credentials,
 * at the device's own address `host`.
 */
function urlOn(host: string, text: string, base?: URL): URL | null {
  const url = text.length > MAX_URL_CHARS ? null : URL.parse(text, base?.href);
  return url?.protocol === 'http:' && url.hostname === host && url.username + url.password === ''
    ? url
    : null;
}

/**
 * If `reply` is a gateway's answer to an SSDP search, returns the URL of its device description.
 */
export function locationOf(reply: Buffer, sender: string): URL | null {
  const text = reply.toString('latin1', 0, MAX_SSDP_BYTES);
  if (!/^HTTP\/1\.[01] 200/.test(text) || !/^st:.*:InternetGatewayDevice:/im.test(text))
    return null;
  return urlOn(sender, /^location:(.*)$/im.exec(text)?.[1] ?? '');
}

export function connectionServices(description: string, location: URL): ConnectionService[] {
  const elements = elementsOf(description);
  const { hostname } = location;
  const base = urlOn(hostname, fieldsOf(elements).get('URLBase') ?? '') ?? location;
  return elements
    .filter((element) => localName(element) === 'service')
    .flatMap((service) => {
      const fields = fieldsOf(childrenOf(service));
      const type = fields.get('serviceType') ?? '';
      const controlUrl = urlOn(hostname, fields.get('controlURL') ?? '', base);
      return connectionType.test(type) && controlUrl !== null ? [{ type, controlUrl }] : [];
    })
    .slice(0, MAX_SERVICES);
}

export function soapRequest(type: string, action: string, args: Arguments): string {
  const body = Object.entries(args).map(([name, value]) => {
    const text = String(value).replace(/[<>&]/g, (char) => `&#${char.charCodeAt(0)};`);
    return `<${name}>${text}</${name}>`;
  });
  return (
    '<?xml version="1.0"?><s:Envelope xmlns:s="http://schemas.xmlsoap.org/soap/envelope/" ' +
    's:encodingStyle="http://schemas.xmlsoap.org/soap/encoding/"><s:Body>' +
    `<u:${action} xmlns:u="${type}">${body.join('')}</u:${action}></s:Body></s:Envelope>`
  );
}

/** The values of a SOAP response or fault, by name. */
export function soapFields(response: string): ReadonlyMap<string, string> {
  return fieldsOf(elementsOf(response));
}

/**
 * Parses XML from a device. That is safe for untrusted input, because the parser expands no custom
 * entities and loads no external files.
 */
function elementsOf(xml: string): XmlElement[] {
  // Line breaks are converted to `\n` here, as XML requires. The parser would do that too, but
  // slowly: it copies the whole text for each `\r`.
  const text = xml.trim().replace(/\r\n?/g, '\n');
  try {
    const { root } = parseXml(text, { ignoreUndefinedEntities: true });
    const elements = root === null ? [] : [root];
    for (const element of elements) elements.push(...childrenOf(element));
    return elements;
  } catch {
    throw new Error('the response is not valid XML');
  }
}

function childrenOf({ children }: XmlElement): XmlElement[] {
  return children.filter((child) => child instanceof XmlElement);
}

function fieldsOf(elements: readonly XmlElement[]): ReadonlyMap<string, string> {
  const leaves = elements.filter((element) => childrenOf(element).length === 0);
  return new Map(leaves.map((leaf) => [localName(leaf), leaf.text.trim()]));
}

function localName({ name }: XmlElement): string {
  return name.slice(name.indexOf(':') + 1);
}
