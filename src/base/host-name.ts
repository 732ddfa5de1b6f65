/** DNS host names. */

const pattern = /^(?!-)[A-Za-z0-9-]{1,63}(?:\.(?!-)[A-Za-z0-9-]{1,63})*\.?$/;
const MAX_LENGTH = 253;

/** The Host header of a health check: a name or an IPv4 address, with an optional port. */
export const hostHeaderPattern = /^[a-zA-Z0-9][\w.-]{0,252}(:\d{1,5})?$/;

/**
 * Whether `text` is a DNS host name. Text of only digits and dots is not: it is an IP address, or a
 * mistyped one.
 */
export function isHostName(text: string): boolean {
  return text.length <= MAX_LENGTH && !/^[\d.]+$/.test(text) && pattern.test(text);
}
