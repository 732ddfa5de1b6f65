/** Creates and lists join tokens. */

import type { CreatedToken, CreateTokenRequest, TokenInfo } from '../operations.ts';
import { checkTokenRequest } from '../requests.ts';
import { isoTime } from '../spec/duration.ts';
import { generateToken, storedToken, tokenUse } from '../state/tokens.ts';
import type { ControlPorts } from './ports.ts';
import { requireLeader, stateOf } from './preconditions.ts';

export async function createToken(
  ports: ControlPorts,
  request: CreateTokenRequest,
): Promise<CreatedToken> {
  const self = requireLeader(ports);
  checkTokenRequest(request);
  const { clock, crypto, node, signer } = ports;
  const nowWallMs = clock.wallNow();
  const expiresWallMs = nowWallMs + request.ttlMs;
  const token = request.token ?? generateToken(crypto);
  const stored = storedToken(crypto, {
    token,
    expiresWallMs,
    uses: request.uses,
    description: request.description,
  });
  await node.propose({ type: 'add-token', token: stored, nowWallMs });
  const { caHash } = signer;
  const join = `join ${self.address} --token ${token} --ca-hash ${caHash}`;
  const command = tokenUse(token) === 'local' ? `local ${join} --catch-vip` : join;
  return {
    token,
    id: stored.id,
    expires: isoTime(expiresWallMs),
    caHash,
    joinCommand: `holdfast ${command}`,
  };
}

export async function listTokens(ports: ControlPorts): Promise<readonly TokenInfo[]> {
  const nowWallMs = ports.clock.wallNow();
  return stateOf(ports)
    .tokens.filter((token) => !token.revoked && token.expiresWallMs > nowWallMs)
    .map(({ id, expiresWallMs, usesLeft, description }) => ({
      id,
      expires: isoTime(expiresWallMs),
      usesLeft,
      description,
    }));
}
