/** A member's side of `holdfast bootstrap`: describes the cluster and issues join tokens. */
import { describeError } from '../../base/errors.ts';
import type { ClusterNode } from '../../cluster/node/node.ts';
import type { Operations } from '../../cluster/operations.ts';
import { withoutSpeakers } from '../../cluster/state/roles.ts';
import type { BootstrapService } from '../../rpc/bootstrap/server.ts';
import { readBootstrapKey } from '../bootstrap-key.ts';

const tokenRequest = { token: null, ttlMs: 120_000, uses: 1, description: 'made by bootstrap' };

export function bootstrapService(
  pkiFolder: string,
  node: Pick<ClusterNode, 'view'>,
  leader: () => Pick<Operations, 'createToken'>,
): BootstrapService {
  return {
    // The key is read for each request, so that the bootstrap secret from which it is derived can
    // be changed or revoked without a restart.
    key: () => readBootstrapKey(pkiFolder),
    async reply(request) {
      if (request === 'probe') {
        const { state, quorum } = node.view();
        const members = withoutSpeakers(state.members).map(({ name, address }) => ({
          name,
          address,
        }));
        return { kind: 'member', clusterId: state.clusterId, quorum, members };
      }
      try {
        const { token, caHash } = await leader().createToken(tokenRequest);
        return { kind: 'token', token, caHash };
      } catch (error) {
        return { kind: 'failed', reason: `cannot issue a join token: ${describeError(error)}` };
      }
    },
  };
}
