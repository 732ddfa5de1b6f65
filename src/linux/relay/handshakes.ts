/**
 * Reads what the `relay` data path's eBPF program on the holder records about clients' TCP
 * handshakes with each member's backend (handshakes.h).
 */
import type { Millis } from '../../base/clock.ts';
import type { HandshakeDetails, MemberHandshakes, UnansweredHandshake } from '../../lb/ports.ts';
import { deleteFromMap, lookUpMap, readMap, updateMap } from '../bpf/syscall.ts';
import type { Endpoint } from '../netlink/conntrack.ts';
import { monotonicNow } from '../process/clock.ts';
import { backendKey, decodeAddress, endpointKey, HandshakeField, SizeOf } from './layout.ts';
import { MAP_SHAPES, type RelayMaps } from './maps.ts';

/** The port's details, and how many SYNs each unanswered client has sent. */
interface CountedDetails extends HandshakeDetails {
  readonly unanswered: readonly (UnansweredHandshake & { readonly syns: number })[];
}

export interface CountedBackend {
  readonly frontend: Endpoint;
  readonly member: string;
  readonly number: number;
}

interface Counter extends CountedBackend {
  /**
   * When this counter was created. The maps identify members by numbers, which are reused. So a
   * record with this member's number that is older than this time belongs to an earlier member.
   */
  readonly since: Millis;
}

/**
 * The most unanswered handshakes that one read decodes. A SYN flood fills the map, and decoding all
 * of it could keep this thread from renewing the lease in time.
 */
const UNANSWERED_MAX = 256;
/**
 * Unanswered handshakes stay in the map until it is full. Those older than this are skipped, so
 * that they do not use up {@link UNANSWERED_MAX}.
 */
const UNANSWERED_MAX_AGE_MS: Millis = 600_000;

export class Handshakes {
  readonly #maps: RelayMaps;
  readonly #counters = new Map<string, Counter>();

  constructor(maps: RelayMaps) {
    this.#maps = maps;
  }

  /** Keeps counters for exactly these backends. */
  set(backends: readonly CountedBackend[]): void {
    const wanted = new Map(backends.map((each) => [idOf(each), each]));
    for (const [id, { frontend, number }] of this.#counters) {
      if (wanted.has(id)) continue;
      deleteFromMap(this.#maps.counters, backendKey(frontend, number));
      this.#counters.delete(id);
    }
    for (const [id, backend] of wanted) {
      if (this.#counters.has(id)) continue;
      const zero = Buffer.alloc(SizeOf.handshakeCounters);
      updateMap(this.#maps.counters, backendKey(backend.frontend, backend.number), zero);
      this.#counters.set(id, { ...backend, since: monotonicNow() });
    }
  }

  counts(frontend: Endpoint): readonly MemberHandshakes[] {
    const value = Buffer.alloc(SizeOf.handshakeCounters);
    return this.#countersOf(frontend).map(({ member, number }) => {
      lookUpMap(this.#maps.counters, backendKey(frontend, number), value);
      const started = Math.max(0, Number(value.readBigInt64LE(0)));
      return { member, started, completed: Number(value.readBigInt64LE(8)) };
    });
  }

  details(frontend: Endpoint): CountedDetails {
    const prefix = endpointKey(frontend);
    const counters = this.#countersOf(frontend);
    const memberOf = (key: Buffer, number: number, at: Millis): string | undefined =>
      prefix.compare(key, 0, prefix.length) === 0
        ? counters.find((each) => each.number === number && each.since <= at)?.member
        : undefined;
    const oldest = monotonicNow() - UNANSWERED_MAX_AGE_MS;
    let kept = 0;
    const pending = readMap(this.#maps.pending, MAP_SHAPES.pending, (values, at) => {
      if (kept === UNANSWERED_MAX || values.readUInt32LE(at + HandshakeField.syns) < 2)
        return false;
      if (readTime(values, at + HandshakeField.lastSynNs) < oldest) return false;
      kept++;
      return true;
    });
    const answers = readMap(this.#maps.answered, MAP_SHAPES.answered);
    const now = monotonicNow();

    const unanswered = pending.flatMap(([key, value]) => {
      const syns = value.readUInt32LE(HandshakeField.syns);
      const first = readTime(value, HandshakeField.firstSynNs);
      const last = readTime(value, HandshakeField.lastSynNs);
      const member = memberOf(key, value.readUInt32LE(HandshakeField.member), last);
      if (member === undefined) return [];
      const client = decodeAddress(key, SizeOf.frontendKey);
      return [{ client, member, syns, firstAgoMs: now - first, lastAgoMs: now - last }];
    });
    const answered = answers.flatMap(([key, value]) => {
      const at = readTime(value, 0);
      const member = memberOf(key, key.readUInt32LE(SizeOf.frontendKey), at);
      if (member === undefined) return [];
      return [{ client: decodeAddress(key, SizeOf.backendKey), member, agoMs: now - at }];
    });
    return { unanswered, answered };
  }

  #countersOf({ address, port }: Endpoint): readonly Counter[] {
    return [...this.#counters.values()].filter(
      ({ frontend }) => frontend.address === address && frontend.port === port,
    );
  }
}

function idOf({ frontend, member, number }: CountedBackend): string {
  return `${frontend.address} ${frontend.port} ${member} ${number}`;
}

function readTime(value: Buffer, offset: number): Millis {
  return Number(value.readBigUInt64LE(offset)) / 1e6;
}
