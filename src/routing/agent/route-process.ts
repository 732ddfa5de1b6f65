/** Runs the process that owns the kernel routes of `announce: route`, and restarts it. */

import { isDeepStrictEqual } from 'node:util';
import { defined } from '../../base/assert.ts';
import type { Clock, Millis } from '../../base/clock.ts';
import type { IpFamily } from '../../base/ip.ts';
import type { Logger } from '../../base/log.ts';
import type { RoutesSpec } from '../../cluster/spec/routing.ts';
import { entryPath } from '../../process/entries.ts';
import { processHost } from '../../process/process-host.ts';
import { Supervisor } from '../../process/supervisor.ts';
import type { BgpRoute } from '../bgp/ports.ts';
import type { FromRouteProcess, ToRouteProcess } from '../kernel/protocol.ts';

const STARTING: FromRouteProcess = { kind: 'failed', reason: 'the route process is starting' };

export interface RouteProcessDeps {
  readonly clock: Clock;
  readonly log: Logger;
  /** The result of {@link RouteProcess.problem} may have changed. */
  readonly onChange: () => void;
}

export class RouteProcess {
  readonly #deps: RouteProcessDeps;
  /** The latest routes of each group, which are sent again when the process is restarted. */
  readonly #routes = new Map<string, ToRouteProcess>();
  readonly #supervisor: Supervisor<ToRouteProcess, FromRouteProcess>;
  #spec: RoutesSpec | null = null;
  #state = STARTING;
  /** The error that the process reported before it exited. */
  #failure: string | null = null;
  /** True while the previous process is exiting, and still owns the TUN device of the routes. */
  #isExiting = false;

  constructor(deps: RouteProcessDeps) {
    this.#deps = deps;
    this.#supervisor = new Supervisor({
      clock: deps.clock,
      host: processHost(entryPath('routes')),
      restart: { firstMs: 100, maxMs: 30_000 },
      onStart: (child) => {
        child.send({ kind: 'start', ...defined(this.#spec, 'the routes spec') });
        for (const message of this.#routes.values()) child.send(message);
      },
      onMessage: (message) => {
        if (message.kind === 'failed') this.#failure = `failed: ${message.reason}`;
        else this.#setState(message);
      },
      onFailure: (reason) => {
        const why = this.#failure ?? reason;
        this.#failure = null;
        deps.log.warn('routes.process-failed', { why });
        this.#setState({ kind: 'failed', reason: `the route process ${why}` });
      },
    });
  }

  /** Restarts the process if the settings have changed. Null ends it, which removes its routes. */
  configure(spec: RoutesSpec | null): void {
    if (isDeepStrictEqual(spec, this.#spec)) return;
    this.#spec = spec;
    this.#state = STARTING;
    this.#failure = null;
    const previous = this.#supervisor.release();
    if (previous !== null) {
      // The next process creates a TUN device of the same name, so it starts only after this one
      // has exited.
      this.#isExiting = true;
      previous.onExit(() => {
        this.#isExiting = false;
        this.#start();
      });
      previous.kill();
    }
    this.#start();
  }

  /** Why no route of this family can be added now, or null. */
  problem(family: IpFamily): string | null {
    if (this.#state.kind === 'failed') return this.#state.reason;
    return this.#state.families.includes(family) ? null : 'IPv6 is disabled for new interfaces';
  }

  setRoutes(group: string, routes: readonly BgpRoute[]): void {
    const addresses = routes.map(({ address }) => address);
    const message: ToRouteProcess = { kind: 'routes', group, addresses };
    this.#routes.set(group, message);
    this.#supervisor.send(message);
  }

  renew(group: string, deadline: Millis): void {
    this.#supervisor.send({ kind: 'renew', group, deadline });
  }

  #start(): void {
    if (this.#spec !== null && !this.#isExiting) this.#supervisor.startAfter(0);
  }

  #setState(state: FromRouteProcess): void {
    this.#state = state;
    this.#deps.onChange();
  }
}
