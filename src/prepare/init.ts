/**
 * Implements `init`: checks that this host may create a cluster, and then writes the files that
 * make this host the cluster's first member. All checks run before anything is written.
 */

import { readFile } from 'node:fs/promises';
import type { Clock } from '../base/clock.ts';
import { describeError, OperatingError } from '../base/errors.ts';
import { type RoutingRequest, withPeers } from '../cli-common/routing-flags.ts';
import { isDhcpVip } from '../cli-common/values.ts';
import { resolveVipName, vipNameOf } from '../cli-common/vip-name.ts';
import { defaultSpec, type ExtraFrontend, specToDocument } from '../cluster/spec/document.ts';
import { isoTime } from '../cluster/spec/duration.ts';
import { parseSpecDocument } from '../cluster/spec/parse.ts';
import { usesRouting } from '../cluster/spec/routing.ts';
import type { Spec } from '../cluster/spec/spec.ts';
import { subnetProblem } from '../cluster/spec/vip-address.ts';
import { bootstrapSnapshot, type Founder } from '../cluster/state/bootstrap.ts';
import { defaultTokenTtlMs, generateToken, storedToken } from '../cluster/state/tokens.ts';
import type { AgentConfig } from '../config/agent-config.ts';
import { writeAgentConfig } from '../config/agent-file.ts';
import { DEFAULT_GRPC_PORT, type Endpoint, formatEndpoint } from '../config/endpoint.ts';
import type { Paths } from '../config/paths.ts';
import { version } from '../config/version.ts';
import { filesNaming } from '../linux/host/address-files.ts';
import { type Ca, certificateSigner, loadCa } from '../pki/ca.ts';
import { systemCrypto } from '../pki/crypto.ts';
import { writePki } from '../pki/files.ts';
import { parseCertificates } from '../pki/inspect.ts';
import { createCa, createKey, createRequest, type KeyedCertificate } from '../pki/issue.ts';
import { createDataDir } from '../storage/data-dir.ts';
import { isNear, placeVip } from '../vip/interface-choice.ts';
import type { Link, VipPlacement } from '../vip/ports.ts';
import { type UnmanagedVip, unmanagedOf, unmanagedRemedy } from '../vip/unmanaged.ts';
import { type AgentSettings, initialSettings } from './agent-settings.ts';
import { findConflict } from './conflicts.ts';
import { requestOffer, type VipOffer } from './dhcp.ts';
import {
  freeListenHost,
  hostLinks,
  ownAddress,
  primaryAddress,
  readyLink,
  vipUse,
} from './host.ts';
import { beginNode, finishNode, type Origin } from './node-dir.ts';

export interface InitRequest {
  readonly clusterName: string;
  readonly name: string;
  /** Addresses, DNS names, or `dhcp[:CLIENT-ID]`. Empty to serve only Services. */
  readonly vips: readonly string[];
  readonly vipPort: number;
  readonly backendPort: number;
  readonly frontends: readonly ExtraFrontend[];
  /** The interface for the VIPs. Null chooses the interface that is in the VIP's subnet. */
  readonly interface: string | null;
  /**
   * The address at which other members reach this one. Null chooses this host's address in the
   * VIP's subnet.
   */
  readonly advertise: Endpoint | null;
  readonly httpListen: string | null;
  /** A token supplied by the operator; null generates one. */
  readonly token: string | null;
  readonly tokenTtlMs?: number;
  /** The files of the operator's CA; null generates one. */
  readonly ca: { readonly certificate: string; readonly key: string } | null;
  readonly peers: readonly Endpoint[];
  /** `--beside`: another tool still holds the VIPs, so the cluster starts without them. */
  readonly isBeside: boolean;
  readonly routing?: RoutingRequest;
  readonly settings?: AgentSettings;
}

export interface Deps {
  readonly paths: Paths;
  readonly clock: Clock;
  /** Prints progress and warnings. */
  readonly printLine: (line: string) => void;
}

export interface Initialized {
  readonly config: AgentConfig;
  readonly spec: Spec;
  readonly token: string;
  readonly tokenExpires: string;
  readonly caHash: string;
}

const servicesOnlyNote =
  'note: without --vip this cluster serves only LoadBalancer Services, not the Kubernetes API; ' +
  'to add a control-plane VIP later, use `holdfast vip add` and `holdfast frontend add`';

