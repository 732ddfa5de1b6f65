/** `spec.memberRepair`: whether, and how soon, the leader replaces members that have failed. */

export interface MemberRepairSpec {
  readonly enabled: boolean;
  /** How long a member must be unreachable to count as failed. */
  readonly delayMs: number;
}

/**
 * The default delay is longer than a restart of the agent takes, so that a restart does not count
 * as a failure. It is also shorter than the time needed to provision a new machine.
 */
export const defaultMemberRepair: MemberRepairSpec = { enabled: true, delayMs: 30_000 };

/** The default is left out of the spec. */
export function unlessDefault(repair: MemberRepairSpec): { memberRepair?: MemberRepairSpec } {
  const isDefault = repair.enabled && repair.delayMs === defaultMemberRepair.delayMs;
  return isDefault ? {} : { memberRepair: repair };
}
