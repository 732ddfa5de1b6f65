/**
 * The relay's self-test between a member on a bond of two links and one on a plain interface, in
 * both directions and families.
 */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:net';
import { test } from 'node:test';
import { systemClock } from '../../src/base/clock.ts';
import { prng } from '../../src/base/prng.ts';
import type { ForwardPlan } from '../../src/lb/ports.ts';
import { createRelaySelfTest } from '../../src/linux/relay/self-test.ts';
import {
  addNamespace,
  enterFreshNamespace,
  enterNamespace,
  macOf,
  run,
} from '../conformance/netns.ts';
import { newRelay } from '../conformance/relay-station.ts';
import { until } from '../lab/harness/clock.ts';

const PORT = 6443;
const nets = ['10.83.0.', 'fd83::'];

enterFreshNamespace();

async function on<T>(namespace: string, action: () => T | Promise<T>): Promise<T> {
  const leave = enterNamespace(namespace);
  try {
    return await action();
  } finally {
    leave();
  }
}

/** The outcomes on the bonded host, and on the plain one. */
async function selfTests(mode: string, at: number): Promise<readonly (readonly unknown[])[]> {
  const hosts = [addNamespace(`bonded${at}`), addNamespace(`plain${at}`)] as const;
  run(`ip link add br${at} up type bridge`);
  const plug = (port: string, name: string, namespace: string): string =>
    run(
      `ip link add ${port}${at} up master br${at} type veth peer name ${name} netns ${namespace}`,
    );
  for (const name of ['a', 'b']) plug(`port${name}`, `nic${name}`, hosts[0]);
  plug('portc', 'eth0', hosts[1]);
  await on(hosts[0], () => {
    run(`ip link add eth0 up type bond mode ${mode} miimon 100`);
    for (const name of ['nica', 'nicb']) run(`ip link set ${name} master eth0`);
  });
  const macs: string[] = [];
  for (const [number, host] of hosts.entries()) {
    await on(host, async () => {
      run('sysctl -qw net.ipv6.conf.eth0.accept_dad=0');
      run(`ip addr add ${nets[0]}${number + 1}/24 dev eth0`);
      run(`ip addr add ${nets[1]}${number + 1}/64 dev eth0 nodad`);
      run('ip link set eth0 up');
      macs.push(macOf('eth0'));
      await once(createServer().listen(PORT).unref(), 'listening');
    });
  }
  const plans = nets.map((net): ForwardPlan => {
    const common = { port: PORT, weight: 1, mode: 'masquerade', fresh: true, alive: true } as const;
    const members = [1, 2].map((it) => ({ ...common, name: `n${it}`, address: `${net}${it}` }));
    return {
      name: net,
      address: `${net}100`,
      port: PORT,
      protocol: 'tcp',
      scheduler: 'round-robin',
      backends: members,
      relay: { link: 'eth0', leads: true, ownFirst: false, members, macs },
    };
  });
  const relays = [];
  for (const host of hosts) {
    const relay = await on(host, () => newRelay(false));
    await on(host, () => relay.set(plans));
    relays.push({ host, relay });
  }
  const outcomes: unknown[][] = [];
  for (const [number, { host, relay }] of relays.entries()) {
    const own: unknown[] = [];
    outcomes.push(own);
    await on(host, async () => {
      const selfTest = createRelaySelfTest({ clock: systemClock(), random: prng(at), relay });
      for (const net of nets) {
        const other = { address: `${net}${2 - number}`, port: PORT };
        await until(() => run(`ping -c1 -W5 ${other.address}`), { what: 'a neighbor entry' });
        const way = { kind: 'relay', port: PORT, vip: `${net}100`, link: 'eth0', macs } as const;
        own.push(await selfTest.run(other, way));
      }
      await selfTest.close();
    });
  }
  return outcomes;
}

for (const [at, mode] of ['active-backup', 'balance-alb', 'balance-tlb'].entries()) {
  test(`a member on a bond in mode ${mode}`, async () => {
    const [bonded = [], plain = []] = await selfTests(mode, at);
    if (mode === 'active-backup') {
      assert.deepEqual([...bonded, ...plain], [null, null, null, null]);
      return;
    }
    for (const outcome of bonded)
      assert.match(String(outcome), new RegExp(`eth0 is a ${mode} bond`));
    // The bond chooses a port for each peer, and may choose the one with its own MAC.
    for (const outcome of plain.filter((it) => it !== null))
      assert.match(String(outcome), /answers from .* balance-alb or balance-tlb bond/);
  });
}
