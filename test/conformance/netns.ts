/**
 * Network namespaces for tests: the test process itself moves into a fresh one, which ends with it,
 * and a named one acts as the neighbor on the other end of a cable.
 */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { closeSync, openSync, readdirSync, writeFileSync } from 'node:fs';
import koffi from 'koffi';
import { EVERY_RIGHT, withRights } from '../../src/linux/process/capabilities.ts';

const CLONE_NEWNET = 0x40000000;

const library = koffi.load(null);
const unshare: (flags: number) => number = library.func('int unshare(int)');
const setNamespace: (fd: number, type: number) => number = library.func('int setns(int, int)');

/** Switching namespaces needs capabilities that the code under test may have dropped. */
function setns(fd: number, type: number): number {
  return withRights(EVERY_RIGHT, () => setNamespace(fd, type));
}

/** Runs a command in the namespace in which the caller is; returns what it printed. */
export function run(command: string): string {
  const [program = '', ...args] = command.split(' ');
  return execFileSync(program, args, { encoding: 'utf8', stdio: ['ignore', 'pipe', 'pipe'] });
}

/** Moves this process, from here on, into a network namespace of its own. */
export function enterFreshNamespace(): void {
  assert.equal(process.getuid?.(), 0, 'this test makes network namespaces and needs root');
  assert.equal(unshare(CLONE_NEWNET), 0, 'could not make a network namespace');
  run('ip link set lo up');
}

/** Has the caller's namespace forward packets, as a node on which an agent runs does. */
export function forwardPackets(): void {
  run('sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1');
  for (const link of readdirSync('/proc/sys/net/ipv4/conf')) {
    writeFileSync(`/proc/sys/net/ipv4/conf/${link}/send_redirects`, '0');
  }
}

/** A namespace with a name; deleted when the process exits, however the test ended. */
export function addNamespace(label: string): string {
  const name = `hfvip-${process.pid}-${label}`;
  run(`ip netns add ${name}`);
  process.once('exit', () => execFileSync('ip', ['netns', 'delete', name]));
  // A runner that gives up on a test ends it by a signal, which by itself runs no exit handler.
  for (const signal of ['SIGTERM', 'SIGINT'] as const) process.once(signal, () => process.exit(1));
  inNamespace(name, () => run('ip link set lo up'));
  return name;
}

/** Moves this thread into the named namespace. Returns a function that moves it back. */
export function enterNamespace(name: string): () => void {
  const home = openSync('/proc/thread-self/ns/net', 'r');
  const there = openSync(`/run/netns/${name}`, 'r');
  assert.equal(setns(there, CLONE_NEWNET), 0);
  closeSync(there);
  return () => {
    assert.equal(setns(home, CLONE_NEWNET), 0);
    closeSync(home);
  };
}

/** Runs `action` with this thread in the named namespace: sockets that it opens stay there. */
export function inNamespace<T>(name: string, action: () => T): T {
  const leave = enterNamespace(name);
  try {
    return action();
  } finally {
    leave();
  }
}

/** A cable from `here` (in this namespace) to `eth0` of the named one, with addresses, both up. */
export function cable(here: string, peer: string, subnet: { v4: string; v6: string }): void {
  run(`ip link add ${here} type veth peer name eth0 netns ${peer}`);
  const ends = [
    [1, here, (command: string) => run(command)],
    [2, 'eth0', (command: string) => inNamespace(peer, () => run(command))],
  ] as const;
  for (const [host, link, act] of ends) {
    act(`ip addr add ${subnet.v4}.${host}/24 dev ${link}`);
    act(`ip addr add ${subnet.v6}::${host}/64 dev ${link} nodad`);
    act(`ip link set ${link} up`);
  }
  // The kernel can take a second to notice the carrier. Until then, that end ignores neighbor
  // solicitations. Its link-local address shows that IPv6 has started.
  for (const [, link, act] of ends) {
    waitForOutput(() => act(`ip -6 addr show dev ${link} scope link`), `IPv6 on ${link}`);
  }
}

/** Blocks until `address` is local. The kernel activates an IPv6 address from a work queue. */
export function waitUntilLocal(address: string): void {
  const family = address.includes(':') ? '-6' : '-4';
  waitForOutput(() => run(`ip ${family} route show table local ${address}`), `local ${address}`);
}

function waitForOutput(ask: () => string, what: string): void {
  const deadline = performance.now() + 60_000;
  while (ask() === '') {
    if (performance.now() > deadline) throw new Error(`timed out waiting for ${what}`);
  }
}

/** The MAC address of a link in the caller's namespace. */
export function macOf(link: string): string {
  return /link\/ether (\S+)/.exec(run(`ip link show ${link}`))?.[1] ?? '';
}
