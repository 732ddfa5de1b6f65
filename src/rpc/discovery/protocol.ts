/**
 * The API server discovery protocol: one line of JSON each way, over TLS on the members' port,
 * selected by ALPN. If the client requests a watch and the member agrees, another line follows
 * whenever the list changes.
 */
import { parseJson } from '../../base/json.ts';
import type { ApiServer, ApiServers, ServedPort } from '../../cluster/api-servers.ts';

/** The ALPN protocol name. */
export const serversProtocol = 'holdfast-servers/1';

/** The most ports that a request may list, so that it stays within `MAX_QUESTION_BYTES`. */
export const MAX_QUESTION_PORTS = 100;
export const MAX_QUESTION_BYTES = 1_024;
/** The limit is large, because an answer names every server of every frontend. */
export const MAX_ANSWER_BYTES = 4 * 1024 * 1024;

export interface Question {
  readonly token: string;
  /** Asks the member to keep the connection open, and to send each change of the list. */
  readonly watch?: true;
  /** Limits the answer to these frontend ports. */
  readonly ports?: readonly number[];
}

/** A refusal, with the fields of an OperatingError. */
export interface Refusal {
  readonly code: string;
  readonly message: string;
  readonly hint?: string;
}

export type Answer =
  | { readonly servers: ApiServers; readonly watching?: true }
  | { readonly refusal: Refusal };

type Fields = Readonly<Record<string, unknown>>;

/** Parses one line of JSON; null if it is invalid. */
export function parseLine(text: string): Fields | null {
  return fieldsOf(parseJson(text));
}

/** Parses a request; null if it is invalid. */
export function parseQuestion(line: string): Question | null {
  const { token, watch, ports } = parseLine(line) ?? {};
  if (typeof token !== 'string') return null;
  const hasPorts = Array.isArray(ports) && ports.every(Number.isInteger);
  return { token, ...(watch === true && { watch }), ...(hasPorts && { ports }) };
}

/** Parses a reply; null if this version does not understand it. */
export function parseAnswer(line: string): Answer | null {
  const { servers, watching, refusal } = parseLine(line) ?? {};
  const parsed = parseApiServers(servers);
  if (parsed !== null) return { servers: parsed, ...(watching === true && { watching }) };
  const { code, message, hint } = fieldsOf(refusal) ?? {};
  if (typeof code !== 'string' || typeof message !== 'string') return null;
  return { refusal: { code, message, ...(typeof hint === 'string' ? { hint } : {}) } };
}

/** Validates a received or stored list; null if it is malformed. */
export function parseApiServers(value: unknown): ApiServers | null {
  const { members, ports, caHash } = fieldsOf(value) ?? {};
  if (!Array.isArray(members) || !members.every(isText) || !Array.isArray(ports)) return null;
  const parsed = ports.map(parsePort);
  if (!parsed.every((each) => each !== null)) return null;
  return { members, ports: parsed, ...(isText(caHash) ? { caHash } : {}) };
}

function parsePort(value: unknown): ServedPort | null {
  const { port, vips, servers } = fieldsOf(value) ?? {};
  if (!isPort(port) || !Array.isArray(vips) || !vips.every(isText)) return null;
  if (!Array.isArray(servers)) return null;
  const parsed = servers.map(parseServer);
  return parsed.every((each) => each !== null) ? { port, vips, servers: parsed } : null;
}

function parseServer(value: unknown): ApiServer | null {
  const { address, port, draining, ready, resetting } = fieldsOf(value) ?? {};
  if (!isText(address) || !isPort(port)) return null;
  return {
    address,
    port,
    draining: draining === true,
    ready: ready !== false,
    ...(resetting === true && { resetting }),
  };
}

function fieldsOf(value: unknown): Fields | null {
  return typeof value === 'object' && value !== null ? (value as Fields) : null;
}

function isText(value: unknown): value is string {
  return typeof value === 'string' && value !== '' && value.length <= 300;
}

function isPort(value: unknown): value is number {
  return Number.isInteger(value) && Number(value) >= 1 && Number(value) <= 65_535;
}
