/**
 * Warms up the JIT compiler at startup, by passing the leadership around between three in-memory
 * nodes. A process needs 30 ms of CPU time for its first election and claim, but only 8 ms for its
 * tenth. Without the warm-up, clients would wait for the slow first one in a real failover.
 *
 * The members, the codec and the logger are real. The disk, the network and the kernel are fakes.
 */
import { setImmediate as nextTurn } from 'node:timers/promises';
import { describeError } from '../../base/errors.ts';
import { createLogger, type Logger, type LogOptions } from '../../base/log.ts';
import { prng } from '../../base/prng.ts';
import type { LogStorage } from '../../cluster/ports.ts';
import { defaultSpec } from '../../cluster/spec/document.ts';
import { encodeState } from '../../cluster/state/codec.ts';
import { emptyState, FORMAT_VERSION, type Member } from '../../cluster/state/state.ts';
import type { Message } from '../../raft/message.ts';
import { emptyConfig, emptyHardState, type NodeId, type Snapshot } from '../../raft/types.ts';
import { decodeMessage, encodeMessage } from '../../rpc/raft/codec.ts';
import { LogImage } from '../../storage/log-image.ts';
import { ClusterMember } from '../cluster-member.ts';
import { inMemoryHost, ManualClock } from './in-memory-host.ts';

/**
 * How many times the leadership is passed on. Each handover adds 10 ms to the startup. A further
 * one would speed up a real failover by less than that.
 */
const HAND_OVERS = 5;
/** How long the warm-up waits for a holder, in simulated time. */
const TIMEOUT_MS = 10_000;
const STEP_MS = 10;

/** Documentation addresses (RFC 5737), which are also the members' names. */
const NODES = ['192.0.2.1', '192.0.2.2', '192.0.2.3'] as const;
const VIP = '192.0.2.100';

/**
 * Runs the warm-up. A failure is logged and does not prevent the startup.
 *
 * @param options the fake members format their log lines with these options, and discard the lines
 * @param readHost makes the system calls with which a real claim reads the host's interfaces, so
 *   that this code is warmed up too
 */
export async function warmUp(
  options: LogOptions,
  log: Logger,
  readHost: () => void,
): Promise<void> {
  try {
    const cluster = new InMemoryCluster(options);
    let holder = await cluster.holder(null);
    for (let each = 0; each < HAND_OVERS; each++) {
      readHost();
      // Both promises are awaited together. If they were awaited in turn, the second could reject
      // without a handler.
      [holder] = await Promise.all([cluster.holder(holder), holder.node.transfer(null)]);
    }
    await cluster.close();
  } catch (error) {
    log.warn('agent.not-rehearsed', { why: describeError(error) });
  }
}

class InMemoryCluster {
  readonly #clock = new ManualClock();
  readonly #members: ReadonlyMap<NodeId, ClusterMember>;
  #posted: Message[] = [];
  #failure: unknown = null;

  constructor(options: LogOptions) {
    this.#members = new Map(NODES.map((address) => [address, this.#member(address, options)]));
    for (const member of this.#members.values()) {
      member.clean();
      member.start();
    }
  }

  /** Runs until a member other than `former` holds the VIP. */
  async holder(former: ClusterMember | null): Promise<ClusterMember> {
    for (let passedMs = 0; passedMs < TIMEOUT_MS; passedMs += STEP_MS) {
      const others = [...this.#members.values()].filter((member) => member !== former);
      const found = others.find((member) => member.vips.vip.holds(VIP));
      if (found !== undefined) return found;
      await this.#deliver();
      if (this.#failure !== null) throw this.#failure;
      this.#clock.advance(STEP_MS);
    }
    throw new Error('no member acquired the VIP');
  }

  async close(): Promise<void> {
    await this.#deliver();
    for (const member of this.#members.values()) {
      member.vips.retire();
      member.stopMonitoring();
    }
  }

  /** Delivers messages until none is left. */
  async #deliver(): Promise<void> {
    do {
      const posted = this.#posted;
      this.#posted = [];
      for (const message of posted) this.#receive(message);
      await nextTurn();
    } while (this.#posted.length > 0);
  }

  #receive(message: Message): void {
    if (message.type === 'snapshot') return;
    const received = decodeMessage(encodeMessage(message), message);
    if (!('invalid' in received)) this.#members.get(message.to)?.node.receive(received);
  }

  #member(address: string, options: LogOptions): ClusterMember {
    return new ClusterMember({
      ...inMemoryHost(address),
      options: { selfId: address },
      clock: this.#clock,
      log: createLogger({ ...options, write: () => undefined }).child({ node: address }),
      storage: inMemoryStorage(),
      rng: prng(Number(address.at(-1))),
      transport: { send: (message) => this.#posted.push(message), setPeers: () => undefined },
      balance: () => undefined,
      afterTurn: (callback) => callback(),
      yieldToIo: (callback) => callback(),
      onFatal: (error) => {
        this.#failure ??= error;
      },
    });
  }
}

/** Writes are visible at once and resolve asynchronously. */
function inMemoryStorage(): LogStorage {
  const first = firstSnapshot();
  const { index, term } = first.meta;
  const image = new LogImage({ ...emptyHardState, term, commit: index }, first);
  return {
    initialState: () => image.initialState(),
    entries: (low, high, maxBytes) => image.entries(low, high, maxBytes),
    term: (at) => image.term(at),
    firstIndex: () => image.firstIndex(),
    lastIndex: () => image.lastIndex(),
    snapshot: () => image.snapshot(),
    append: async (batch) => void image.change(batch),
    compact: async (snapshot) => void image.compact(snapshot),
    writeProblem: () => null,
    close: () => Promise.resolve(),
  };
}

function firstSnapshot(): Snapshot {
  const index = 1;
  const members = NODES.map(
    (id): Member => ({
      id,
      name: id,
      address: `${id}:7443`,
      publicKeyHash: id,
      version: '',
      certExpires: '',
      role: 'voter',
      joinsAs: 'voter',
      priority: 0,
      draining: false,
      formatVersion: FORMAT_VERSION,
      macs: [],
      joinedIndex: index,
    }),
  );
  const spec = defaultSpec({
    vips: [{ address: VIP, interface: null }],
    vipPort: 6443,
    backendPort: 6443,
    frontends: [],
  });
  return {
    meta: { index, term: 1, config: { ...emptyConfig, voters: [...NODES] } },
    data: encodeState({ ...emptyState, clusterId: 'warm-up', spec, members }),
  };
}
