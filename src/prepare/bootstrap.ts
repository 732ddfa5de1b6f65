/**
 * Implements `holdfast bootstrap`, which creates or joins a cluster without an operator. It probes
 * the peers and the VIP in rounds, and does what `nextStep` decides, until this host is a member.
 */
import { defined } from '../base/assert.ts';
import { type Millis, sleep } from '../base/clock.ts';
import { OperatingError } from '../base/errors.ts';
import { isDhcpVip } from '../cli-common/values.ts';
import {
  type Action,
  type JoinStep,
  nextStep,
  type Observation,
  type PeerState,
  type Registration,
  type Round,
  type UnconfiguredPeer,
  type VipAnswer,
} from '../cluster/membership/formation.ts';
import type { AgentConfig } from '../config/agent-config.ts';
import {
  DEFAULT_GRPC_PORT,
  type Endpoint,
  formatEndpoint,
  parseEndpoint,
} from '../config/endpoint.ts';
import { createPermission, type Paths, vipSeenMark } from '../config/paths.ts';
import { lockNamespace } from '../linux/process/netns-lock.ts';
import { systemCrypto } from '../pki/crypto.ts';
import { callPeer } from '../rpc/bootstrap/client.ts';
import { listenUnconfigured } from '../rpc/bootstrap/unconfigured-listener.ts';
import { freeListenHost } from './host.ts';
import { type Deps, type InitRequest, initCluster, originOf } from './init.ts';
import { joinHost, joinReplacing, ownAddressTowards } from './join.ts';
import { existingNode, hasCreatePermission, hasSeenVip, noteVipSeen } from './node-dir.ts';
import { withoutRepeats } from './progress.ts';

const RETRY_MS: Millis = 1_000;
/**
 * How long a probe waits for a TCP connection to the VIP. That allows for one lost SYN or ARP
 * request. While nothing answers for the VIP, every round of probes takes this long.
 */
const VIP_CONNECT_MS: Millis = 1_500;

/**
 * In a pod, reads the ConfigMap that names the cluster. If it throws, {@link Bootstrap.run} does
 * not retry, and passes the error on.
 */
type Registry = () => Promise<Registration>;

export class Bootstrap {
  readonly #request: InitRequest;
  readonly #key: string;
  readonly #deps: Deps;
  readonly #deadline: Millis;
  readonly #peers: ReadonlyMap<string, Endpoint>;
  readonly #port: number;
  readonly #registry: Registry | undefined;
  /**
   * The join token is kept across attempts. Otherwise a host that cannot join would request one
   * token after another, and fill the cluster's token table.
   */
  #credentials: { readonly token: string; readonly caHash: string } | null = null;

  /** @param request its `peers`, if any, include this host and all have the same port */
  constructor(
    request: InitRequest,
    key: string,
    timeoutMs: Millis,
    deps: Deps,
    registry?: Registry,
  ) {
    this.#registry = registry;
    this.#request = request;
    this.#key = key;
    this.#deps = withoutRepeats(deps);
    this.#deadline = deps.clock.now() + timeoutMs;
    this.#peers = new Map(request.peers.map((peer) => [formatEndpoint(peer), peer]));
    this.#port = request.peers[0]?.port ?? DEFAULT_GRPC_PORT;
  }

