/**
 * The process that owns the kernel routes of VIPs with `announce: route`. These routes must not
 * outlive their lease or grant, but Linux has no expiry for IPv4 routes. So if the agent hangs,
 * this process removes them at their deadline. If this process hangs too, a kernel timer kills it.
 * The routes point to a TUN device that the kernel removes when this process ends, and they
 * disappear with the device.
 */

import { type Millis, systemClock, type Timer } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import { RouteDevice } from '../../linux/netlink/routes.ts';
import { rawNow } from '../../linux/process/clock.ts';
import { createKillTimer } from '../../linux/process/kill-timer.ts';
import { takeRaisedPriority } from '../../linux/process/priority.ts';
import { ignoreStopSignals, parentChannel } from '../../process/parent.ts';
import { LeasedRoutes } from './leased-routes.ts';
import type { FromRouteProcess, ToRouteProcess } from './protocol.ts';

/** How late this process may be before it counts as hung. */
const KILL_GRACE_MS: Millis = 2_000;

// At normal priority on a busy host, adding a thousand routes takes so long that the kernel timer
// would kill this process.
takeRaisedPriority();

const parent = parentChannel<ToRouteProcess, FromRouteProcess>();
const clock = systemClock(rawNow);
const killAfter = createKillTimer();
let routes: LeasedRoutes | null = null;
let timer: Timer | null = null;
let isScheduled = false;

/**
 * Updates the routes only after the pending messages have been read. If a timer fires late, a
 * renewal that is already waiting then still saves its routes from being removed.
 */
function reconcileSoon(): void {
  if (isScheduled) return;
  isScheduled = true;
  setImmediate(() => {
    isScheduled = false;
    if (routes === null) return;
    const delayMs = Math.max(0, routes.reconcile(clock.now()) - clock.now());
    killAfter(delayMs + KILL_GRACE_MS);
    timer?.cancel();
    timer = clock.after(delayMs, reconcileSoon);
  });
}

process.on('disconnect', () => {
  routes?.reconcile(Number.POSITIVE_INFINITY);
  process.exit(0);
});
ignoreStopSignals();
process.on('uncaughtException', (error) =>
  parent.send({ kind: 'failed', reason: describeError(error) }, () => process.exit(1)),
);
parent.onMessage((message) => {
  if (message.kind === 'start') {
    const device = new RouteDevice(message);
    routes = new LeasedRoutes(device);
    parent.send({ kind: 'ready', families: device.families() });
  } else if (message.kind === 'routes') routes?.set(message.group, message.addresses);
  else routes?.renew(message.group, message.deadline);
  reconcileSoon();
});
