/**
 * Adds and removes port mappings on one UPnP gateway. Every response is bounded in size and time,
 * and no HTTP redirect is followed. The library `@achingbrain/nat-port-mapper` is not used because
 * it lacks both precautions, supports only version 2 of the gateway protocol (IGD), and cannot
 * remove a mapping that another process added.
 */
import { type IncomingMessage, request } from 'node:http';
import { errorCode, OperatingError } from '../../base/errors.ts';
import { canonicalIp } from '../../base/ip.ts';
import type { MappingRequest } from '../../cluster/state/lan.ts';
import { serverText } from '../server-text.ts';
import {
  type Arguments,
  type ConnectionService,
  connectionServices,
  soapFields,
  soapRequest,
} from './messages.ts';

const MAX_RESPONSE_BYTES = 64 * 1024;
const TIMEOUT_MS = 5_000;
const Fault = {
  notAuthorized: 'upnp-606',
  noSuchEntry: 'upnp-714',
  conflict: 'upnp-718',
  onlyPermanentLeases: 'upnp-725',
};
const permissionHint =
  'the gateway must allow this port, and mappings to other hosts (miniupnpd: secure_mode=no)';

/**
 * A client of one gateway. Its methods throw an `OperatingError` if the gateway refuses that one
 * request. Any other kind of error means that the gateway cannot be used at all.
 */
export class Gateway {
  readonly address: string;
  readonly #service: ConnectionService;

  private constructor(service: ConnectionService) {
    this.address = service.controlUrl.hostname;
    this.#service = service;
  }

  /**
   * Reads the gateway's description at `location`. If that lists several WAN connections, one that
   * has an external address is preferred.
   */
  static async at(location: URL): Promise<Gateway> {
    const { text } = await exchange(location);
    const gateways = connectionServices(text, location).map((service) => new Gateway(service));
    for (const gateway of gateways) if ((await gateway.externalAddress()) !== '') return gateway;
    if (gateways[0] === undefined) throw new Error('it offers no port mapping at its own address');
    return gateways[0];
  }

  /** The gateway's address on the WAN side; empty if it is unknown. */
  async externalAddress(): Promise<string> {
    const fields = await this.#call('GetExternalIPAddress', {}).catch(() => null);
    const address = canonicalIp(fields?.get('NewExternalIPAddress') ?? '') ?? '';
    return address === '0.0.0.0' ? '' : address;
  }

  /**
   * Adds or renews a mapping. It first checks that the port is not forwarded to another host,
   * because some gateways would overwrite that host's mapping.
   */
  async map(mapping: MappingRequest, leaseSeconds: number): Promise<void> {
    const target = await this.#targetOf(mapping);
    if (target !== null && target !== mapping.address) {
      const message = `the gateway already forwards this port to ${serverText(target)}`;
      throw new OperatingError({ code: Fault.conflict, message });
    }
    const add = (seconds: number): Promise<unknown> =>
      this.#call('AddPortMapping', {
        ...externalPort(mapping),
        NewInternalPort: mapping.port,
        NewInternalClient: mapping.address,
        NewEnabled: 1,
        NewPortMappingDescription: `holdfast ${mapping.service}`.slice(0, 63),
        NewLeaseDuration: seconds,
      });
    await add(leaseSeconds).catch((error: unknown) => {
      if (errorCode(error) !== Fault.onlyPermanentLeases) throw error;
      return add(0);
    });
  }

  /** Removes the mapping, unless the gateway now forwards its port to another address. */
  async unmap(mapping: MappingRequest): Promise<void> {
    if ((await this.#targetOf(mapping)) === mapping.address)
      await this.#call('DeletePortMapping', externalPort(mapping));
  }

  async #targetOf(mapping: MappingRequest): Promise<string | null> {
    try {
      const fields = await this.#call('GetSpecificPortMappingEntry', externalPort(mapping));
      return fields.get('NewInternalClient') || null;
    } catch (error) {
      if (errorCode(error) === Fault.noSuchEntry) return null;
      throw error;
    }
  }

  async #call(action: string, args: Arguments): Promise<ReadonlyMap<string, string>> {
    const { type, controlUrl } = this.#service;
    const headers = {
      'Content-Type': 'text/xml; charset="utf-8"',
      SOAPAction: `"${type}#${action}"`,
    };
    const { isFault, text } = await exchange(controlUrl, headers, soapRequest(type, action, args));
    const fields = soapFields(text);
    if (!isFault) return fields;
    const [number = 'unknown', name = ''] = [
      fields.get('errorCode'),
      fields.get('errorDescription'),
    ];
    const code = `upnp-${number}`;
    throw new OperatingError({
      code,
      message: `${this.address} refused ${action} with error ${serverText(`${number} ${name}`)}`,
      ...([Fault.notAuthorized, Fault.conflict].includes(code) && { hint: permissionHint }),
    });
  }
}

function externalPort({ port, protocol }: MappingRequest): Arguments {
  return { NewRemoteHost: '', NewExternalPort: port, NewProtocol: protocol.toUpperCase() };
}

async function exchange(
  url: URL,
  headers: Readonly<Record<string, string>> = {},
  body?: string,
): Promise<{ readonly isFault: boolean; readonly text: string }> {
  const signal = AbortSignal.timeout(TIMEOUT_MS);
  const method = body === undefined ? 'GET' : 'POST';
  const sent = request(url, { method, headers, signal, agent: false });
  try {
    const response = await new Promise<IncomingMessage>((resolve, reject) => {
      sent.on('response', resolve).on('error', reject);
      // If the gateway answers with a protocol upgrade, Node closes the request without a
      // `response` or `error` event. Without this listener, the promise would never settle.
      sent.on('close', () => reject(new Error(`${url.host} closed the connection`))).end(body);
    });
    const { statusCode } = response;
    if (statusCode !== 200 && statusCode !== 500)
      throw new Error(`${url.host} responded with HTTP ${statusCode}`);
    let bytes = Buffer.alloc(0);
    for await (const chunk of response) {
      bytes = Buffer.concat([bytes, chunk]);
      if (bytes.length > MAX_RESPONSE_BYTES)
        throw new Error(`the response of ${url.host} exceeds ${MAX_RESPONSE_BYTES} bytes`);
    }
    return { isFault: statusCode === 500, text: bytes.toString() };
  } catch (error) {
    throw signal.aborted ? new Error(`the request to ${url.host} timed out`) : error;
  } finally {
    sent.destroy();
  }
}
