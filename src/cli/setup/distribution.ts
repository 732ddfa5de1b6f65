/**
 * The flag `--for`: finds this host's Kubernetes distribution, such as k3s, and describes the next
 * steps for installing it behind the VIP.
 */

import { existsSync } from 'node:fs';
import { Option } from 'commander';
import { manualPath } from '../../base/manual.ts';
import {
  type ApiEndpoint,
  type Distribution,
  distributionNamed,
  distributions,
} from '../../cluster/distributions.ts';
import type { InitRequest } from '../../prepare/init.ts';

export interface DistributionFlag {
  readonly for?: string;
}

export type Exists = (path: string) => boolean;

/** Where the distributions' installers and packages put their programs. */
const programDirectories = ['/usr/local/bin', '/usr/bin', '/opt/bin', '/opt/rke2/bin'];

export function distributionOption(): Option {
  return new Option('--for <name>', 'the distribution (default: the installed one)').choices([
    ...distributions.map(({ name }) => name),
    'none',
  ]);
}

/** The distribution that `--for` names, or else the only one that is installed. */
export function chosenDistribution(
  flags: DistributionFlag,
  exists: Exists = existsSync,
): Distribution | undefined {
  if (flags.for !== undefined) return distributionNamed(flags.for);
  const installed = distributions.filter(({ name }) =>
    programDirectories.some((directory) => exists(`${directory}/${name}`)),
  );
  return installed.length === 1 ? installed[0] : undefined;
}

/** Adds the distribution's ports, unless the request has a frontend on them. */
export function withPortsOf(
  distribution: Distribution | undefined,
  request: InitRequest,
): InitRequest {
  const taken = [request.vipPort, ...request.frontends.map(({ port }) => port)];
  const added = (distribution?.ports ?? [])
    .filter((port) => !taken.includes(port))
    .map((port) => ({
      port,
      check: 'tcp' as const,
      ...(distribution?.listensBeforeJoin && { followsApi: true }),
    }));
  return { ...request, frontends: [...request.frontends, ...added] };
}

/**
 * Adds the ports of the distribution that is installed on this host. Nothing is added if the
 * request has no VIP, lists its own frontends, or leaves the VIP with another tool for now
 * (`--beside`).
 */
export function withDetectedPorts(
  flags: DistributionFlag,
  request: InitRequest,
  exists: Exists = existsSync,
): InitRequest {
  const isOpen = request.vips.length > 0 && request.frontends.length === 0 && !request.isBeside;
  return isOpen ? withPortsOf(chosenDistribution(flags, exists), request) : request;
}

/**
 * The note that tells the user which ports `withDetectedPorts` has added; empty if it added none.
 */
export function detectionNote(given: InitRequest, detected: InitRequest): string {
  const ports = detected.frontends.slice(given.frontends.length).map(({ port }) => port);
  if (ports.length === 0) return '';
  return (
    `note: the VIP also serves ${ports.join(' and ')}, for the Kubernetes distribution that is ` +
    'installed here; `--for none` prevents that\n'
  );
}

/** @param isFirst no other host has Kubernetes yet */
export function nextStepsText(
  distribution: Distribution,
  api: ApiEndpoint,
  isFirst: boolean,
  exists: Exists = existsSync,
): string {
  const { name, title, kubeconfig, beforeServices } = distribution;
  const note = beforeServices === undefined ? '' : `${beforeServices}\n\n`;
  const last =
    "for Services and the health check's credentials:\n" +
    '  holdfast kubernetes connect --pool FIRST-LAST\n' +
    'For the control plane alone, use --class-only in place of --pool.\n';
  if (exists(kubeconfig)) {
    return (
      `${title} already runs on this host. Its API server's certificate must include ` +
      `${api.host}: see ${manualPath(`recipes/${name}.md`)}.\n` +
      `${note}Then, once per cluster, ${last}`
    );
  }
  const steps = (isFirst ? distribution.first(api) : distribution.others(api))
    .map((line) => `  ${line}\n`)
    .join('');
  const ipv6 = ipv6Note(distribution, api);
  if (isFirst)
    return `${ipv6}${note}Next, set up ${title} on this host:\n${steps}\nOnce it runs, ${last}`;
  const join = `Once ${title} runs on the first host, join this one with the token from there:`;
  return `${ipv6}${note}${join}\n${steps}`;
}

function ipv6Note({ forIpv6 }: Distribution, { ownIpv6 }: ApiEndpoint): string {
  if (ownIpv6 === undefined) return '';
  return (
    "Kubernetes would take an IPv6 VIP for this host's own address. To prevent that,\n" +
    `${forIpv6(ownIpv6)}.\n` +
    'It also needs IPv6 forwarding, with which the kernel drops the default route of a router\n' +
    'advertisement. If this host has such a route, first run this for its interface:\n' +
    '  sysctl -w net.ipv6.conf.INTERFACE.accept_ra=2 > /etc/sysctl.d/accept-ra.conf\n\n'
  );
}
