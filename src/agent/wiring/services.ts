/** Wires the Service controller, the Service probe and the LAN client. */

import { tcpAnswer } from '../../base/tcp-probe.ts';
import { generateToken } from '../../cluster/state/tokens.ts';
import { Lan } from '../../lan/agent/lan.ts';
import { proxyKind, readBootId } from '../../linux/avoidance/host.ts';
import { endTranslated } from '../../linux/avoidance/redirected.ts';
import { linkSysctl } from '../../linux/host/inspection.ts';
import { hasKubeIpvsDevice } from '../../linux/ipvs/kube-proxy.ts';
import { openProbeSocket } from '../../linux/packets/probe-socket.ts';
import { systemCrypto } from '../../pki/crypto.ts';
import type { AvoidanceKernel } from '../../services/avoidance/enforcer.ts';
import { parseProxySettings } from '../../services/avoidance/proxy-settings.ts';
import { httpGet, readProxyConfig } from '../../services/holder/proxy-probes.ts';
import type { AnnounceLink } from '../../vip/ports.ts';
import { ServiceControl } from '../service-control.ts';
import type { Components } from './components.ts';

export function wireLan(c: Components): Lan {
  const { clock, log, config } = c.deps;
  return new Lan({ clock, log, config, node: c.node, ipOf: c.addresses.ipOf });
}

export function wireServices(c: Components, link: AnnounceLink): ServiceControl {
  const { clock, log, paths, config, accountDir } = c.deps;
  // In IPVS mode, kube-proxy creates the device kube-ipvs0 when it first writes its rules. A
  // missing device therefore rules out IPVS mode only once kube-proxy has written them. Only
  // kube-proxy's own metrics show whether it has.
  const hasSynchronized = (): boolean =>
    c.member.proxyWatch.usesConntrack() && c.member.proxyWatch.report()?.health === 'ready';
  let avoidance: Promise<AvoidanceKernel> | undefined;
  return new ServiceControl({
    clock,
    log,
    link,
    accountDir,
    rng: c.random,
    selfId: config.node.id,
    member: c.member,
    local: { name: config.node.name, isChartPod: accountDir !== undefined },
    reports: c.hostReports,
    caHash: () => c.credentials.signer.caHash,
    newSpeakerToken: () => generateToken(systemCrypto(), 'speaker'),
    ownOperations: () => c.rpc.operations,
    bootId: readBootId(),
    proxyKind,
    endTranslated,
    proxySettings: async (address) =>
      parseProxySettings(await readProxyConfig(httpGet, address), address),
    kernel: () => {
      avoidance ??= import('../../linux/avoidance/avoidance.ts').then((it) => new it.Avoidance());
      return avoidance;
    },
    lan: c.lan,
    folder: paths.pki,
    ipOf: c.addresses.ipOf,
    operationsOf: (id) => c.rpc.operationsOf(id),
    openSocket: openProbeSocket,
    links: () => c.table.links(),
    lacksStrictArp: (name) => hasKubeIpvsDevice() && linkSysctl('ipv4', name, 'arp_ignore') === 0,
    isIpvsMode: () => hasKubeIpvsDevice() || (hasSynchronized() ? false : null),
    connect: (target, withinMs) => tcpAnswer(clock, target, withinMs),
  });
}
