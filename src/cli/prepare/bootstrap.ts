/** What `bootstrap` does: probes the peers and follows `nextStep` until this host is a member. */
import { defined } from '../../base/assert.ts';
import { type Millis, sleep } from '../../base/clock.ts';
import { OperatingError } from '../../base/errors.ts';
import {
  type Action,
  type JoinStep,
  nextStep,
  type PeerState,
  type Round,
  type UnconfiguredPeer,
} from '../../cluster/membership/formation.ts';
import type { AgentConfig } from '../../config/agent-config.ts';
import { type Endpoint, formatEndpoint } from '../../config/endpoint.ts';
import { lockNamespace } from '../../linux/process/netns-lock.ts';
import { systemCrypto } from '../../pki/crypto.ts';
import { callPeer } from '../../rpc/bootstrap/client.ts';
import { listenUnconfigured } from '../../rpc/bootstrap/unconfigured-listener.ts';
import { enterCluster } from './enter.ts';
import { type FoundRequest, foundCluster, originOf, type World } from './found.ts';
import { freeListenHost } from './host.ts';
import { existingNode } from './node-dir.ts';

const retryMs: Millis = 1_000;
/** An unchanged progress line is printed again after this time. */
const repeatMs: Millis = 30_000;

export class Bootstrap {
  readonly #request: FoundRequest;
  readonly #key: string;
  readonly #world: World;
  readonly #deadline: Millis;
  readonly #peers: ReadonlyMap<string, Endpoint>;
  readonly #printedAt = new Map<string, Millis>();
  /** Kept across attempts, so that a host that cannot join does not fill the token table. */
  #credentials: { readonly token: string; readonly caHash: string } | null = null;

  /** @param request its `peers` include this host, and all have the same port */
  constructor(request: FoundRequest, key: string, timeoutMs: Millis, world: World) {
    this.#request = request;
    this.#key = key;
    this.#world = { ...world, say: (line) => this.#isDue(line) && world.say(line) };
    this.#deadline = world.clock.now() + timeoutMs;
    this.#peers = new Map(request.peers.map((peer) => [formatEndpoint(peer), peer]));
  }

  /** @throws OperatingError `timeout`, `port-in-use`, and those of {@link existingNode} */
  async run(): Promise<AgentConfig> {
    const lock = await lockNamespace();
    try {
      for (;;) {
        const node = await existingNode(this.#world.paths);
        if (node !== null) return node.config;
        await this.#attempt(await this.#decide());
      }
    } finally {
      lock.release();
    }
  }

  /** One session: this host answers as unconfigured until it has something to do. */
  async #decide(): Promise<Action> {
    const self = this.#newSession();
    const { port } = defined(this.#request.peers[0], 'a peer');
    const at = { host: await freeListenHost(port), port };
    const listener = await listenUnconfigured(at, self, this.#key, this.#world.clock);
    try {
      for (let previous: Round = new Map(); ; ) {
        const round = await this.#probe();
        const step = nextStep(self, round, previous);
        if (step.kind === 'join' || step.kind === 'create') return step;
        if (step.kind === 'wait') await this.#wait(step.reason);
        previous = round;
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

  async #probe(): Promise<Round> {
    const probes = [...this.#peers].map(async ([address, peer]): Promise<[string, PeerState]> => {
      const reply = await callPeer(peer, 'probe', this.#key, this.#world.clock);
      return [
        address,
        reply.kind === 'token' ? { kind: 'failed', reason: 'sent an invalid reply' } : reply,
      ];
    });
    return new Map(await Promise.all(probes));
  }

  /** Expected failures are retried: at boot, links, DNS and the clock may not be ready yet. */
  async #attempt(action: Action): Promise<void> {
    const advertise = defined(this.#peers.get(action.address), 'a listed peer');
    try {
      if (action.kind === 'join') await this.#join(action, advertise);
      else {
        this.#world.say('all peers are unconfigured: creating the cluster');
        await foundCluster({ ...this.#request, advertise, peers: [] }, this.#world);
      }
    } catch (error) {
      if (!(error instanceof OperatingError)) throw error;
      if (/^(token|ca-hash)-/.test(error.code)) this.#credentials = null;
      await this.#wait(explain(error));
    }
  }

  async #join({ via, replace }: JoinStep, advertise: Endpoint): Promise<void> {
    const peer = defined(this.#peers.get(via), 'a listed peer');
    if (this.#credentials === null) {
      const reply = await callPeer(peer, 'token', this.#key, this.#world.clock);
      if (reply.kind !== 'token') {
        const reason = reply.kind === 'failed' ? reply.reason : 'is no longer a member';
        throw new OperatingError({ code: 'peer-unreachable', message: `${via} ${reason}` });
      }
      this.#credentials = reply;
    }
    if (replace !== null)
      this.#world.say(`replacing the member ${replace}, which had this address`);
    const request = { ...this.#request, ...this.#credentials, peer, advertise, replace };
    await enterCluster({ ...request, role: 'voter' }, this.#world);
  }

  async #wait(reason: string): Promise<void> {
    const { clock, say } = this.#world;
    if (clock.now() >= this.#deadline) {
      throw new OperatingError({ code: 'timeout', message: `bootstrap timed out: ${reason}` });
    }
    say(`waiting: ${reason}`);
    await sleep(clock, retryMs);
  }

  #isDue(line: string): boolean {
    const now = this.#world.clock.now();
    for (const [each, at] of this.#printedAt)
      if (now - at >= repeatMs) this.#printedAt.delete(each);
    if (this.#printedAt.has(line)) return false;
    this.#printedAt.set(line, now);
    return true;
  }
}

/** Replaces the hints of `join` that do not apply here. */
function explain(error: OperatingError): string {
  if (error.code === 'name-taken' || error.code === 'address-taken') {
    return `${error.message}; if that host is gone, run \`holdfast member remove\` on a member`;
  }
  return /^(token-|member-alive)/.test(error.code) ? error.message : error.line;
}
