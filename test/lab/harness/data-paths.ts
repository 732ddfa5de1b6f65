/**
 * One VIP with a port for each data path, all with the same API servers, so a scenario tests every
 * path at once. Three hosts are members. n4 is a non-member backend, whose faults do not affect the
 * cluster.
 */
import { statusOf } from './agent-view.ts';
import { apiServerPort } from './api-server.ts';
import { monotonicMs, until } from './clock.ts';
import type { Host } from './host.ts';
import type { TrafficConfig, TrafficReport } from './programs/traffic-child.ts';
import type { Scene, SceneOptions } from './scene.ts';
import { changeSpec } from './spec.ts';
import { perServer, type Traffic } from './traffic.ts';

export type LabDataPath = 'proxy' | 'nftables';

export interface Port {
  /** Also the name of the frontend. */
  readonly dataPath: LabDataPath;
  readonly port: number;
}

export const ports: readonly Port[] = [
  { dataPath: 'proxy', port: apiServerPort },
  { dataPath: 'nftables', port: apiServerPort + 1 },
];

/** Half a second, so that many scenarios fit in a minute. The rest are the defaults. */
export const probing = { intervalMs: 500, timeoutMs: 500, rise: 2, fall: 2 };

/** The host that is only a backend. */
export const aside = 'n4';

export const members = ['n1', 'n2', 'n3'] as const;

export const balancedScene: SceneOptions = {
  hosts: 4,
  members: 3,
  prepare: async (scene) => {
    await changeSpec(scene, (spec) => {
      spec.frontends = ports.map((each) => frontendOf(scene, each));
    });
    await allUp(scene);
  },
};

export interface LabFrontend {
  name: string;
  vip: string;
  port: number;
  dataPath: string;
  scheduler: string;
  prefer?: string;
  backends: {
    members?: { port: number };
    static: { address: string; port: number; weight?: number }[];
  };
  healthCheck: object;
}

export function frontendOf(scene: Scene, { dataPath, port }: Port): LabFrontend {
  const { intervalMs, timeoutMs, rise, fall } = probing;
  return {
    name: dataPath,
    vip: scene.lab.vip,
    port,
    dataPath,
    scheduler: 'round-robin',
    backends: {
      members: { port: apiServerPort },
      static: [{ address: scene.lab.host(aside).address, port: apiServerPort }],
    },
    healthCheck: {
      path: `/readyz?${dataPath}`,
      interval: `${intervalMs}ms`,
      timeout: `${timeoutMs}ms`,
      rise,
      fall,
    },
  };
}

/** A backend's name: the member's name, or the non-member's endpoint. */
export function backendName(scene: Scene, host: string): string {
  return host === aside ? `${scene.lab.host(aside).address}:${apiServerPort}` : host;
}

type States = Readonly<Record<string, string>>;

/** `host frontend backend` → state, as the status of each of `hosts` has it. */
export async function statesOn(hosts: readonly Host[]): Promise<States> {
  const lines = await Promise.all(
    hosts.map(async (host) => {
      const { frontends } = await statusOf(host);
      return frontends.flatMap(({ name, backends }) =>
        backends.map((each): [string, string] => [
          `${host.name} ${name} ${each.name}`,
          String(each.state),
        ]),
      );
    }),
  );
  return Object.fromEntries(lines.flat());
}

/**
 * Waits until every member says that the `wanted` backends (by host) are in these states, and all
 * others up, on every path.
 */
export async function waitForStates(scene: Scene, wanted: States, hosts?: readonly Host[]) {
  let odd: readonly string[] = ['nothing was looked at'];
  const states = new Map(
    Object.entries(wanted).map(([host, state]) => [backendName(scene, host), state]),
  );
  await until(
    async () => {
      const seen = Object.entries(await statesOn(hosts ?? scene.cluster.running()));
      odd = seen
        .filter(([key, state]) => state !== (states.get(key.split(' ')[2] ?? '') ?? 'up'))
        .map((each) => each.join(' is '));
      return odd.length === 0;
    },
    { everyMs: 100, what: `backends in the states ${JSON.stringify(wanted)}`, saw: () => odd },
  );
}

/** Waits until every member has every backend up, and the holder uses the requested paths. */
export async function allUp(scene: Scene): Promise<void> {
  await waitForStates(scene, {});
  await waitForPaths(scene, Object.fromEntries(ports.map(({ dataPath }) => [dataPath, dataPath])));
}

/** Waits until the holder has exactly these frontends, on the given data paths. */
export async function waitForPaths(
  scene: Scene,
  wanted: Readonly<Record<string, string>>,
): Promise<void> {
  const holder = await scene.holder();
  let seen: readonly string[] = [];
  await until(
    async () => {
      const { frontends } = await statusOf(holder);
      seen = frontends.map((each) => `${each.name} by ${each.dataPath} (${each.dataPathReason})`);
      return (
        frontends.length === Object.keys(wanted).length &&
        frontends.every(({ name, dataPath }) => dataPath === wanted[name])
      );
    },
    { everyMs: 100, what: `the data paths ${JSON.stringify(wanted)}`, saw: () => seen },
  );
}

