/**
 * Before an agent takes part, it plays the hand-over of the VIP between three nodes in memory. The
 * engine knows the code then: the first election and claim of a process took 30 ms of a processor,
 * the tenth takes 8, and most processes have only one, for which all clients wait.
 *
 * Everything but the edges is real: members, codec, log lines. Disk, network and kernel are in
 * memory, and nothing leaves this folder.
 */
import { setImmediate as nextTurn } from 'node:timers/promises';
import { describeError } from '../../base/errors.ts';
import { createLogger, type Logger, type LogOptions } from '../../base/log.ts';
import { prng } from '../../base/prng.ts';
import type { LogStorage } from '../../cluster/ports.ts';
import { defaultSpec } from '../../cluster/spec/document.ts';
import { encodeState } from '../../cluster/state/codec.ts';
import { emptyState, formatVersion, type Member } from '../../cluster/state/state.ts';
import type { Message } from '../../raft/message.ts';
import { emptyConfig, emptyHardState, type NodeId, type Snapshot } from '../../raft/types.ts';
import { decodeMessage, encodeMessage } from '../../rpc/raft/codec.ts';
import { LogImage } from '../../storage/log-image.ts';
import { ClusterMember } from '../cluster-member.ts';
import { inMemoryHost, ManualClock } from './in-memory-host.ts';

/** What more of them gain is less than what they cost at each start: 10 ms. */
const HAND_OVERS = 5;
/** Of the clock in here; where something waits for longer, there is a fault. */
const PATIENCE_MS = 10_000;
const STEP_MS = 10;

/** Of the documentation's networks; each member is called by its own. */
const PLAYERS = ['192.0.2.1', '192.0.2.2', '192.0.2.3'] as const;
const VIP = '192.0.2.100';

/**
 * Plays; a play that goes wrong is told and keeps nobody from taking part.
 *
 * @param options of the log, whose lines are made as they would be, and thrown away
 * @param look reads of this host what a claim reads
 */
export async function warmUp(options: LogOptions, log: Logger, look: () => void): Promise<void> {
  try {
    const stage = new Stage(options);
    let holder = await stage.holder(null);
    for (let each = 0; each < HAND_OVERS; each++) {
      look();
      // Together, so that neither fails while nobody waits for it.
      [holder] = await Promise.all([stage.holder(holder), holder.node.transfer(null)]);
    }
    await stage.close();
  } catch (error) {
    log.warn('agent.not-rehearsed', { why: describeError(error) });
  }
}

class Stage {
  readonly #clock = new ManualClock();
  readonly #members: ReadonlyMap<NodeId, ClusterMember>;
  #posted: Message[] = [];
  #failure: unknown = null;

  constructor(options: LogOptions) {
    this.#members = new Map(PLAYERS.map((address) => [address, this.#member(address, options)]));
    for (const member of this.#members.values()) {
      member.clean();
      member.start();
    }
  }

  /** Lets the play go on until somebody else than `former` holds the VIP. */
  async holder(former: ClusterMember | null): Promise<ClusterMember> {
    for (let passedMs = 0; passedMs < PATIENCE_MS; passedMs += STEP_MS) {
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
      member.stopLooking();
    }
  }

  /** All that is under way, and all that it calls forth. */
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

/** What is written is there at once, and is durable a turn later. */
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
    isFull: () => false,
    close: () => Promise.resolve(),
  };
}

function firstSnapshot(): Snapshot {
  const index = 1;
  const members = PLAYERS.map(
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
      formatVersion,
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
    meta: { index, term: 1, config: { ...emptyConfig, voters: [...PLAYERS] } },
    data: encodeState({ ...emptyState, clusterId: 'warm-up', spec, members }),
  };
}
