/** Parses `HOST[:PORT]`: DNS names, IPv4, and IPv6 with or without brackets. */
import { isHostName } from '../base/host-name.ts';
import { canonicalIp, hostPort } from '../base/ip.ts';

export interface Endpoint {
  readonly host: string;
  readonly port: number;
}

export const DEFAULT_GRPC_PORT = 7443;
export const DEFAULT_HTTP_PORT = 7444;
export const defaultListen = `[::]:${DEFAULT_GRPC_PORT}`;
export const defaultHttpListen = `127.0.0.1:${DEFAULT_HTTP_PORT}`;

/** Uses `defaultPort` if `text` has no port. Returns null for an invalid endpoint. */
export function parseEndpoint(text: string, defaultPort: number): Endpoint | null {
  const bare = canonicalIp(text);
  if (bare !== null) return { host: bare, port: defaultPort };
  const match = /^(?:\[([^\]]+)\]|([^:[\]]+))(?::(\d{1,5}))?$/.exec(text);
  if (match === null) return null;
  const host = match[1] === undefined ? parseHost(match[2] ?? '') : parseBracketed(match[1]);
  const port = match[3] === undefined ? defaultPort : Number(match[3]);
  if (host === null || port < 1 || port > 65535) return null;
  return { host, port };
}

export function formatEndpoint({ host, port }: Endpoint): string {
  return hostPort(host, port);
}

function parseBracketed(text: string): string | null {
  return text.includes(':') ? canonicalIp(text) : null;
}

function parseHost(text: string): string | null {
  return canonicalIp(text) ?? (isHostName(text) ? text : null);
}
