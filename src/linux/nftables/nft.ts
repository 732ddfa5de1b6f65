/**
 * Runs nft(8). Each script is one atomic transaction. The binary is used instead of netlink so that
 * operators can compare our rules with the output of `nft list ruleset`.
 */

import { spawnSync } from 'node:child_process';
import { readlinkSync, writeSync } from 'node:fs';
import { assert } from '../../base/assert.ts';
import type { OperatingError } from '../../base/errors.ts';
import { inOwnTurn } from '../../base/slices.ts';
import { NFTA_CHAIN_NAME, NFTA_CHAIN_TABLE } from '../constants.ts';
import { check, closeFd, createMemoryFile, Errno, resultUnless, unless } from '../libc.ts';
import {
  attribute,
  cString,
  decodeAttributes,
  fromCString,
  visitAttributes,
} from '../netlink/message.ts';
import { type NetlinkRequest, NetlinkSocket } from '../netlink/socket.ts';
import {
  NOT_FOUND_STATUS,
  type Stdio,
  spawnPromptly,
  withInheritedPriority,
} from '../process/priority.ts';
import { isNftFault, nftFailure, nftMissing } from './nft-errors.ts';

/** The name, or name prefix, of our tables in every family. */
export const TABLE = 'holdfast';

/** Longest that a transaction may take before it counts as failed. */
const TIMEOUT_MS = 10_000;
/**
 * The longer timeout for a change of the fence, whose failure can make this host lose its VIPs.
 * Such a change can be slow, because nft runs at normal priority, and rereads the ruleset each time
 * another process has changed it.
 */
export const PATIENT_TIMEOUT_MS = 120_000;

export const NETLINK_NETFILTER = 12;
/** linux/netfilter/nfnetlink.h, nf_tables.h */
const NFT_MSG_GETTABLE = (10 << 8) | 1;
const NFT_MSG_GETCHAIN = (10 << 8) | 4;
const NFT_MSG_GETSET = (10 << 8) | 10;
const NFT_MSG_GETSETELEM = (10 << 8) | 13;
const NFT_MSG_GETGEN = (10 << 8) | 16;
const NFT_MSG_GETOBJ = (10 << 8) | 19;
const NFTA_GEN_ID = 1;
export const NFTA_TABLE_NAME = 1;
const NFTA_TABLE_HANDLE = 4;
const NFTA_OBJ_TABLE = 1;
const NFTA_OBJ_NAME = 2;
const NFTA_OBJ_TYPE = 3;
const NFTA_OBJ_DATA = 4;
const NFT_OBJECT_COUNTER = 1;
const NFTA_COUNTER_PACKETS = 2;
const NFTA_SET_TABLE = 1;
const NFTA_SET_NAME = 2;
const NFTA_LIST_TABLE = 1;
const NFTA_LIST_SET = 2;
const NFTA_LIST_ELEMENTS = 3;
const NFTA_SET_ELEM_KEY = 1;
const NFTA_DATA_VALUE = 1;
/** linux/netfilter.h */
export const NftFamily = { inet: 1, ip: 2, arp: 3, netdev: 5, ip6: 10 } as const;
export type NftFamily = keyof typeof NftFamily;

export const MFD_CLOEXEC = 1;
/**
 * The errors that mean that a table is missing. A kernel without nftables returns EOPNOTSUPP or
 * EINVAL, and has no table either.
 */
const ABSENT = [Errno.ENOENT, Errno.EINVAL, Errno.EOPNOTSUPP];

/** Tracks whether the `nft` program works on this host (see nft-monitor.ts). */
export interface FaultMonitor {
  readonly fault: OperatingError | null;
  /** Asks for a new check, because nft has crashed or was missing when a script was to run. */
  suspect(): void;
}

let monitor: FaultMonitor | null = null;

export function setFaultMonitor(next: FaultMonitor | null): void {
  monitor = next;
}

/** Why nft is known not to work on this host, or null. */
export function nftFault(): OperatingError | null {
  return monitor?.fault ?? null;
}

/** Refuses to run an nft that is known not to work, because each crash would leave a core dump. */
function throwIfFaulty(): void {
  if (monitor?.fault) throw monitor.fault;
}

function reported(error: OperatingError): OperatingError {
  if (isNftFault(error)) monitor?.suspect();
  return error;
}

