/**
 * The leader's side of renewing the Kubernetes Secret with which speaker pods join the cluster. The
 * leader prepares the contents, including a new join token, and the controller writes the Secret.
 */
import type { Operations } from '../../cluster/operations.ts';
import { tokenTtlMs } from '../../cluster/requests.ts';
import {
  invitationDescription,
  invitationOf,
  isInvitation,
} from '../../cluster/state/invitation.ts';
import type { ClusterState } from '../../cluster/state/state.ts';
import type { InvitationView } from '../controller/protocol.ts';

export interface InvitationDeps {
  readonly caHash: () => string;
  readonly newSpeakerToken: () => string;
  readonly ownOperations: () => Pick<Operations, 'createToken' | 'revokeToken'>;
}

export class Invitation {
  readonly #deps: InvitationDeps;
  /** The next join token. It becomes valid once the controller has stored it in the Secret. */
  #next: string | null = null;

  constructor(deps: InvitationDeps) {
    this.#deps = deps;
  }

  /** Undefined unless `kubernetes add-speakers` has run. */
  view(state: ClusterState): InvitationView | undefined {
    const invitation = invitationOf(state);
    if (invitation === undefined) return undefined;
    this.#next ??= this.#deps.newSpeakerToken();
    const voters = state.members.filter(({ role }) => role === 'voter' || role === 'learner');
    const peers = voters.map(({ address }) => address).join();
    const caHash = state.ca?.hash ?? this.#deps.caHash();
    // The Secret must have the current cluster ID, which changes when a Holdfast backup is
    // restored. A speaker pod compares its stored data with the ID in the Secret, and deletes the
    // data if it belongs to a different cluster.
    const facts = { clusterId: state.clusterId, peers, caHash };
    return { ...invitation, facts, nextToken: this.#next };
  }

  /**
   * Call once the controller has stored `token` in the Secret. From then on, speakers can join with
   * that token, and no longer with the earlier ones.
   */
  async register(state: ClusterState, token: string): Promise<void> {
    const invitation = invitationOf(state);
    if (invitation === undefined || token !== this.#next) throw new Error('the token is outdated');
    this.#next = null;
    const agent = this.#deps.ownOperations();
    const description = invitationDescription(invitation);
    await agent.createToken({ token, ttlMs: tokenTtlMs.high, uses: null, description });
    const former = state.tokens.filter((it) => isInvitation(it) && !it.revoked);
    for (const { id } of former) await agent.revokeToken(id);
  }
}