/** @throws OperatingError if a precondition fails, before anything is written */
export async function initCluster(request: InitRequest, deps: Deps): Promise<Initialized> {
  const { clock } = deps;
  const vips = await obtainVips(request, deps);
  const addresses = vips.map(({ address }) => address);
  const spec = withRouting(specOf(request, vips), request);
  const routed = request.routing?.announcement.announce === undefined ? [] : addresses;
  const reach = await inspectHost({ ...request, vips: addresses }, deps, routed);
  const ca = await chosenCa(request, clock);
  const crypto = systemCrypto();
  const config: AgentConfig = {
    node: { id: crypto.randomHex(8), name: request.name },
    cluster: { id: crypto.randomHex(8), name: request.clusterName },
    role: 'voter',
    ...reach,
    ...initialSettings(request),
    ...request.settings,
  };
  const token = request.token ?? generateToken(crypto);
  const expiresWallMs = clock.wallNow() + (request.tokenTtlMs ?? defaultTokenTtlMs.join);
  const stored = storedToken(crypto, {
    token,
    expiresWallMs,
    uses: null,
    description: 'made by init',
  });

  for (const vip of vips) await vip.accept?.();
  await beginNode(deps.paths, originOf(request));
  const founder = await writeKeys(config, { ca, key: createKey() }, deps);
  writeAgentConfig(deps.paths.config, config);
  const { node, cluster } = config;
  const snapshot = bootstrapSnapshot({
    clusterId: cluster.id,
    clusterName: cluster.name,
    spec,
    founder,
    tokens: [stored],
  });
  const identity = { clusterId: cluster.id, nodeId: node.id, name: node.name };
  await createDataDir(deps.paths.raft, identity, snapshot);
  await finishNode(deps.paths, true);
  if (request.vips.length === 0) deps.printLine(servicesOnlyNote);
  return { config, spec, token, tokenExpires: isoTime(expiresWallMs), caHash: ca.hash };
}

/** Runs the preflight checks, and returns this host's addresses. */
export async function inspectHost(
  request: Pick<InitRequest, 'vips' | 'interface' | 'advertise' | 'peers'> &
    Partial<Pick<InitRequest, 'isBeside'>>,
  deps: Deps,
  routed: readonly string[] = [],
): Promise<Pick<AgentConfig, 'listen' | 'advertise'>> {
  const links = hostLinks(deps.clock);
  const { isBeside = false } = request;
  const placements = request.vips.map((vip) =>
    placed(vip, { ...request, isRouted: routed.includes(vip) }, links, deps.printLine),
  );
  const advertise = request.advertise ?? ownEndpoint(placements, links);
  const listenHost = await freeListenHost(advertise.port);
  if (isBeside) {
    // Preparing an interface for the fence briefly pauses its traffic. Do that now, so that the
    // pause does not come later, while Holdfast is taking the VIP over from the other tool.
    const carriers = new Set(placements.map((vip) => vip.interface));
    for (const link of links.filter(({ name }) => carriers.has(name))) readyLink(link);
  } else {
    // A routed VIP outside this host's subnets is not probed, because a router with proxy ARP would
    // answer for it and make it look taken.
    const onLink = placements.filter(
      ({ address }) => !routed.includes(address) || links.some((link) => isNear(address, link)),
    );
    if (onLink.length > 0) deps.printLine('checking that the VIP is unused …');
    await Promise.all(onLink.map((vip) => refuseTaken(vip, links, deps)));
  }
  await refuseConflicts(request.peers, deps);
  return {
    listen: formatEndpoint({ host: listenHost, port: advertise.port }),
    advertise: formatEndpoint(advertise),
  };
}

/** Writes the CA and this node's key and certificate; returns the resulting member. */
export async function writeKeys(
  config: AgentConfig,
  { ca, key }: { readonly ca: Ca; readonly key: string },
  deps: Deps,
): Promise<Founder> {
  const { node, cluster, advertise } = config;
  const csr = await createRequest({ key, name: node.name });
  const signer = certificateSigner(ca, deps.clock);
  const certificate = await signer.sign({
    csr,
    clusterId: cluster.id,
    nodeId: node.id,
    name: node.name,
  });
  writePki(deps.paths.pki, { caCertificate: ca.certificate, caKey: ca.key, certificate, key });
  const [leaf] = parseCertificates(certificate) ?? [];
  return {
    ...node,
    address: advertise,
    publicKeyHash: await signer.publicKeyHashOf(csr),
    version,
    certExpires: leaf === undefined ? '' : isoTime(leaf.validToDate.getTime()),
  };
}

