/**
 * The retry of refused connections on the real kernel. This process is the holder. A client, a pod
 * and a server host are each behind an interface of their own.
 */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { connect, createServer, type Server, type Socket } from 'node:net';
import { after, before, suite, test } from 'node:test';
import { errorCode } from '../../src/base/errors.ts';
import { slotsOf } from '../../src/lb/kernel/slots.ts';
import type { ForwardBackend, ForwardPlan } from '../../src/lb/ports.ts';
import { NftForwarder } from '../../src/linux/nftables/forwarder.ts';
import { type ForwardTable, forwardTable } from '../../src/linux/nftables/forwarding-rules.ts';
import { type HostedPlan, relayTable } from '../../src/linux/relay/rules.ts';
import { patienceMs } from '../lab/harness/clock.ts';
import {
  addNamespace,
  cable,
  enterFreshNamespace,
  enterNamespace,
  forwardPackets,
  inNamespace,
  run,
  waitUntilLocal,
} from './netns.ts';

const SUBNETS = {
  client: { v4: '10.71.0', v6: 'fd71' },
  pod: { v4: '10.72.0', v6: 'fd72' },
  server: { v4: '10.73.0', v6: 'fd73' },
} as const;
const VIPS = { 4: '10.71.0.100', 6: 'fd71::100' } as const;
const HOSTS = {
  local: { 4: '10.73.0.1', 6: 'fd73::1' },
  remote: { 4: '10.73.0.2', 6: 'fd73::2' },
} as const;
const PORTS = { closed: 7001, serving: 7002, resetting: 7003 } as const;

type Place = keyof typeof SUBNETS | 'holder';

interface Case {
  readonly from: Place;
  readonly family: 4 | 6;
  /** Where the backend runs that gets the first SYN. */
  readonly host: keyof typeof HOSTS;
}

const namespaces = new Map<Place, string>();

/** Call once, before {@link retrySuite}. */
export function createRetryNetwork(): void {
  enterFreshNamespace();
  forwardPackets();
  for (const place of ['client', 'pod', 'server'] as const) {
    const [name, subnet] = [addNamespace(place), SUBNETS[place]];
    namespaces.set(place, name);
    cable(place, name, subnet);
    waitUntilLocal(`${subnet.v6}::1`);
    inNamespace(name, () => {
      waitUntilLocal(`${subnet.v6}::2`);
      run(`ip route add default via ${subnet.v4}.1`);
      run(`ip route add default via ${subnet.v6}::1`);
    });
  }
  run(`ip addr add ${VIPS[4]}/32 dev client`);
  run(`ip addr add ${VIPS[6]}/128 dev client nodad preferred_lft 0`);
  waitUntilLocal(VIPS[6]);
  const servers: Server[] = [];
  before(async () => {
    for (const place of ['holder', 'server'] as const) {
      const serve = (socket: Socket): void =>
        void socket.on('error', () => undefined).end('served');
      const reset = (socket: Socket): void =>
        void socket.once('data', () => socket.resetAndDestroy());
      servers.push(await openIn(place, () => createServer(serve).listen(PORTS.serving)));
      servers.push(await openIn(place, () => createServer(reset).listen(PORTS.resetting)));
    }
  });
  after(() => {
    for (const server of servers) server.close();
  });
}

/** Node.js opens a client's socket on the next tick. */
async function openIn<T>(place: Place, open: () => T): Promise<T> {
  const name = namespaces.get(place);
  const leave = name === undefined ? undefined : enterNamespace(name);
  const opened = open();
  await new Promise((resolve) => process.nextTick(resolve));
  leave?.();
  return opened;
}

function casesFrom(...places: readonly Place[]): readonly Case[] {
  return places.flatMap((from) =>
    ([4, 6] as const).flatMap((family) =>
      (['local', 'remote'] as const).map((host) => ({ from, family, host })),
    ),
  );
}

let lastPort = 8_000;

/** A new frontend, whose first SYN goes to the port `first`, and whose second to a server. */
function planOf({ family, host }: Case, first: number, retries: boolean): HostedPlan {
  const backend = (name: string, address: string, port: number): ForwardBackend => {
    return { name, address, port, weight: 1, mode: 'masquerade' };
  };
  const own = { ...backend('a', HOSTS[host][family], first), fresh: true, alive: true };
  const port = ++lastPort;
  return {
    name: `f${port}`,
    address: VIPS[family],
    port,
    protocol: 'tcp',
    scheduler: 'round-robin',
    backends: [own, backend('b', HOSTS.remote[family], PORTS.serving)],
    retries,
    relay: {
      link: 'client',
      leads: true,
      ownFirst: false,
      members: [],
      macs: [],
      own,
      former: null,
    },
  };
}

async function outcomeOf(socket: Socket): Promise<string> {
  try {
    socket.write('hello');
    const [reply] = await once(socket, 'data', { signal: AbortSignal.timeout(patienceMs) });
    return String(reply);
  } catch (error) {
    return errorCode(error) ?? String(error);
  } finally {
    socket.destroy();
  }
}

interface Expectation {
  readonly table: ForwardTable;
  readonly cases: readonly Case[];
  readonly first: keyof typeof PORTS;
  readonly retries: boolean;
  readonly outcome: string;
  /** The refusals that each frontend counts. */
  readonly retried: number;
}

/** All cases run at once, because a retry takes a second. */
async function expect({ table, cases, first, retries, ...expected }: Expectation): Promise<void> {
  const forwarder = new NftForwarder(slotsOf, table);
  const planned = cases.map((each) => [each, planOf(each, PORTS[first], retries)] as const);
  const plans: readonly ForwardPlan[] = planned.map(([, plan]) => plan);
  await forwarder.set(plans);
  const pending: Promise<string>[] = [];
  for (const [{ from }, { address, port }] of planned) {
    await openIn(from, () => pending.push(outcomeOf(connect(port, address))));
  }
  const outcomes = await Promise.all(pending);
  const counts = await forwarder.retried();
  await forwarder.clear();
  const seen = planned.map(([each, { name }], at) => ({
    ...each,
    outcome: outcomes[at],
    retried: counts[name] ?? 0,
  }));
  assert.deepEqual(
    seen,
    cases.map((each) => ({ ...each, ...expected })),
  );
}

/** @param prepare runs before the suite's tests */
export function retrySuite(name: string, prepare = (): void => undefined): void {
  const served = { first: 'closed', retries: true, outcome: 'served', retried: 1 } as const;
  const refused = { first: 'closed', outcome: 'ECONNREFUSED', retried: 0 } as const;
  const everywhere = { table: forwardTable, cases: casesFrom('client', 'holder', 'pod', 'server') };

  suite(name, () => {
    before(prepare);

    test('a refused client reaches the next backend, wherever the two are', () =>
      expect({ ...everywhere, ...served }));

    test('a plan without retries passes the refusal on', () =>
      expect({ ...everywhere, ...refused, retries: false }));

    test('the reset of an established connection arrives', () =>
      expect({
        ...everywhere,
        first: 'resetting',
        retries: true,
        outcome: 'ECONNRESET',
        retried: 0,
      }));

    test('relay retries for the clients on its host', () =>
      expect({ table: relayTable, cases: casesFrom('holder', 'pod'), ...served }));

    test('relay passes on the refusal of a client on the link', () => {
      const cases = casesFrom('client').filter(({ host }) => host === 'local');
      return expect({ table: relayTable, cases, ...refused, retries: true });
    });
  });
}