/** Runs `script` and blocks until it is active. */
export function nftSync(script: string): void {
  throwIfFaulty();
  const outcome = withScript(script, (stdio) =>
    withInheritedPriority(() =>
      spawnSync('nft', ['-f', '-'], { stdio, timeout: TIMEOUT_MS, encoding: 'utf8' }),
    ),
  );
  if (outcome.status !== 0) throw reported(nftFailure(outcome, TIMEOUT_MS));
}

type Script = string | (() => string);

interface RunOptions {
  readonly timeoutMs: number;
  /** Aborting this signal kills nft. Its transaction may take effect all the same. */
  readonly signal?: AbortSignal;
  readonly isUrgent?: boolean;
  readonly isDryRun?: boolean;
}

/** Runs `script` in a later turn of the event loop. Resolves when its rules are active. */
export function nft(script: string): Promise<void> {
  return inOwnTurn(() => run(script, { timeoutMs: TIMEOUT_MS }));
}

/**
 * Like {@link nft}, with the longer timeout for a change of the fence. If `script` is a function,
 * it is called only when nft is about to start.
 */
export function nftPatiently(script: Script, signal: AbortSignal): Promise<void> {
  return inOwnTurn(() => run(script, { timeoutMs: PATIENT_TIMEOUT_MS, signal }));
}

/**
 * Starts nft immediately and at high priority, as {@link nftSync} does, but without blocking the
 * thread until it ends.
 */
export function nftUrgently(script: string, signal: AbortSignal): Promise<void> {
  return run(script, { timeoutMs: TIMEOUT_MS, signal, isUrgent: true });
}

/** Checks `script` without applying it, even if nft is known not to work. */
export function nftDryRun(script: string): Promise<void> {
  return inOwnTurn(() => run(script, { timeoutMs: TIMEOUT_MS, isDryRun: true }));
}

function run(script: Script, options: RunOptions): Promise<void> {
  return new Promise((resolve, reject) => {
    const { timeoutMs, signal: abort, isUrgent = false, isDryRun = false } = options;
    abort?.throwIfAborted();
    if (!isDryRun) throwIfFaulty();
    const child = withScript(typeof script === 'string' ? script : script(), (stdio) =>
      spawnPromptly('nft', [...(isDryRun ? ['-c'] : []), '-f', '-'], {
        stdio,
        isUrgent,
        signal: AbortSignal.timeout(timeoutMs),
      }),
    );
    const end = (): boolean => child.kill();
    abort?.addEventListener('abort', end);
    let stderr = '';
    child.stderr?.setEncoding('utf8').on('data', (text: string) => {
      stderr += text;
    });
    let error: Error | undefined;
    child.on('error', (cause) => {
      error = cause;
    });
    child.once('close', (status, signal) => {
      abort?.removeEventListener('abort', end);
      if (status === 0) resolve();
      else if (status === NOT_FOUND_STATUS) reject(reported(nftMissing(error)));
      else reject(reported(nftFailure({ error, signal, stderr }, timeoutMs)));
    });
  });
}

/**
 * Provides `script` as standard input in a memory file. Node's pipes are sockets, which nftables
 * 0.9.8 (Debian 11) cannot read because it opens /dev/stdin.
 */
function withScript<T>(script: string, start: (stdio: Stdio) => T): T {
  const file = check(createMemoryFile('nft-script', MFD_CLOEXEC), 'create a file for nft');
  try {
    // Write at an explicit position, which leaves the file offset at 0, so that nft reads the
    // script from its start.
    assert(writeSync(file, script, 0) === Buffer.byteLength(script), 'the nft script is truncated');
    return start([file, 'ignore', 'pipe']);
  } finally {
    closeFd(file);
  }
}

/** A script that leaves exactly `body` in our table, whatever was in it before. */
export function replaceTable(family: NftFamily, body: string, name = TABLE): string {
  return `${removeTable(family, name)}table ${family} ${name} {\n${body}}\n`;
}

/** A script that removes our table, whether or not it is there. */
export function removeTable(family: NftFamily, name = TABLE): string {
  return `add table ${family} ${name}\ndelete table ${family} ${name}\n`;
}

