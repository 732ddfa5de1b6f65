/** The flags with which `init`, `join`, `snapshot restore` and others describe a new node. */
import {
  DEFAULT_GRPC_PORT,
  DEFAULT_HTTP_PORT,
  type Endpoint,
  formatEndpoint,
} from '../config/endpoint.ts';
import { UsageError } from './usage.ts';
import { endpointValue, interfaceValue, matchingValue } from './values.ts';

export interface NetworkOptions {
  readonly advertise?: string;
  readonly interface?: string;
  readonly httpListen?: string;
}

export interface CaOptions {
  readonly caCert?: string;
  readonly caKey?: string;
}

export const httpListenFlag = [
  '--http-listen <host:port>',
  `address of the status page and metrics (127.0.0.1:${DEFAULT_HTTP_PORT})`,
] as const;

/** Validates the flags. A field is null if its flag was not given. */
export function networkValues({ advertise, interface: link, httpListen }: NetworkOptions): {
  advertise: Endpoint | null;
  interface: string | null;
  httpListen: string | null;
} {
  return {
    advertise:
      advertise === undefined ? null : endpointValue('--advertise', advertise, DEFAULT_GRPC_PORT),
    interface: link === undefined ? null : interfaceValue('--interface', link),
    httpListen:
      httpListen === undefined
        ? null
        : formatEndpoint(endpointValue('--http-listen', httpListen, DEFAULT_HTTP_PORT)),
  };
}

/** The files of the CA that is to issue the cluster's CA; null if none was given. */
export function caFiles({ caCert, caKey }: CaOptions): { certificate: string; key: string } | null {
  if (caCert === undefined && caKey === undefined) return null;
  if (caCert !== undefined && caKey !== undefined) return { certificate: caCert, key: caKey };
  throw new UsageError('--ca-cert and --ca-key must be used together');
}

export function caHashValue(text: string): string {
  const rule = 'sha256: and 64 hexadecimal digits';
  return matchingValue('--ca-hash', text.toLowerCase(), /^sha256:[0-9a-f]{64}$/, rule);
}
