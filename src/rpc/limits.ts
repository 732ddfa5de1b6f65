/** Wire protocol limits. Exceeding one rejects or drops the message, or closes the connection. */

/**
 * The format version of all messages between nodes. Increase it when the meaning of any message
 * changes.
 */
export const MESSAGE_FORMAT_VERSION = 1;

/**
 * The size of a Raft append message with all its entries. The Raft core is configured to stay well
 * below this limit.
 */
export const MAX_MESSAGE_BYTES = 8 * 1024 * 1024;

/** The size of a vote, a heartbeat or a reply, all of which are small. */
export const MAX_CONTROL_BYTES = 64 * 1024;

export const MAX_SNAPSHOT_BYTES = 128 * 1024 * 1024;

/**
 * A snapshot is sent in chunks of this size. They are small, so that encrypting one chunk delays a
 * heartbeat only by microseconds.
 */
export const SNAPSHOT_CHUNK_BYTES = 64 * 1024;

export const MAX_ID_CHARS = 64;
export const MAX_REASON_CHARS = 256;
export const MAX_ENTRIES_PER_MESSAGE = 65_536;
/**
 * The maximum length of each list of members in a Raft configuration. Raft lists speakers as
 * learners, so they count towards this limit.
 */
export const MAX_CONFIG_MEMBERS = 128;

/**
 * The maximum size of a reply from the admin service. It is enough for a status that lists 16,384
 * backends.
 */
export const MAX_ADMIN_REPLY_BYTES = 16 * 1024 * 1024;
/** The maximum size of a request to the admin service, and of a reply from the join service. */
export const MAX_ADMIN_BYTES = 4 * 1024 * 1024;
/** The maximum size of a join request, including its token, names and certificate request. */
export const MAX_JOIN_BYTES = 64 * 1024;
/** The size of an encoded error. It is sent in a gRPC trailer, and HTTP/2 headers must be small. */
export const MAX_ERROR_BYTES = 6 * 1024;
