/** Findings about Services without an address, and about refused or deleted resources. Pure. */

import { abridged, count } from '../../base/words.ts';
import type { Detection } from '../findings/finding.ts';
import type { FindingList } from '../state/controller-findings.ts';
import type { ServicesStatus } from './document.ts';

export function addressFaults(status: ServicesStatus | undefined): Detection[] {
  return [
    ...listed('service-address-lost', status?.lost, (it) => `Service ${it} has lost its address`),
    ...listed('resource-refused', status?.refused, (it) => `the ${it} is refused`),
  ];
}

/** Findings that affect no existing client. */
export function addressAdvice(status: ServicesStatus | undefined): Detection[] {
  const deleted = status?.pools.filter((pool) => pool.deleted) ?? [];
  return [
    ...listed('service-pending', status?.pending, (it) => `Service ${it} is pending`),
    ...deleted.map(
      ({ name, allocated }): Detection => ({
        code: 'pool-deleted',
        subject: name,
        message: `the AddressPool ${name} was deleted, but still serves ${count(allocated, 'VIP')}`,
      }),
    ),
    ...(status?.pools ?? []).flatMap(({ name, deleted, retained }): Detection[] => {
      if (deleted || retained === undefined) return [];
      const message = `the pool ${name} no longer offers ${abridged(retained.first)}`;
      return [{ code: 'address-retained', subject: name, message }];
    }),
  ];
}

function listed(
  code: Detection['code'],
  list: FindingList | undefined,
  describe: (subject: string) => string,
): Detection[] {
  if (list === undefined) return [];
  const others = list.count - list.first.length;
  return [
    ...list.first.map(({ subject, message }) => ({
      code,
      subject,
      message: `${describe(subject)}: ${message}`,
    })),
    ...(others > 0 ? [{ code, subject: '*', message: `and ${others} more` }] : []),
  ];
}
