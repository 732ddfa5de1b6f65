/**
 * Suggests a remedy for health checks that fail during a rotation of the Kubernetes CA. A restarted
 * API server then has a certificate from the new CA, and counts as down until the health check
 * trusts both the old CA and the new one. Pure.
 */

/**
 * A health check that has no CA to verify against compares the servers' certificates with each
 * other. This is the reason that it gives for a server whose certificate differs.
 */
const differsFromPeers = /its certificate is from another CA/;
/** OpenSSL's reasons, from a check that verifies certificates. */
const isNotTrusted =
  /unable to (verify the first|get (local )?issuer) cert|signature failure|in certificate chain/;

/**
 * The remedy for a backend whose check fails because its certificate is from another CA; null for
 * any other failure.
 * @param reason the backend's reason in `status`, which may come from an agent of another version
 */
export function caRemedy(reason: string): string | null {
  const remedy = 'if its CA is being rotated, list both CAs in healthCheck.caFile on every voter';
  if (differsFromPeers.test(reason)) return remedy;
  return isNotTrusted.test(reason)
    ? `${remedy}, or repeat \`holdfast kubernetes connect\` if that gave the check its CA`
    : null;
}
