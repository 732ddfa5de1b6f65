/**
 * The headers that identify the client to a backend. The client's address is appended to any
 * X-Forwarded-For header that the request already has. So only the last address in that header is
 * one that this proxy has seen itself.
 */

import type { IncomingMessage } from 'node:http';
import { plainAddress } from '../../base/ip.ts';

export interface Arrival {
  /** The remote address of the client's socket. */
  readonly address: string;
  readonly encrypted: boolean;
}

/** Returns the forwarding headers, by lowercase name. They replace those in the request. */
export function forwardedHeaders(
  { headers }: Pick<IncomingMessage, 'headers'>,
  { address, encrypted }: Arrival,
): Readonly<Record<string, string>> {
  const before = headers['x-forwarded-for'];
  const earlier = typeof before === 'string' ? before : before?.join(', ');
  const client = plainAddress(address);
  return {
    'x-forwarded-for': earlier ? `${earlier}, ${client}` : client,
    'x-forwarded-proto': encrypted ? 'https' : 'http',
    ...(headers.host !== undefined && { 'x-forwarded-host': headers.host }),
  };
}

/** The request line and headers for the backend, unchanged except for the forwarding headers. */
export function requestHead(request: IncomingMessage, arrival: Arrival): string {
  const forwarded = forwardedHeaders(request, arrival);
  const lines = [`${request.method} ${request.url} HTTP/${request.httpVersion}`];
  const { rawHeaders } = request;
  for (let at = 0; at + 1 < rawHeaders.length; at += 2) {
    const name = rawHeaders[at] ?? '';
    if (!(name.toLowerCase() in forwarded)) lines.push(`${name}: ${rawHeaders[at + 1]}`);
  }
  for (const [name, value] of Object.entries(forwarded)) lines.push(`${name}: ${value}`);
  return `${lines.join('\r\n')}\r\n\r\n`;
}