/** An interface's name as a string of nft's language. */
export function nftInterface(name: string): string {
  assert(/^[^\s/"\\*]{1,15}$/.test(name), `interface name ${JSON.stringify(name)} is not usable`);
  return `"${name}"`;
}

let queries: { readonly namespace: string; readonly socket: NetlinkSocket } | undefined;

/**
 * A shared netfilter socket for synchronous queries. It stays open, because closing a netfilter
 * socket blocks the thread until any nftables transaction in progress has ended, which can take
 * seconds.
 */
export function querySocket(): NetlinkSocket {
  const namespace = readlinkSync('/proc/thread-self/ns/net');
  if (queries?.namespace !== namespace) {
    const socket = new NetlinkSocket(NETLINK_NETFILTER);
    queries?.socket.close();
    queries = { namespace, socket };
  }
  return queries.socket;
}

/** Whether one of our tables exists. Uses netlink, not the binary. */
export function tableExists(family: NftFamily, name = TABLE): boolean {
  return hasTable(querySocket(), family, name);
}

/** Like {@link tableExists}, on the caller's netfilter socket. */
export function hasTable(socket: NetlinkSocket, family: NftFamily, name = TABLE): boolean {
  return unless(ABSENT, () => socket.acknowledge(tableQuery(family, name)));
}

/**
 * The table's handle, or null if the table is missing. The kernel gives each table that it creates
 * a new handle, so a changed handle shows that the table was replaced.
 */
export function tableHandle(socket: NetlinkSocket, family: NftFamily, name: string): bigint | null {
  const table = resultUnless(ABSENT, () => socket.ask(tableQuery(family, name)));
  const attributes = table && decodeAttributes(table.payload.subarray(4));
  return attributes?.get(NFTA_TABLE_HANDLE)?.readBigUInt64BE(0) ?? null;
}

function tableQuery(family: NftFamily, name: string): NetlinkRequest {
  // struct nfgenmsg: family, version, resource id.
  const payload = namesPayload(family, { [NFTA_TABLE_NAME]: name });
  return { type: NFT_MSG_GETTABLE, payload, what: `look for the nft table ${family} ${name}` };
}

/** Whether the table has this chain. False if the table itself is missing. */
export function hasChain(
  socket: NetlinkSocket,
  family: NftFamily,
  table: string,
  name: string,
): boolean {
  const payload = namesPayload(family, { [NFTA_CHAIN_TABLE]: table, [NFTA_CHAIN_NAME]: name });
  const what = `look for the nft chain ${name}`;
  return unless(ABSENT, () => socket.acknowledge({ type: NFT_MSG_GETCHAIN, payload, what }));
}

/** The ruleset's generation ID, which changes with every transaction in this namespace. */
export function rulesetNumber(socket: NetlinkSocket): number {
  const payload = Uint8Array.of(0, 0, 0, 0);
  const what = 'read the ruleset generation';
  const answer = socket.ask({ type: NFT_MSG_GETGEN, payload, what });
  const attributes = decodeAttributes((answer?.payload ?? Buffer.alloc(4)).subarray(4));
  return attributes.get(NFTA_GEN_ID)?.readUInt32BE(0) ?? 0;
}

/** The names of a table's chains; none if it is missing. */
export function listChains(socket: NetlinkSocket, family: NftFamily, table: string): Set<string> {
  const payload = Uint8Array.of(NftFamily[family], 0, 0, 0);
  const messages = socket.dump({ type: NFT_MSG_GETCHAIN, payload, what: 'list the nft chains' });
  const names = messages.flatMap((message) => {
    const attributes = decodeAttributes(message.payload.subarray(4));
    const [owner, name] = [attributes.get(NFTA_CHAIN_TABLE), attributes.get(NFTA_CHAIN_NAME)];
    return owner && name && fromCString(owner) === table ? [fromCString(name)] : [];
  });
  return new Set(names);
}

/** The names of the sets of a table, which must exist. */
export function listSets(socket: NetlinkSocket, family: NftFamily, table: string): Set<string> {
  const payload = namesPayload(family, { [NFTA_SET_TABLE]: table });
  const messages = socket.dump({
    type: NFT_MSG_GETSET,
    payload,
    what: `list the sets of ${table}`,
  });
  const names = messages.map((it) => decodeAttributes(it.payload.subarray(4)).get(NFTA_SET_NAME));
  return new Set(names.flatMap((name) => (name === undefined ? [] : fromCString(name))));
}

function counterQuery(family: NftFamily, table: string): Buffer {
  const type = Buffer.alloc(4);
  type.writeUInt32BE(NFT_OBJECT_COUNTER);
  return Buffer.concat([
    Uint8Array.of(NftFamily[family], 0, 0, 0),
    attribute(NFTA_OBJ_TABLE, cString(table)),
    attribute(NFTA_OBJ_TYPE, type),
  ]);
}

function decodeCounter(payload: Buffer): readonly [name: string, packets: number] | null {
  const attributes = decodeAttributes(payload.subarray(4));
  const [name, data] = [attributes.get(NFTA_OBJ_NAME), attributes.get(NFTA_OBJ_DATA)];
  if (name === undefined || data === undefined) return null;
  const packets = decodeAttributes(data).get(NFTA_COUNTER_PACKETS);
  if (packets === undefined || packets.length < 8) return null;
  return [fromCString(name), Number(packets.readBigUInt64BE(0))];
}

/**
 * The packet count of one named counter, or 0 if it is missing. The counter is requested by name,
 * because a dump would make the kernel walk the counters of all tables.
 */
export function readCounter(
  socket: NetlinkSocket,
  family: NftFamily,
  table: string,
  name: string,
): number {
  const payload = Buffer.concat([
    counterQuery(family, table),
    attribute(NFTA_OBJ_NAME, cString(name)),
  ]);
  const request = { type: NFT_MSG_GETOBJ, payload, what: `read the counter ${name}` };
  const reply = resultUnless([Errno.ENOENT], () => socket.ask(request));
  return (reply && decodeCounter(reply.payload)?.[1]) ?? 0;
}

/** The packet counts of a table's named counters. */
export async function readCounters(
  socket: NetlinkSocket,
  family: NftFamily,
  table: string,
): Promise<ReadonlyMap<string, number>> {
  const payload = counterQuery(family, table);
  const counters = new Map<string, number>();
  const what = `read the counters of ${table}`;
  await socket.dumpInTurns({ type: NFT_MSG_GETOBJ, payload, what }, (message) => {
    const counter = decodeCounter(message.payload);
    if (counter !== null) counters.set(...counter);
  });
  return counters;
}

/** Whether a set in our table is empty or missing. Uses netlink, not the binary. */
export function setIsEmpty(family: NftFamily, set: string, table = TABLE): boolean {
  return elementLists(family, set, table).every(({ length }) => length === 0);
}

/** The keys of a set without intervals; none if it is missing. Uses netlink, not the binary. */
export function setKeys(family: NftFamily, set: string, table: string): Buffer[] {
  const keys: Buffer[] = [];
  for (const list of elementLists(family, set, table)) {
    visitAttributes(list, 0, (_, start, end) => {
      const key = decodeAttributes(list.subarray(start, end)).get(NFTA_SET_ELEM_KEY);
      const value = key && decodeAttributes(key).get(NFTA_DATA_VALUE);
      if (value !== undefined) keys.push(value);
    });
  }
  return keys;
}

/** The payload of a request about all elements of a set. */
export function elementsQuery(family: NftFamily, set: string, table: string): Buffer {
  return namesPayload(family, { [NFTA_LIST_TABLE]: table, [NFTA_LIST_SET]: set });
}

function elementLists(family: NftFamily, set: string, table: string): Buffer[] {
  const payload = elementsQuery(family, set, table);
  const request = { type: NFT_MSG_GETSETELEM, payload, what: `read the nft set ${set}` };
  // Another program may have flushed the ruleset. A missing set counts as empty.
  const messages = resultUnless([Errno.ENOENT], () => querySocket().dump(request)) ?? [];
  return messages.flatMap(
    (it) => decodeAttributes(it.payload.subarray(4)).get(NFTA_LIST_ELEMENTS) ?? [],
  );
}

/**
 * Writes the values for a match in a rule. Several values become an anonymous set, which costs one
 * lookup per packet however many there are.
 */
export function oneOf(values: readonly string[]): string {
  return values.length === 1 ? values.join() : `{ ${values.join(', ')} }`;
}

/** The payload of an nftables message whose attributes are names, keyed by their type. */
export function namesPayload(family: NftFamily, names: Readonly<Record<number, string>>): Buffer {
  const attributes = Object.entries(names).map(([type, name]) => attribute(+type, cString(name)));
  return Buffer.concat([Uint8Array.of(NftFamily[family], 0, 0, 0), ...attributes]);
}
