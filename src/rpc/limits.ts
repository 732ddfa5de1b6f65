/** Wire protocol limits. Exceeding one rejects or drops the message, or closes the connection. */

/** Applies to all messages between nodes. Increase it when the meaning of one changes. */
export const MESSAGE_FORMAT_VERSION = 1;

/**
 * The size of a Raft append message with all its entries. The Raft core is configured to stay well
 * below this limit.
 */
export const MAX_MESSAGE_BYTES = 8 * 1024 * 1024;

/** The size of a vote, a heartbeat or a reply, all of which are small. */
export const MAX_CONTROL_BYTES = 64 * 1024;

export const MAX_SNAPSHOT_BYTES = 128 * 1024 * 1024;

/** Small enough that encrypting one delays a heartbeat by microseconds. */
export const SNAPSHOT_CHUNK_BYTES = 64 * 1024;

export const MAX_ID_CHARS = 64;
export const MAX_REASON_CHARS = 256;
export const MAX_ENTRIES_PER_MESSAGE = 65_536;
/** The length of each list of members in a Raft configuration. Speakers count as learners there. */
export const MAX_CONFIG_MEMBERS = 128;

/** Fits the status of 16,384 backends. */
export const MAX_ADMIN_REPLY_BYTES = 16 * 1024 * 1024;
/** Requests to the admin service, and replies of the join service. */
export const MAX_ADMIN_BYTES = 4 * 1024 * 1024;
/** A complete join request: token, names and certificate request. */
export const MAX_JOIN_BYTES = 64 * 1024;
/** The size of an encoded error. It is sent in a gRPC trailer, and HTTP/2 headers must be small. */
export const MAX_ERROR_BYTES = 6 * 1024;
