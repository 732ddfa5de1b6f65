/** The relay of a host that never holds the VIP, controlled over its station's channel. */
import { silentLogger } from '../../src/base/log.ts';
import { ordersOf } from '../../src/lb/kernel/orders.ts';
import { slotsOf } from '../../src/lb/kernel/slots.ts';
import type { ForwardBackend, ForwardPlan, IdleLimit } from '../../src/lb/ports.ts';
import { createMap, MapType, updateMap } from '../../src/linux/bpf/syscall.ts';
import { u32 } from '../../src/linux/netlink/message.ts';
import { RelayForwarder } from '../../src/linux/relay/forwarder.ts';
import { RELAY_TABLE } from '../../src/linux/relay/rules.ts';
import { forwardPackets, run } from './netns.ts';

export type RelayRequest =
  | { readonly what: 'set'; readonly plans: readonly ForwardPlan[] }
  /** Stops where the rules would change, and resolves with the error. */
  | { readonly what: 'set without nft'; readonly plans: readonly ForwardPlan[] }
  | { readonly what: 'resetBackend'; readonly plan: ForwardPlan; readonly backend: ForwardBackend }
  | {
      readonly what: 'endIdle';
      readonly plan: ForwardPlan;
      readonly backend: ForwardBackend;
      readonly limit: IdleLimit;
    }
  | { readonly what: 'counts' }
  /** Flushes the rules of a host that forwards packets. */
  | { readonly what: 'lose rules' }
  | { readonly what: 'clear' };

let forwarder: RelayForwarder | null = null;

/** A relay without a fence, whose deadline is set here. */
export function newRelay(isHeld: boolean): RelayForwarder {
  forwardPackets();
  const shape = { keyBytes: 4, valueBytes: 8, maxEntries: 1, name: 'deadline' } as const;
  const cells = createMap({ type: MapType.array, ...shape });
  const farOff = Buffer.alloc(8, 0x7f);
  if (isHeld) updateMap(cells, u32(0), farOff);
  const shares = { slots: slotsOf, orders: ordersOf };
  return new RelayForwarder({ log: silentLogger, cells, carries: () => true, ...shares });
}

export function askRelay(request: RelayRequest): Promise<unknown> {
  forwarder ??= newRelay(false);
  switch (request.what) {
    case 'set':
      return forwarder.set(request.plans);
    case 'set without nft': {
      const { PATH } = process.env;
      process.env.PATH = '/nonexistent';
      return forwarder
        .set(request.plans)
        .catch(String)
        .finally(() => {
          process.env.PATH = PATH;
        });
    }
    case 'resetBackend':
      return forwarder.resetBackend(request.plan, request.backend);
    case 'endIdle':
      return forwarder.endIdle(request.plan, request.backend, request.limit);
    case 'counts':
      return forwarder.counts();
    case 'lose rules':
      return Promise.resolve(run(`nft delete table inet ${RELAY_TABLE}`));
    case 'clear':
      return forwarder.clear();
  }
}
