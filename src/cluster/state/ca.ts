/** The replicated part of a CA rotation. Only the certificate is in the log, never the key. */
import type { ConfirmCa, RotateCa } from './command.ts';
import { type ClusterState, memberById } from './state.ts';
import { tokenUse } from './tokens.ts';

/**
 * Records the new CA. It also revokes all join tokens, because whoever has the old CA's key may
 * have created or seen them.
 */
export function withRotatedCa(state: ClusterState, { certificate, hash }: RotateCa): ClusterState {
  return {
    ...state,
    ca: { certificate, hash, confirmedIds: [], lastRemovedId: state.removedIds.at(-1) ?? '' },
    tokens: state.tokens.map((token) =>
      tokenUse(token.id) === 'join' ? { ...token, revoked: true } : token,
    ),
  };
}

/**
 * Records that a member has switched to the new CA. Returns `state` itself if that is already
 * recorded, or if the confirmation is for another CA.
 */
export function withConfirmedCa(state: ClusterState, { id, hash }: ConfirmCa): ClusterState {
  const { ca } = state;
  if (ca?.hash !== hash || ca.confirmedIds.includes(id)) return state;
  const confirmedIds = [...ca.confirmedIds, id].filter((each) => memberById(state, each));
  return { ...state, ca: { ...ca, confirmedIds } };
}
