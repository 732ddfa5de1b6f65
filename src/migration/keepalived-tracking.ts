/**
 * keepalived can *track* a script or process, and give up the VIP when it fails. This file decides
 * whether Holdfast's health checks make such tracking unnecessary. Pure.
 */
import type { FrontendSpec } from '../cluster/spec/spec.ts';
import { all, find, type Statement } from './keepalived-syntax.ts';

/**
 * What a tracked script or process appears to check, judging by the text of its command. The
 * command itself may contain a password, and is not kept.
 */
export interface TrackedCheck {
  readonly name: string;
  readonly ports: readonly number[];
  readonly processes: readonly string[];
  /** The command names a load balancer or the API server. */
  readonly namesBalancer: boolean;
}

export interface TrackingInstance {
  readonly checks: readonly TrackedCheck[];
  /** The frontends on the VIPs of this VRRP instance. */
  readonly frontends: readonly FrontendSpec[];
  /**
   * Whether a load balancer binds one of the instance's VIPs by its address, and not only through a
   * wildcard.
   */
  readonly isBound: boolean;
}

const balancerPattern = /haproxy|nginx|api[-_]?server/i;
const portPatterns = [
  /(?:localhost|\.\d{1,3}|\]|\/\/[\w.-]{1,253}):(\d{1,5})\b/g,
  /\/dev\/(?:tcp|udp)\/[^/\s]{1,253}\/(\d{1,5})\b/g,
  /\b(?:nc|ncat) [^|;&]{0,300}[^\s|;&-]{3} (\d{1,5})\b/g,
];
const processPattern = /\b(?:pidof|pgrep|killall|pkill|is-active) (?:-\S{1,20} ){0,5}(\w[\w.@-]*)/g;

export function trackedChecksIn(block: readonly Statement[]): TrackedCheck[] {
  return all({ block }, 'vrrp_script', 'vrrp_track_process').map((statement) => {
    const [keyword, ...words] = find(statement, 'script', 'process')?.words ?? [];
    const command = words.join(' ').replaceAll(/\s+/g, ' ');
    const matches = (pattern: RegExp): string[] =>
      [...command.matchAll(pattern)].map(([, found = '']) => found);
    const schemes = matches(/\b(https?):\/\/[\w.-]{1,253}(?![\w.:@-])/g);
    return {
      name: statement.words[1] ?? '',
      ports: [
        ...portPatterns.flatMap(matches).map(Number),
        ...schemes.map((scheme) => (scheme === 'http' ? 80 : 443)),
      ],
      processes: keyword === 'process' ? words.slice(0, 1) : matches(processPattern),
      namesBalancer: balancerPattern.test(command),
    };
  });
}

/**
 * The scripts and processes that a VRRP instance tracks and that no health check replaces, because
 * they watch a port or process that does not belong to the instance's frontends.
 *
 * A script is *opaque* if its command does not show what it watches. It is normally assumed to
 * watch the load balancer, and so counts as replaced. The exception is a load balancer that binds
 * only a wildcard address, while another instance, which does not track this script, has a check
 * that could be watching it. The load balancer may then be meant for that other instance's VIP, so
 * the opaque script counts as not replaced.
 *
 * @param statusPorts the ports of the old load balancer's own status pages
 */
export function unreplacedChecks(
  instance: TrackingInstance,
  instances: readonly TrackingInstance[],
  statusPorts: readonly number[],
): readonly TrackedCheck[] {
  const covered = new Set([...statusPorts, ...instance.frontends.flatMap(portsOf)]);
  const isForeign = ({ ports, processes }: TrackedCheck): boolean =>
    ports.some((port) => !covered.has(port)) || processes.some((it) => !balancerPattern.test(it));
  const isOpaque = ({ ports, processes, namesBalancer }: TrackedCheck): boolean =>
    ports.length + processes.length === 0 && !namesBalancer;
  const isAmbiguous = (check: TrackedCheck): boolean =>
    !instance.isBound &&
    instances.some(({ checks }) => !checks.includes(check) && !checks.every(isForeign));
  return instance.checks.filter((it) => isForeign(it) || (isOpaque(it) && isAmbiguous(it)));
}

function portsOf({ port, backends, healthCheck }: FrontendSpec): number[] {
  const servers = [...backends.static, backends.members ?? []].flat();
  return [port, healthCheck.port ?? port, ...servers.map((server) => server.port)];
}