  /** @throws OperatingError `timeout`, `port-in-use`, and those of {@link existingNode} */
  async run(): Promise<AgentConfig> {
    using _lock = await lockNamespace();
    for (;;) {
      const node = await existingNode(this.#deps.paths);
      if (node !== null) return node.config;
      await this.#attempt(await this.#decide());
    }
  }

  /**
   * Probes the peers in rounds until this host can join or create a cluster. Meanwhile it answers
   * the probes of other hosts with `unconfigured`, which means that it is not a member yet. These
   * answers carry a random session ID, which is new for each call.
   */
  async #decide(): Promise<Action> {
    const self = this.#newSession();
    const at = { host: await freeListenHost(this.#port), port: this.#port };
    const listener = await listenUnconfigured(at, self, this.#key, this.#deps.clock);
    try {
      for (let previous: Round = new Map(); ; ) {
        const now = await this.#observe();
        const step = nextStep(self, now, previous);
        if (step.kind === 'join' || step.kind === 'create') return step;
        if (step.kind === 'wait') await this.#wait(step.reason);
        if (step.kind === 'forbidden')
          await this.#wait(whyForbidden(step.because, this.#deps.paths));
        previous = now.peers;
      }
    } finally {
      await listener.close();
    }
  }

  #newSession(): UnconfiguredPeer {
    const crypto = systemCrypto();
    const flags = originOf({ ...this.#request, name: '', interface: null });
    const settings = crypto.sha256Hex(JSON.stringify([[...this.#peers.keys()].sort(), flags]));
    return {
      kind: 'unconfigured',
      session: crypto.randomHex(16),
      name: this.#request.name,
      settings,
    };
  }

  async #observe(): Promise<Observation> {
    const { paths } = this.#deps;
    const registration = await this.#registry?.();
    const recorded = registration?.kind === 'recorded' ? registration.peers : [];
    const [peers, formerPeers, answer] = await Promise.all([
      this.#probePeers([...this.#peers.keys()]),
      this.#probePeers(recorded.filter((peer) => !this.#peers.has(peer))),
      this.#probeVips(),
    ]);
    return {
      peers,
      answer,
      ...(registration && { registration, formerPeers }),
      hasSeenVip: await hasSeenVip(paths),
      hasPermission: await hasCreatePermission(paths),
    };
  }

  async #probePeers(addresses: readonly string[]): Promise<Round> {
    const probes = addresses.map(
      async (address) => [address, await this.#probe(endpointOf(address))] as const,
    );
    return new Map(await Promise.all(probes));
  }

  /** The first VIP that answers, in the order of `--vip`. */
  async #probeVips(): Promise<VipAnswer | null> {
    const { clock, paths } = this.#deps;
    const port = this.#port;
    const vips = this.#request.vips.filter((vip) => !isDhcpVip(vip));
    const sources = await Promise.all(
      vips.map((host) =>
        ownAddressTowards({ host, port }, clock, VIP_CONNECT_MS).catch(() => null),
      ),
    );
    const index = sources.findIndex((source) => source !== null);
    const [host, source] = [vips[index], sources[index]];
    if (host === undefined || typeof source !== 'string') return null;
    // An answer from the VIP shows that a cluster exists. A file records that, so that this host
    // never creates a second one. The exception is a VIP that was left over on this host's own
    // interface (`source === host`), because this host has then only answered itself.
    if (source !== host) await noteVipSeen(paths);
    return {
      vip: formatEndpoint({ host, port }),
      source: formatEndpoint({ host: source, port }),
      state: await this.#probe({ host, port }),
    };
  }

  async #probe(peer: Endpoint): Promise<PeerState> {
    const reply = await callPeer(peer, 'probe', this.#key, this.#deps.clock);
    return reply.kind === 'token' ? { kind: 'failed', reason: 'sent an invalid reply' } : reply;
  }

  /**
   * Tries to join or create the cluster. After an expected failure, it waits and returns, so that
   * the caller tries again. At boot, links, DNS and the clock may not be ready yet.
   */
  async #attempt(action: Action): Promise<void> {
    try {
      if (action.kind === 'join') await this.#join(action);
      else await this.#create(action.address);
    } catch (error) {
      if (!(error instanceof OperatingError)) throw error;
      if (/^(token|ca-hash)-/.test(error.code)) this.#credentials = null;
      // The TCP probe of the VIP can miss a running cluster if a firewall blocks it. If another
      // host has answered ARP or NDP for the VIP, record that a cluster exists, just as after a
      // successful TCP probe.
      if (error.code === 'vip-in-use' && 'mac' in error.facts) await noteVipSeen(this.#deps.paths);
      await this.#wait(explain(error));
    }
  }

  async #create(address: string | null): Promise<void> {
    const advertise = address === null ? null : endpointOf(address);
    const grounds =
      address === null
        ? `${createPermission(this.#deps.paths)} exists`
        : 'all peers are unconfigured';
    this.#deps.printLine(`${grounds}: creating the cluster`);
    await initCluster({ ...this.#request, advertise, peers: [] }, this.#deps);
  }

  async #join({ address, via, replace }: JoinStep): Promise<void> {
    const [advertise, peer] = [endpointOf(address), endpointOf(via)];
    if (replace !== null && replace.address !== address) await this.#refuseDuplicateName(replace);
    if (this.#credentials === null) {
      const reply = await callPeer(peer, 'token', this.#key, this.#deps.clock);
      if (reply.kind !== 'token') {
        const reason = reply.kind === 'failed' ? reply.reason : 'is no longer a member';
        throw new OperatingError({ code: 'peer-unreachable', message: `${via} ${reason}` });
      }
      this.#credentials = reply;
    }
    if (replace !== null) {
      this.#deps.printLine(`replacing the member ${replace.name}, which had this address or name`);
    }
    const request = { ...this.#request, ...this.#credentials, peer, advertise };
    const former = replace?.name ?? null;
    // In a pod, this Node may still be a member from an earlier time as a speaker. That is not
    // known in advance, because the replies to probes do not list speakers. So a pod uses
    // `joinReplacing`, which replaces the old member if the join finds its name or address taken.
    const enter = this.#registry === undefined ? joinHost : joinReplacing;
    await enter({ ...request, role: 'voter', replace: former }, this.#deps);
  }

  /**
   * Refuses to replace a member that has this host's name, if that member still accepts connections
   * at its own address. The leader also refuses to replace a live member, but it takes a member
   * that stalls briefly for dead. `bootstrap` retries again and again, so without this check one
   * attempt would eventually hit such a stall and evict the live member.
   */
  async #refuseDuplicateName({ name, address }: NonNullable<JoinStep['replace']>): Promise<void> {
    const connecting = ownAddressTowards(endpointOf(address), this.#deps.clock);
    if ((await connecting.catch(() => null)) === null) return;
    throw new OperatingError({
      code: 'member-alive',
      message: `${name} is alive at ${address}: give this host another host name or --name`,
    });
  }

  async #wait(reason: string): Promise<void> {
    const { clock, printLine } = this.#deps;
    if (clock.now() >= this.#deadline) {
      throw new OperatingError({ code: 'timeout', message: `bootstrap timed out: ${reason}` });
    }
    printLine(`waiting: ${reason}`);
    await sleep(clock, RETRY_MS);
  }
}

function endpointOf(address: string): Endpoint {
  return defined(parseEndpoint(address, DEFAULT_GRPC_PORT), 'a formatted endpoint');
}

function whyForbidden(because: 'vip-seen' | 'no-permission', paths: Paths): string {
  if (because === 'no-permission') {
    const file = createPermission(paths);
    return `the VIP does not answer; on the first host of a new cluster only, create ${file}`;
  }
  return (
    'the VIP has answered before, so this host does not create a cluster; ' +
    `if no cluster exists, delete ${vipSeenMark(paths)}`
  );
}

/**
 * The text to print for an error. Some errors carry a hint that is meant for `holdfast join` and
 * would mislead in `bootstrap`, so that hint is replaced or dropped.
 */
function explain(error: OperatingError): string {
  if (error.code === 'name-taken' || error.code === 'address-taken') {
    return `${error.message}; if that host is gone, run \`holdfast member remove\` on a member`;
  }
  return /^(token-|member-alive)/.test(error.code) ? error.message : error.line;
}
