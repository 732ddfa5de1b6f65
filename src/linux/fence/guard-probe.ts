/**
 * Probes which safety mechanisms (guards) an agent would get on this host, for `doctor`. It uses
 * only the capabilities of the agent's systemd unit, because `doctor` as root has more. Everything
 * that it loads is released when the process exits.
 */

import { errorCode } from '../../base/errors.ts';
import { createSteering } from '../create-steering.ts';
import { runNft } from '../host/inspection.ts';
import { nftInterface } from '../nftables/nft.ts';
import { diagnoseNft, lostWithoutNft } from '../nftables/nft-monitor.ts';
import { type Rights, withRights } from '../process/capabilities.ts';
import { takeNormalPriority, takeRealTimePriority } from '../process/priority.ts';
import { createFence } from './create-fence.ts';
import { type Gap, type GuardName, gapOf, realTimeGap } from './guard-gap.ts';

const NO_NFT = 'no nftables fence';

/** The guards that can be probed without holding a VIP. */
export const PROBED_GUARDS: readonly GuardName[] = [
  'fence-ebpf',
  'fence-nft',
  'steering',
  'real-time',
];

export interface ProbedGap extends Gap {
  /** The probe timed out, so the result is unknown. */
  readonly slow?: boolean;
}

/** The guards that an agent with these capabilities would lack. */
export async function probeGuards(rights: Rights): Promise<readonly ProbedGap[]> {
  const ebpf = withRights(rights, createFence).gap;
  // Without the eBPF fence, nftables must cover egress too.
  const nft = await probeNft(rights, ebpf === null ? ['ingress'] : ['ingress', 'egress']);
  const priority = withRights(rights, takeRealTimePriority);
  if (priority.ok) takeNormalPriority();
  const gaps = [
    ebpf,
    nft,
    withRights(rights, createSteering).gap(),
    priority.ok ? null : realTimeGap(priority.reason, priority.remedy),
  ];
  return gaps.filter((gap) => gap !== null);
}

/** Checks that the kernel accepts chains on these hooks, without installing them. */
async function probeNft(rights: Rights, hooks: readonly string[]): Promise<ProbedGap | null> {
  const link = nftInterface('lo');
  const chains = hooks.map(
    (hook) => `chain ${hook} { type filter hook ${hook} device ${link} priority -500; }`,
  );
  // nft needs only this capability.
  if (!rights.has('CAP_NET_ADMIN')) {
    return gapOf(
      'fence-nft',
      NO_NFT,
      'the unit does not give CAP_NET_ADMIN',
      'add it to CapabilityBoundingSet',
    );
  }
  const fault = await diagnoseNft();
  if (fault !== null) return gapOf('fence-nft', lostWithoutNft, fault, 'install nftables');
  try {
    await runNft(['-c', `table netdev holdfast_doctor {\n${chains.join('\n')}\n}`]);
    return null;
  } catch (error) {
    if (errorCode(error) === 'slow') {
      const follows = 'the nftables fence could not be tested';
      const gap = gapOf(
        'fence-nft',
        follows,
        error,
        'run doctor again: the ruleset may be very large',
      );
      return { ...gap, slow: true };
    }
    return gapOf('fence-nft', NO_NFT, error, 'use Linux 5.16 or newer');
  }
}
