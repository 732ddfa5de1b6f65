/**
 * A small network in namespaces for whatever forwards: this process is the holder; a client, a
 * member without a server and three backend hosts are on the same LAN, and a pod's subnet is behind
 * the first backend. Every place is a process of its own.
 */
import assert from 'node:assert/strict';
import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { fileURLToPath } from 'node:url';
import type { ForwardBackend, Forwarder } from '../../src/lb/ports.ts';
import type { Answer, ForwarderWorld, OpenConnection, Place } from './forwarder-suite.ts';
import {
  addNamespace,
  enterFreshNamespace,
  forwardPackets,
  inNamespace,
  macOf,
  run,
} from './netns.ts';

const PORT = 6443;
const HOSTS = ['client', 'member', 'b1', 'b2', 'b3'] as const;
const HOLDER_NUMBER = 10;
const NETS = { 4: '10.78.0.', 6: 'fd78::' } as const;
const VIPS = { 4: '10.78.0.100', 6: 'fd78::100' } as const;
/** Thousands of addresses that all belong to the client. */
const CROWD = { 4: '10.79.0.0/16', 6: 'fd79::/64' } as const;
const POD_NET = { 4: '10.80.0.', 6: 'fd80::' } as const;
/** Behind the client, which is its router, on a path with a smaller MTU than all others. */
const FAR_NET = { 4: '10.81.0.', 6: 'fd81::' } as const;
const FAR_MTU = 1_300;
const PREFIX = { 4: 24, 6: 64 } as const;
const FAMILIES = [4, 6] as const;
/** Below the ephemeral port range. */
const FIRST_PORT = 10_240;
const PORTS = 20_480;
const CONNECTIONS_AT_ONCE = 32;
const PATIENCE_MS = 30_000;

type Family = 4 | 6;

type StationOptions = Required<Omit<NetworkOptions, 'portsInTurn'>>;

class Station {
  readonly #child: ChildProcess;
  readonly #waiting = new Map<number, (result: unknown) => void>();
  #lastId = 0;