/**
 * The settings of this `init`. If `init` is run again on this host, it counts as a harmless
 * repetition only if these settings are the same.
 */
export function originOf(request: InitRequest): Origin {
  return {
    command: 'init',
    'cluster name': request.clusterName,
    name: request.name,
    vips: request.vips.join(',') || 'none',
    'VIP port': String(request.vipPort),
    'backend port': String(request.backendPort),
    frontends: request.frontends.map(({ port, check }) => `${port}:${check}`).join(',') || 'none',
    ...(request.routing?.announcement.announce && { routing: JSON.stringify(request.routing) }),
    ...(request.isBeside ? { beside: 'another tool' } : {}),
    ...(request.interface === null ? {} : { interface: request.interface }),
    ...(request.advertise === null ? {} : { advertise: formatEndpoint(request.advertise) }),
  };
}

type ObtainedVip = Pick<VipOffer, 'address'> & Partial<VipOffer> & { readonly dnsName?: string };

async function obtainVips(request: InitRequest, deps: Deps): Promise<ObtainedVip[]> {
  const vips: ObtainedVip[] = [];
  for (const text of request.vips) {
    if (isDhcpVip(text)) vips.push(await requestOffer(text, request.interface, deps));
    else if (vipNameOf(text) === null) vips.push({ address: text });
    else {
      const addresses = await resolveVipName(text);
      deps.printLine(`${text} resolves to ${addresses.join(' and ')}`);
      vips.push(...addresses.map((address) => ({ address, dnsName: text })));
    }
  }
  const twice = vips.find((vip, at) => vips.findIndex((it) => it.address === vip.address) !== at);
  if (twice === undefined) return vips;
  throw new OperatingError({
    code: 'vip-in-use',
    message: `two VIPs would have the address ${twice.address}`,
    hint: 'remove one of them from --vip',
  });
}

function specOf(request: InitRequest, vips: readonly ObtainedVip[]) {
  // With `--beside`, another tool still holds the VIPs. They are left out of the spec, so that
  // `status` does not show them and joining hosts do not check them.
  if (request.isBeside) return defaultSpec({ ...request, vips: [] });
  return defaultSpec({
    // Interface names differ from host to host, so the spec names none. Each host then uses the
    // interface that it has in the VIP's subnet.
    vips: vips.map(({ accept: _accept, refuseUsed: _refuse, ...vip }) => ({
      ...vip,
      interface: null,
    })),
    vipPort: request.vipPort,
    backendPort: request.backendPort,
    frontends: request.frontends,
  });
}

function withRouting(plain: Spec, { routing, clusterName }: InitRequest): Spec {
  if (routing === undefined) return plain;
  const vips = plain.vips.map((vip) => ({ ...vip, ...routing.announcement }));
  const spec = withPeers({ ...plain, vips }, routing.peers);
  if (!usesRouting(spec) && Object.keys(routing.announcement).length === 0) return plain;
  const document = specToDocument({ clusterName, revision: 0, spec });
  return parseSpecDocument(document).spec;
}

function placed(
  address: string,
  request: Pick<InitRequest, 'interface'> & {
    readonly isBeside?: boolean;
    readonly isRouted: boolean;
  },
  links: readonly Link[],
  printLine: Deps['printLine'],
): VipPlacement {
  const [unmanaged] = unmanagedOf([address], links, []);
  if (unmanaged !== undefined && request.isBeside !== true) throw takenHere(unmanaged);
  const problem = subnetProblem(address, links);
  if (problem !== null) {
    throw new OperatingError({
      code: 'vip-not-placeable',
      message: `the VIP cannot be ${address}, which ${problem}`,
    });
  }
  const wanted = request.interface;
  const placement = placeVip(address, links, { wanted, isRouted: request.isRouted });
  if ('refused' in placement) {
    const names = links.filter((it) => !it.loopback && it.mac !== null).map(({ name }) => name);
    const listed = names.join(', ') || 'none';
    throw new OperatingError({
      code: 'vip-not-placeable',
      message: `the VIP ${address} cannot be held here: ${placement.refused}`,
      hint:
        placement.tunnel === undefined
          ? `name one of this host's interfaces with --interface: ${listed}`
          : `choose an address in the subnet of an Ethernet interface: ${listed}`,
    });
  }
  if (placement.warning !== null) printLine(`warning: ${placement.warning}`);
  return { address, interface: placement.interface };
}

