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
import { findAddressesInUse } from '../../services/agent/address-check.ts';
import { Kubernetes } from '../../services/agent/kubernetes.ts';
import type { AvoidanceKernel } from '../../services/avoidance/enforcer.ts';
import { parseProxySettings } from '../../services/avoidance/proxy-settings.ts';
import { httpGet, readProxyConfig } from '../../services/holder/proxy-probes.ts';
import { ServiceProbes } from '../../services/probe/service-probes.ts';
import type { AnnounceLink } from '../../vip/ports.ts';
import type { Components } from './components.ts';
import { wireUnserved } from './unserved.ts';

export function wireLan(c: Components): Lan {
  const { clock, log, config } = c.deps;
  return new Lan({ clock, log, config, node: c.node, ipOf: c.addresses.ipOf });
}

export function wireServiceProbes(c: Components, link: AnnounceLink): ServiceProbes {
  const { clock, log, config } = c.deps;
  return new ServiceProbes({
    clock,
    log,
    rng: c.random,
    selfId: config.node.id,
    node: c.node,
    grantor: c.member.grants.grantor,
    places: () => c.member.serviceVips.places(),
    held: () => c.member.serviceVips.held(),
    isSilent: (address, id) => c.member.serviceVips.spreader()?.isSilent(address, id) === true,
    ipOf: c.addresses.ipOf,
    openSocket: openProbeSocket,
    links: () => c.table.links(),
    isGranted: () => c.member.serviceVips.isGranted(),
    lacksStrictArp: (name) => hasKubeIpvsDevice() && linkSysctl('ipv4', name, 'arp_ignore') === 0,
    link,
    operationsOf: (id) => c.rpc.operationsOf(id),
    describe: (name) => c.kubernetes.describe(name),
  });
}

export function wireKubernetes(c: Components, link: AnnounceLink): Kubernetes {
  const { clock, log, paths } = c.deps;
  // In IPVS mode, kube-proxy creates the device kube-ipvs0 when it first writes its rules. A
  // missing device therefore rules out IPVS mode only once kube-proxy has written them. Only
  // kube-proxy's own metrics show whether it has.
  const hasSynchronized = (): boolean =>
    c.member.proxyWatch.usesConntrack() && c.member.proxyWatch.report()?.health === 'ready';
  let avoidance: Promise<AvoidanceKernel> | undefined;
  return new Kubernetes({
    caHash: () => c.credentials.signer.caHash,
    newSpeakerToken: () => generateToken(systemCrypto(), 'speaker'),
    ownOperations: () => c.rpc.operations,
    isStopping: (id) => c.member.grants.grantor.isStopping(id),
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
    unserved: wireUnserved(c),
    clock,
    log,
    folder: paths.pki,
    accountDir: c.deps.accountDir,
    node: c.node,
    ipOf: c.addresses.ipOf,
    operationsOf: (id) => c.rpc.operationsOf(id),
    probe: async (addresses) => findAddressesInUse(link, c.member.serviceVips.places(), addresses),
    findAnswers: (addresses) => c.serviceProbes.findAnswers(addresses),
    isIpvsMode: () => hasKubeIpvsDevice() || (hasSynchronized() ? false : null),
    connect: (target, withinMs) => tcpAnswer(clock, target, withinMs),
  });
}
