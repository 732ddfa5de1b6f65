/**
 * With `--fenced` in `recover` or `snapshot restore`, the operator declares that the other members
 * are permanently off. This file checks that claim: it fails if one of those members responds on
 * its port, or if any host replies for a VIP. A reply disproves the claim, but silence does not
 * prove it.
 */
import type { Clock } from '../base/clock.ts';
import { OperatingError } from '../base/errors.ts';
import { withoutSpeakers } from '../cluster/state/roles.ts';
import type { ClusterState, Member } from '../cluster/state/state.ts';
import type { AgentConfig } from '../config/agent-config.ts';
import { DEFAULT_GRPC_PORT, parseEndpoint } from '../config/endpoint.ts';
import { placeVip } from '../vip/interface-choice.ts';
import { findConflict } from './conflicts.ts';
import { hostLinks, vipUse } from './host.ts';

/** @throws OperatingError `not-fenced`, `vip-in-use` */
export async function verifyMembersFenced(
  state: ClusterState,
  others: readonly Member[],
  config: Pick<AgentConfig, 'interface' | 'interfaces'>,
  clock: Clock,
): Promise<void> {
  await Promise.all([
    ...withoutSpeakers(others).map((member) => refuseAnswering(member, state.clusterId, clock)),
    refuseHeld(state, config, clock),
  ]);
}

async function refuseAnswering(member: Member, clusterId: string, clock: Clock): Promise<void> {
  const endpoint = parseEndpoint(member.address, DEFAULT_GRPC_PORT);
  const found = endpoint === null ? null : await findConflict([endpoint], clock);
  if (found?.clusterId !== clusterId) return;
  throw new OperatingError({
    code: 'not-fenced',
    message: `${member.name} is alive: it answers at ${member.address}; nothing was changed`,
    hint: 'it may restore the quorum; otherwise shut it down permanently, then retry',
  });
}

async function refuseHeld(
  state: ClusterState,
  config: Pick<AgentConfig, 'interface' | 'interfaces'>,
  clock: Clock,
): Promise<void> {
  const links = hostLinks(clock);
  for (const { address, interface: specified } of state.spec.vips) {
    const wanted = config.interfaces[address] ?? config.interface ?? specified;
    const placed = placeVip(address, links, wanted === null ? {} : { wanted });
    // Without an interface for the VIP, no probe can be sent.
    if ('refused' in placed) continue;
    const use = await vipUse({ address, interface: placed.interface }, links, clock);
    if (use.by !== 'non-member') continue;
    throw new OperatingError({
      code: 'vip-in-use',
      message: `the VIP ${address} answers from ${use.mac}: another host still holds it`,
      hint: 'find that host and shut it down permanently, then retry; nothing was changed',
    });
  }
}