/** Does the same on every path at once; an error names the paths that failed. */
export async function onEachPath<T>(play: (port: Port) => Promise<T>): Promise<readonly T[]> {
  const outcomes = await Promise.allSettled(ports.map(play));
  const failures = outcomes.flatMap((outcome, at) => {
    if (outcome.status === 'fulfilled') return [];
    const { reason } = outcome;
    const message = reason instanceof Error ? reason.message : String(reason);
    return [`by ${ports[at]?.dataPath}: ${message}`];
  });
  if (failures.length > 0) throw new Error(failures.join('\n'));
  return outcomes.flatMap((outcome) => (outcome.status === 'fulfilled' ? [outcome.value] : []));
}

/** The distinct outcomes of the next hundred connections: servers and errors. */
async function hundredOutcomes(traffic: Traffic): Promise<readonly string[]> {
  const since = monotonicMs();
  const ended = await until(
    async () => {
      const { successes, failures, openSince } = await traffic.report();
      const begun = [...successes, ...failures]
        .filter(({ started }) => started >= since)
        .toSorted((a, b) => a.started - b.started)
        .slice(0, 100);
      const last = begun[99]?.started;
      // One that hangs has no outcome yet, while those after it have.
      const isWhole = last !== undefined && !openSince.some((at) => at >= since && at <= last);
      return isWhole ? begun : undefined;
    },
    { everyMs: 200, what: 'a hundred connections' },
  );
  return [...new Set(ended.map((each) => ('server' in each ? each.server : each.reason)))].sort();
}

/** A client of every path. */
export class Clients {
  readonly #traffics: ReadonlyMap<Port, Traffic>;

  private constructor(traffics: ReadonlyMap<Port, Traffic>) {
    this.#traffics = traffics;
  }

  /** By default a connection every 10 ms. */
  static async start(scene: Scene, options: Partial<TrafficConfig> = {}): Promise<Clients> {
    const traffics = await onEachPath(async (each): Promise<[Port, Traffic]> => {
      const { port } = each;
      return [each, await scene.traffic({ everyMs: 10, port, ...options })];
    });
    return new Clients(new Map(traffics));
  }

  async forget(): Promise<void> {
    await Promise.all([...this.#traffics.values()].map((traffic) => traffic.forget()));
  }

  /** Waits until each client, on every path, has a hundred answers in a row from exactly these. */
  async servedBy(wanted: readonly string[]): Promise<void> {
    await onEachPath(async (port) => {
      const traffic = this.#of(port);
      let seen: readonly string[] = [];
      const inARow = async (): Promise<boolean> => {
        seen = await hundredOutcomes(traffic);
        return seen.join() === wanted.toSorted().join();
      };
      await until(inARow, { what: `answers from ${wanted.join()}`, saw: () => seen });
    });
  }

  /** Waits until each client has this many open streams again. */
  async streamsStand(count: number): Promise<void> {
    await onEachPath(async (port) => {
      const traffic = this.#of(port);
      const stand = async (): Promise<boolean> => (await traffic.report()).openStreams === count;
      await until(stand, { everyMs: 200, what: `${count} streams` });
    });
  }

  /** Waits until no stream is served by `server` any more. */
  async streamsLeave(server: string): Promise<void> {
    await onEachPath(async (port) => {
      const traffic = this.#of(port);
      const areGone = async (): Promise<boolean> =>
        !(await traffic.report()).streamServers.includes(server);
      await until(areGone, { everyMs: 200, what: `every stream to leave ${server}` });
    });
  }

  /** Checks each client's report. */
  async look(judge: (report: TrafficReport, dataPath: LabDataPath) => void): Promise<void> {
    await onEachPath(async (port) => judge(await this.#of(port).report(), port.dataPath));
  }

  /** Also stops the clients, even if the check fails. */
  async stop(judge: (report: TrafficReport, dataPath: LabDataPath) => void): Promise<void> {
    const reports = new Map(
      await onEachPath(async (port) => [port, await this.#of(port).stop()] as const),
    );
    await onEachPath(async (port) => {
      const report = reports.get(port);
      if (report !== undefined) judge(report, port.dataPath);
    });
  }

  #of(port: Port): Traffic {
    const traffic = this.#traffics.get(port);
    if (traffic === undefined) throw new Error(`no client of ${port.dataPath}`);
    return traffic;
  }
}

/** The servers that replied, sorted by name. */
export function servers(report: TrafficReport): readonly string[] {
  return [...perServer(report).keys()].sort();
}
