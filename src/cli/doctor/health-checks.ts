/**
 * Checks whether the backends' health checks learn if an API server is ready. They do not if the
 * server refuses their requests with 401 or 403.
 */
import { type Check, warn } from './check.ts';
import type { DoctorFacts } from './facts.ts';

export function credentialChecks({ status }: DoctorFacts): readonly Check[] {
  if (!('value' in status)) return [];
  const refusing = (status.value?.frontends ?? []).flatMap(({ name, backends }) => {
    const names = backends.filter((each) => each.unauthorized === true).map((each) => each.name);
    return names.length === 0 ? [] : [`${names.join(', ')} of ${name}`];
  });
  if (refusing.length === 0) return [];
  return [
    warn(
      'health-check-credentials',
      `health checks get 401 or 403 from ${refusing.join('; ')}, so they cannot detect ` +
        'a server that is starting, shutting down or cut off from etcd',
      'run `holdfast kubernetes connect`, or set healthCheck.caFile and a valid certFile and ' +
        'keyFile, or tokenFile, with `holdfast apply`',
    ),
  ];
}