function ownEndpoint(placements: readonly VipPlacement[], links: readonly Link[]): Endpoint {
  const fallback = placements.length === 0 ? primaryAddress(links) : null;
  if (fallback !== null) return { host: fallback, port: DEFAULT_GRPC_PORT };
  for (const vip of placements) {
    const host = ownAddress(vip.address, vip.interface, links);
    if (host !== null) return { host, port: DEFAULT_GRPC_PORT };
  }
  throw new OperatingError({
    code: 'no-own-address',
    message:
      placements[0] === undefined
        ? 'this host has no default route to choose its address by'
        : `this host has no address of its own on ${placements[0].interface}`,
    hint: 'set the address that peers should use with --advertise',
  });
}

function takenHere(unmanaged: UnmanagedVip): OperatingError {
  const { address: vip, interface: link } = unmanaged;
  const remedy = unmanagedRemedy(unmanaged, filesNaming(vip));
  return new OperatingError({
    code: 'vip-in-use',
    message: `the VIP ${vip} is an address of this host already (on ${link})`,
    hint: unmanaged.isOnlyAddress
      ? `it is the only address of ${link}; choose an unused address of that subnet as the VIP`
      : `choose another address, or ${remedy}; \`holdfast cleanup\` removes one left by Holdfast`,
  });
}

async function refuseTaken(
  vip: VipPlacement,
  links: readonly Link[],
  { clock, printLine }: Deps,
): Promise<void> {
  const use = await vipUse(vip, links, clock);
  if (use.by === 'unknown') {
    printLine(`warning: cannot check whether ${vip.address} is in use: ${use.why}`);
  }
  if (use.by === 'non-member') {
    throw new OperatingError({
      code: 'vip-in-use',
      message: `the VIP ${vip.address} answers already, from ${use.mac} on ${vip.interface}`,
      hint:
        'if a cluster holds it, join that one with `holdfast join`; otherwise choose a ' +
        'free address',
      facts: { vip: vip.address, mac: use.mac, interface: vip.interface },
    });
  }
}

async function refuseConflicts(
  peers: readonly Endpoint[],
  { clock, printLine }: Deps,
): Promise<void> {
  const conflict = await findConflict(peers, clock, (host) =>
    printLine(
      `warning: the name ${host} in --peers does not resolve here, so that host was not checked`,
    ),
  );
  if (conflict === null) return;
  throw new OperatingError({
    code: 'cluster-exists',
    message: `${conflict.peer} runs cluster ${conflict.clusterId} already`,
    hint: 'join it: run `holdfast token create --print-join-command` there, and the result here',
  });
}

/**
 * Creates a cluster CA. If the operator has given a CA of their own, that one signs the new CA as
 * an intermediate, and its key is never stored.
 */
export async function chosenCa(
  { ca: files, clusterName }: Pick<InitRequest, 'ca' | 'clusterName'>,
  clock: Clock,
  predecessor?: KeyedCertificate,
): Promise<Ca> {
  const wallNowMs = clock.wallNow();
  let parent: KeyedCertificate | undefined;
  if (files !== null) {
    parent = { certificate: await readPem(files.certificate), key: await readPem(files.key) };
    loadCa({ ...parent, wallNowMs });
  }
  const created = await createCa({ clusterName, wallNowMs, parent, predecessor });
  return loadCa({ ...created, wallNowMs: null });
}

async function readPem(path: string): Promise<string> {
  try {
    return await readFile(path, 'utf8');
  } catch (cause) {
    throw new OperatingError({
      code: 'file-unreadable',
      message: `${path} cannot be read: ${describeError(cause)}`,
      hint: 'give the paths of PEM files with --ca-cert and --ca-key',
      cause,
    });
  }
}
