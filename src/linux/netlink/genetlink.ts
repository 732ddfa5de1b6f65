/**
 * A client for generic netlink (linux/genetlink.h). Each kernel subsystem that uses it, such as
 * IPVS, is a *family*, and gets a numeric ID when its module is loaded. This file looks that ID up
 * and handles the message headers. The caller encodes the family's own attributes.
 */
import { Errno, unless } from '../libc.ts';
import { attribute, cString, decodeAttributes, fromCString } from './message.ts';
import { type NetlinkRequest, NetlinkSocket } from './socket.ts';

const NETLINK_GENERIC = 16;
/** struct genlmsghdr: command, version, two bytes reserved. */
const HEADER_BYTES = 4;
/**
 * The fixed ID of the kernel's controller family, which is asked for the IDs of all other families.
 */
const GENL_ID_CTRL = 16;
const CTRL_CMD_GETFAMILY = 3;
const CTRL_ATTR_FAMILY_ID = 1;
const CTRL_ATTR_FAMILY_NAME = 2;

export interface GenericRequest {
  readonly command: number;
  readonly attributes: readonly Uint8Array[];
  /** Describes the request in error messages. */
  readonly what: string;
}

export class GenericNetlink {
  readonly #socket: NetlinkSocket;
  readonly #family: number;
  readonly #version: number;

  private constructor(socket: NetlinkSocket, family: number, version: number) {
    this.#socket = socket;
    this.#family = family;
    this.#version = version;
  }

  /** Opens the family with this name; null if the kernel lacks it (its module is absent). */
  static open(name: string, version: number): GenericNetlink | null {
    const socket = new NetlinkSocket(NETLINK_GENERIC);
    try {
      const family = familyId(socket, name);
      if (family !== null) return new GenericNetlink(socket, family, version);
    } catch (error) {
      socket.close();
      throw error;
    }
    socket.close();
    return null;
  }

  /** Sends `request` and waits for the ACK. Throws a KernelError on failure. */
  acknowledge(request: GenericRequest): void {
    this.#socket.acknowledge(this.#enclose(request));
  }

  /** The attributes of the one object that answers `request`; null where the kernel sends none. */
  ask(request: GenericRequest): Buffer | null {
    const answer = this.#socket.ask(this.#enclose(request));
    return answer === null ? null : answer.payload.subarray(HEADER_BYTES);
  }

  /** The attributes of every object that the kernel lists for `request`. */
  dump(request: GenericRequest): Buffer[] {
    const answers = this.#socket.dump(this.#enclose(request));
    return answers.map(({ payload }) => payload.subarray(HEADER_BYTES));
  }

  close(): void {
    this.#socket.close();
  }

  #enclose({ command, attributes, what }: GenericRequest): NetlinkRequest {
    const payload = envelope(command, this.#version, attributes);
    return { type: this.#family, payload, what };
  }
}

function envelope(command: number, version: number, attributes: readonly Uint8Array[]): Buffer {
  return Buffer.concat([Uint8Array.of(command, version, 0, 0), ...attributes]);
}

/** The families that this process has asked for by name. */
const requested = new Set<string>();

/**
 * Looks up a family's ID. A request by name makes the kernel run modprobe if the family is missing,
 * and blocks the caller meanwhile. So each family is requested by name only once, when the agent
 * starts, to get its module loaded. The ID itself is always taken from the list of all families,
 * which loads no module and so does not wait.
 */
function familyId(socket: NetlinkSocket, name: string): number | null {
  const request = (attributes: readonly Uint8Array[]): NetlinkRequest => ({
    type: GENL_ID_CTRL,
    payload: envelope(CTRL_CMD_GETFAMILY, 1, attributes),
    what: `resolve the generic netlink family ${name}`,
  });
  if (!requested.has(name)) {
    requested.add(name);
    const byName = request([attribute(CTRL_ATTR_FAMILY_NAME, cString(name))]);
    unless([Errno.ENOENT], () => socket.ask(byName));
  }
  for (const { payload } of socket.dump(request([]))) {
    const family = decodeAttributes(payload.subarray(HEADER_BYTES));
    if (fromCString(family.get(CTRL_ATTR_FAMILY_NAME) ?? Buffer.alloc(0)) !== name) continue;
    return family.get(CTRL_ATTR_FAMILY_ID)?.readUInt16LE(0) ?? null;
  }
  return null;
}