  constructor(namespace: string | null, options: StationOptions) {
    const settings = [options.atOnce, options.speaks, options.patienceMs].map(String);
    const entry = fileURLToPath(new URL('./forwarder-station.ts', import.meta.url));
    const enter = namespace === null ? [] : ['ip', 'netns', 'exec', namespace];
    const [program = '', ...args] = [...enter, process.execPath, entry, ...settings];
    this.#child = spawn(program, args, { stdio: ['ignore', 'inherit', 'inherit', 'ipc'] });
    this.#child.on('message', ([id, result]: [number, unknown]) => {
      this.#waiting.get(id)?.(result);
      this.#waiting.delete(id);
    });
  }

  do<T>(action: string, argument: unknown): Promise<T> {
    const id = ++this.#lastId;
    this.#child.send([id, action, argument]);
    return new Promise((resolve) => this.#waiting.set(id, resolve as (result: unknown) => void));
  }

  async end(): Promise<void> {
    const ended = once(this.#child, 'exit');
    this.#child.disconnect();
    await ended;
  }
}

export interface NetworkOptions {
  /** Concurrent connections per place. */
  readonly atOnce?: number;
  /** The protocol between clients and servers. */
  readonly speaks?: 'lines' | 'http';
  /** Whether a client that opens many connections does so from one port after the other. */
  readonly portsInTurn?: boolean;
  /** The response timeout. A quarter of it counts as immediate. */
  readonly patienceMs?: number;
}

export interface Network {
  world(family: Family): ForwarderWorld;
  close(): Promise<void>;
}

/** The other places of the network, and the hosts among them in which a forwarder may be. */
export interface Hosts {
  readonly names: readonly string[];
  /** The MAC of a host's uplink. `holder` is this process's own host. */
  macOf(name: string): string;
  do<T>(name: string, action: string, argument: unknown): Promise<T>;
}

/** Moves this process into the holder's namespace, and builds the rest around it. */
export async function createNetwork(
  create: (hosts: Hosts) => Forwarder,
  {
    atOnce = CONNECTIONS_AT_ONCE,
    speaks = 'lines',
    patienceMs = PATIENCE_MS,
    portsInTurn = false,
  }: NetworkOptions = {},
): Promise<Network> {
  const options = { atOnce, speaks, patienceMs };
  enterFreshNamespace();
  const namespaces = buildLan();
  // A forwarder does not turn IP forwarding on.
  forwardPackets();
  const stations = new Map<string, Station>([['holder', new Station(null, options)]]);
  for (const [label, name] of namespaces) stations.set(label, new Station(name, options));
  await Promise.all(
    ['holder', 'b1', 'b2', 'b3'].map((name) =>
      station(stations, name).do('serve', { name, port: PORT }),
    ),
  );
  const forwarder = create({
    names: ['member', 'b1', 'b2', 'b3'],
    macOf: (name) => {
      const namespace = namespaces.get(name);
      return namespace === undefined ? macOf('eth0') : inNamespace(namespace, () => macOf('eth0'));
    },
    do: (name, action, argument) => station(stations, name).do(action, argument),
  });
  return {
    world: (family) => new NamespaceWorld({ family, forwarder, stations, portsInTurn }),
    async close() {
      await forwarder.clear();
      await Promise.all([...stations.values()].map((each) => each.end()));
    },
  };
}

function buildLan(): ReadonlyMap<string, string> {
  const lan = addNamespace('lan');
  inNamespace(lan, () => run('ip link add br0 type bridge'));
  inNamespace(lan, () => run('ip link set br0 up'));
  const namespaces = new Map<string, string>();
  plug(lan, 'holder', null, HOLDER_NUMBER);
  for (const [index, label] of HOSTS.entries()) {
    const name = addNamespace(label);
    namespaces.set(label, name);
    plug(lan, label, name, HOLDER_NUMBER + 1 + index);
  }
  const at = (label: string, command: string): string =>
    inNamespace(namespaces.get(label) ?? '', () => run(command));
  for (const family of FAMILIES) {
    at('client', `ip -${family} route add local ${CROWD[family]} dev lo`);
    const way = `ip -${family} route add ${CROWD[family]} via ${NETS[family]}${numberOf('client')}`;
    run(way);
    for (const label of ['b1', 'b2', 'b3'] as const) at(label, way);
  }
  // A pod's packets leave its host as they are: no translation hides its subnet.
  buildBehind('b1', namespaces, { label: 'pod', nets: POD_NET, mtu: 1_500 });
  buildBehind('client', namespaces, { label: 'far', nets: FAR_NET, mtu: FAR_MTU });
  return namespaces;
}

interface Behind {
  readonly label: string;
  readonly nets: Readonly<Record<Family, string>>;
  /** The MTU of its host's route to it. */
  readonly mtu: number;
}

/** A place in its own subnet, with this host as its gateway. */
function buildBehind(
  hostLabel: 'b1' | 'client',
  namespaces: Map<string, string>,
  { label, nets, mtu }: Behind,
): void {
  const name = addNamespace(label);
  const host = namespaces.get(hostLabel) ?? '';
  const others = ['member', 'b1', 'b2', 'b3'].filter((each) => each !== hostLabel);
  namespaces.set(label, name);
  const link = `${label}0`;
  inNamespace(host, () => run(`ip link add ${link} type veth peer name eth0 netns ${name}`));
  for (const family of FAMILIES) {
    const [net, prefix] = [nets[family], PREFIX[family]];
    const add = (n: number, to: string): string =>
      run(`ip addr add ${net}${n}/${prefix} dev ${to}${family === 6 ? ' nodad' : ''}`);
    inNamespace(host, () => add(1, link));
    inNamespace(name, () => add(2, 'eth0'));
  }
  inNamespace(host, () => {
    run(`ip link set ${link} up`);
    forwardPackets();
  });
  inNamespace(name, () => run('ip link set eth0 up'));
  for (const family of FAMILIES) {
    const [net, prefix] = [nets[family], PREFIX[family]];
    inNamespace(name, () => run(`ip -${family} route add default via ${net}1`));
    // Both ends keep their MTU: a veth silently drops what exceeds the MTU of its peer.
    const narrow = `${net}2 dev ${link} mtu lock ${mtu}`;
    inNamespace(host, () => run(`ip -${family} route add ${narrow}`));
    const gateway = `${NETS[family]}${numberOf(hostLabel)}`;
    const route = `ip -${family} route add ${net}0/${prefix} via ${gateway}`;
    run(route);
    for (const each of others) inNamespace(namespaces.get(each) ?? '', () => run(route));
  }
}

function numberOf(label: (typeof HOSTS)[number]): number {
  return HOLDER_NUMBER + 1 + HOSTS.indexOf(label);
}

/** A cable from the LAN's bridge to eth0 of a namespace, or of this one. */
function plug(lan: string, label: string, name: string | null, number: number): void {
  const act = (command: string): string =>
    name === null ? run(command) : inNamespace(name, () => run(command));
  act(`ip link add eth0 type veth peer name ${label} netns ${lan}`);
  for (const family of FAMILIES) {
    const nodad = family === 6 ? ' nodad' : '';
    act(`ip addr add ${NETS[family]}${number}/${PREFIX[family]} dev eth0${nodad}`);
  }
  act('ip link set eth0 up');
  inNamespace(lan, () => run(`ip link set ${label} master br0 up`));
}

function station(stations: ReadonlyMap<string, Station>, name: string): Station {
  const found = stations.get(name);
  assert.ok(found, name);
  return found;
}

interface WorldDeps {
  readonly family: Family;
  readonly forwarder: Forwarder;
  readonly stations: ReadonlyMap<string, Station>;
  readonly portsInTurn: boolean;
}

class NamespaceWorld implements ForwarderWorld {
  readonly forwarder: Forwarder;
  readonly vip: string;
  readonly port = PORT;
  readonly remote: readonly ForwardBackend[];
  readonly local: ForwardBackend;
  readonly #family: Family;
  readonly #stations: ReadonlyMap<string, Station>;
  readonly #portsInTurn: boolean;
  #connections = 0;

  constructor({ family, forwarder, stations, portsInTurn }: WorldDeps) {
    this.#family = family;
    this.#portsInTurn = portsInTurn;
    this.forwarder = forwarder;
    this.#stations = stations;
    this.vip = VIPS[family];
    const backend = (name: string, number: number): ForwardBackend => ({
      name,
      address: `${NETS[family]}${number}`,
      port: PORT,
      weight: 1,
      mode: 'masquerade',
    });
    this.local = backend('holder', HOLDER_NUMBER);
    this.remote = (['b1', 'b2', 'b3'] as const).map((name) => backend(name, numberOf(name)));
  }

  async moveVip(here: boolean): Promise<void> {
    const lifetime = this.#family === 6 ? ' nodad preferred_lft 0' : '';
    const whole = this.#family === 6 ? 128 : 32;
    const what = here
      ? `add ${this.vip}/${whole} dev eth0${lifetime}`
      : `del ${this.vip}/${whole} dev eth0`;
    run(`ip addr ${what}`);
  }

  ask(from: Place, localPort?: number): Promise<Answer> {
    return this.#at(from).do('ask', { ...this.#target(), ...(localPort && { localPort }) });
  }

  askUdp(from: Place): Promise<Answer> {
    return this.#at(from).do('askUdp', this.#target());
  }

  async tally(from: Place, connections: number): Promise<ReadonlyMap<string, number>> {
    const targets = Array.from({ length: connections }, () =>
      this.#portsInTurn ? { ...this.#target(), localPort: this.#nextPort() } : this.#target(),
    );
    return countBy(await this.#at(from).do<Answer[]>('askMany', targets));
  }

  async crowd(clients: number): Promise<readonly string[]> {
    const targets = Array.from({ length: clients }, (_, index) => ({
      ...this.#target(),
      localAddress:
        this.#family === 4
          ? `10.79.${1 + (index >> 8)}.${index & 255}`
          : `fd79::${(index + 1).toString(16)}`,
    }));
    const answers = await this.#at('client').do<Answer[]>('askMany', targets);
    return answers.map((answer) => ('server' in answer ? answer.server : JSON.stringify(answer)));
  }

  async open(from: Place): Promise<OpenConnection> {
    const at = this.#at(from);
    const { id, server } = await at.do<{ id: number; server: string }>('open', this.#target());
    return {
      server,
      echo: (text) => at.do('echo', { id, text }),
      ended: () => at.do('ended', { id }),
      halfClose: () => at.do('halfClose', { id }),
      close: () => void at.do('close', { id }),
    };
  }

  addressOf(place: 'client'): string {
    return `${NETS[this.#family]}${numberOf(place)}`;
  }

  ownAddress(): string {
    return `${NETS[this.#family]}${HOLDER_NUMBER}`;
  }

  established(server: string): Promise<number> {
    return station(this.#stations, server).do('established', PORT);
  }

  idleSeconds(): number | null {
    const name = '/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_established';
    return Number(readFileSync(name, 'utf8'));
  }

  #at(place: Place): Station {
    return station(this.#stations, place === 'backend' ? 'b1' : place);
  }

  #nextPort(): number {
    return FIRST_PORT + (this.#connections++ % PORTS);
  }

  #target(): { readonly host: string; readonly port: number } {
    return { host: this.vip, port: this.port };
  }
}

function countBy(answers: readonly Answer[]): ReadonlyMap<string, number> {
  const counts = new Map<string, number>();
  for (const answer of answers) {
    const name = 'server' in answer ? answer.server : JSON.stringify(answer);
    counts.set(name.replace(/[\d.]{4,}/, 'some'), (counts.get(name) ?? 0) + 1);
  }
  return counts;
}
