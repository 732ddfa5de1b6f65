/** DNS host names. */

const pattern = /^(?!-)[A-Za-z0-9-]{1,63}(?:\.(?!-)[A-Za-z0-9-]{1,63})*\.?$/;
const MAX_LENGTH = 253;

/**
 * Whether `text` is a DNS host name. Text of only digits and dots is not: it is an IP address, or a
 * mistyped one.
 */
export function isHostName(text: string): boolean {
  return text.length <= MAX_LENGTH && !/^[\d.]+$/.test(text) && pattern.test(text);
}
