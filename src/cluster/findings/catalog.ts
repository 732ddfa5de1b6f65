/** Every finding's code. Codes are published: add new ones, but do not rename or reuse one. */
import type { Definition } from './definition.ts';
import { hostCodes } from './host-codes.ts';
import { memberCodes } from './member-codes.ts';
import { serviceCodes } from './service-codes.ts';
import { vipCodes } from './vip-codes.ts';

/** The codes, grouped under their headings in docs/reference/findings.md. */
export const catalogSections = {
  Members: memberCodes,
  Hosts: hostCodes,
  'VIPs, load balancing and routing': vipCodes,
  Services: serviceCodes,
} as const;

const all = { ...memberCodes, ...hostCodes, ...vipCodes, ...serviceCodes };

export type FindingCode = keyof typeof all;

export const catalog: Readonly<Record<FindingCode, Definition>> = all;
