/**
 * A fake host with a clock, a link, an address table and a fence. The agent rehearses elections on
 * it at startup, to warm up the JIT compiler (warm-up.ts).
 */
import type { Clock, Millis, Timer } from '../../base/clock.ts';
import type { AgentConfig } from '../../config/agent-config.ts';
import type { HostFence } from '../../linux/fence/host-fence.ts';
import type {
  AddressTable,
  AnnounceLink,
  ClaimSource,
  Link,
  VipPlacement,
} from '../../vip/ports.ts';

/** A clock whose time moves only when `advance` is called. */
export class ManualClock implements Clock {
  #now: Millis = 0;
  #pending: { readonly at: Millis; readonly callback: () => void }[] = [];

  now(): Millis {
    return this.#now;
  }

  wallNow(): Millis {
    return this.#now;
  }

  after(delayMs: Millis, callback: () => void): Timer {
    const entry = { at: this.#now + Math.max(0, delayMs), callback };
    this.#pending.push(entry);
    return {
      cancel: () => {
        this.#pending = this.#pending.filter((other) => other !== entry);
      },
    };
  }

  /** Advances the time and fires the timers that are due, in order. */
  advance(byMs: Millis): void {
    this.#now += byMs;
    const due = this.#pending.filter(({ at }) => at <= this.#now);
    this.#pending = this.#pending.filter(({ at }) => at > this.#now);
    for (const { callback } of due.sort((left, right) => left.at - right.at)) callback();
  }
}

export interface InMemoryHost {
  readonly table: AddressTable;
  readonly fence: HostFence;
  readonly link: AnnounceLink;
  readonly source: ClaimSource;
  readonly config: Pick<AgentConfig, 'interface' | 'interfaces'>;
}

/**
 * Creates a fake host with one interface.
 * @param address the address of that interface, which must be in the VIP's subnet
 */
export function inMemoryHost(address: string): InMemoryHost {
  let ours: readonly VipPlacement[] = [];
  const eth0: Link = {
    index: 2,
    name: 'eth0',
    mac: '02:00:00:00:00:01',
    up: true,
    loopback: false,
    addresses: [{ address, prefixLength: 24 }],
    carrierChanges: 0,
    carriers: [],
    defaultRouteOf: [],
  };
  return {
    table: {
      links: () => [eth0],
      put: (vips) => {
        ours = [...ours, ...vips];
        return new Map();
      },
      remove: (addresses) => {
        ours = ours.filter((vip) => !addresses.includes(vip.address));
      },
      ours: () => [...ours],
      defaultRoute: () => null,
      watch: () => ({ close: () => undefined }),
    },
    fence: {
      kind: 'paper',
      arm: () => undefined,
      open: () => undefined,
      shut: () => undefined,
      intact: () => true,
      disarm: () => undefined,
      installed: () => [],
      drops: () => null,
      problem: () => null,
      gaps: () => [],
    },
    link: {
      send: () => ({ ok: true }),
      probe: async (_name, { onRepliesRead }) => {
        onRepliesRead?.();
        return new Map();
      },
    },
    source: { listen: () => undefined, forget: () => undefined, close: () => undefined },
    config: { interface: null, interfaces: {} },
  };
}
