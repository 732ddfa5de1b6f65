/**
 * TFTP and FTP transfer their data on ports that they choose at run time, and a Service VIP drops
 * the ports that its Services do not list. `service check` and `migrate plan` point that out. Pure.
 */
import { manualPath } from '../../base/manual.ts';

const protocols = [
  { name: 'TFTP', protocol: 'udp', port: 69 },
  { name: 'passive FTP', protocol: 'tcp', port: 21 },
] as const;

/** The advice for a Service with these ports; null if it has the port of neither protocol. */
export function dataPortAdvice(
  ports: readonly { readonly protocol: string; readonly port: number }[],
): string | null {
  const names = protocols
    .filter(({ protocol, port }) =>
      ports.some((it) => it.protocol === protocol && it.port === port),
    )
    .map(({ name }) => name);
  if (names.length === 0) return null;
  return (
    `${names.join(' and ')} may need ports that the Service does not list, which the VIP drops ` +
    `by default; see "Ports that a Service does not list" in ${manualPath('guides/services.md')}`
  );
}
