/** Runs the product's Service controller inside the simulated agent, not as a child process. */
import type { Clock, Millis } from '../../../src/base/clock.ts';
import type { FormerAddress } from '../../../src/cluster/state/former-addresses.ts';
import type { Allocation } from '../../../src/cluster/state/services.ts';
import type { ControllerProcessDeps } from '../../../src/services/agent/controller-process.ts';
import type { RunningController, Tokens } from '../../../src/services/agent/kubernetes.ts';
import type { Api } from '../../../src/services/controller/client.ts';
import { Controller } from '../../../src/services/controller/controller.ts';
import type { ControllerConfig } from '../../../src/services/controller/protocol.ts';
// The controller imports this on demand. Loading it then would take real time.
import '../../../src/services/resources/plan.ts';

const START_MS: Millis = 500;

/** Every voter has the token, and it never expires. */
export const tokens: Tokens = {
  tokenOf: () => 'token',
  provide: () => ({ token: 'token' }),
  hasProbeToken: () => false,
  probeFiles: () => null,
  onProbeFiles: () => undefined,
  set: () => undefined,
  update: () => undefined,
  stop: () => undefined,
};

/** As in the child process, the controller has a copy of the state, which `sync` updates. */
export function startController(
  deps: ControllerProcessDeps,
  connect: (clock: Clock) => Api & { close(): void },
): RunningController {
  let phase: 'starting' | 'running' | 'stopped' = 'starting';
  const clock: Clock = {
    now: () => deps.clock.now(),
    wallNow: () => deps.clock.wallNow(),
    after: (delayMs, callback) =>
      deps.clock.after(delayMs, () => phase === 'stopped' || callback()),
  };
  const [allocations, owners] = [new Map<string, Allocation>(), new Map<string, string>()];
  let copy: { config: ControllerConfig; former: readonly FormerAddress[] } | null = null;
  let seen: readonly unknown[] = [];
  const controller = new Controller({
    ...deps,
    clock,
    allocations,
    owners,
    config: () => copy?.config as ControllerConfig,
    former: () => copy?.former ?? [],
    connect: () => connect(clock),
    commit: (change) => deps.commit(change).finally(sync),
  });

  function sync(): void {
    const config = phase === 'running' ? deps.config() : null;
    if (config === null) return;
    const current = [deps.allocations(), deps.assignments(), deps.former(), JSON.stringify(config)];
    if (current.every((it, at) => it === seen[at])) return;
    seen = current;
    allocations.clear();
    owners.clear();
    for (const [address, allocation] of deps.allocations()) allocations.set(address, allocation);
    for (const [address, { owner }] of deps.assignments()) owners.set(address, owner);
    const isFirst = copy === null;
    copy = { config, former: deps.former() ?? [] };
    if (isFirst) void controller.run();
    controller.wake();
  }

  clock.after(START_MS, () => {
    phase = 'running';
    sync();
  });
  return {
    pid: null,
    sync,
    get report() {
      return controller.report();
    },
    describe: async (name) => controller.describe(name),
    withdraw: () => Promise.reject(new Error('the simulator never disconnects from Kubernetes')),
    resume: () => undefined,
    stop() {
      phase = 'stopped';
    },
  };
}
