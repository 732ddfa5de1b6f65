/** The relay's self-test with real packets: it fails wherever a client would. Needs root. */
import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { fileURLToPath } from 'node:url';
import { defined } from '../../src/base/assert.ts';
import { systemClock } from '../../src/base/clock.ts';
import { prng } from '../../src/base/prng.ts';
import type { Declined, ForwardPlan } from '../../src/lb/ports.ts';
import type { RelayForwarder } from '../../src/linux/relay/forwarder.ts';
import { createRelaySelfTest } from '../../src/linux/relay/self-test.ts';
import { createNetwork, type Hosts } from './forwarder-world.ts';
import { run } from './netns.ts';
import { newRelay } from './relay-station.ts';

const PORT = 6443;
const foreignProgram = fileURLToPath(
  new URL('../lab/harness/programs/foreign-program-child.ts', import.meta.url),
);

const created = Promise.withResolvers<{ hosts: Hosts; relay: RelayForwarder }>();
const network = await createNetwork((hosts) => {
  // Without the lease: followers run the test too.
  const relay = newRelay(false);
  created.resolve({ hosts, relay });
  return relay;
});
const { hosts, relay } = await created.promise;
const selfTest = createRelaySelfTest({ clock: systemClock(), random: prng(5), relay });
const macs = ['holder', 'b1', 'b2'].map((name) => hosts.macOf(name));

after(async () => {
  await selfTest.close();
  await network.close();
});

for (const net of ['10.78.0.', 'fd78::']) {
  const vip = `${net}100`;
  const backends = ['b1', 'b2'].map((name, at) => ({
    name,
    address: `${net}${13 + at}`,
    port: PORT,
    weight: 1,
    mode: 'masquerade' as const,
  }));
  const b1 = defined(backends[0], 'b1');
  const probe = (): Promise<string | null | Declined> =>
    selfTest.run(b1, { kind: 'relay', port: PORT, vip, link: 'eth0', macs });
  const planOf = (drained = ''): ForwardPlan => {
    const members = backends.map((each) => ({
      ...each,
      alive: true,
      fresh: each.name !== drained,
    }));
    return {
      name: 'api',
      address: vip,
      port: PORT,
      protocol: 'tcp',
      scheduler: 'round-robin',
      backends,
      relay: { link: 'eth0', leads: true, ownFirst: false, members, macs },
    };
  };
  const install = async (drained = ''): Promise<void> => {
    const plan = planOf(drained);
    await relay.set([plan]);
    for (const { name } of backends) await hosts.do(name, 'relay', { what: 'set', plans: [plan] });
    run(`ip neigh replace ${b1.address} lladdr ${hosts.macOf('b1')} dev eth0`);
  };

  test(`${vip}: fails while another program hides this host's relay program`, async () => {
    await install();
    assert.equal(await probe(), null);
    run(`${process.execPath} ${foreignProgram} attach`);
    const outcome = await probe();
    run(`${process.execPath} ${foreignProgram} detach`);
    assert.match(String(outcome), /the relay program does not run on this host.*other tc, TCX/);
    assert.equal(await probe(), null);
  });

  test(`${vip}: no other backend answers for the member under test`, async () => {
    await install('b1');
    assert.deepEqual(await probe(), {
      declined: `${b1.address} accepts no new connections for ${vip}`,
    });
  });

  test(`${vip}: a member declines until its rules have stopped refusing clients`, async () => {
    await install();
    await hosts.do('b1', 'relay', { what: 'set', plans: [{ ...planOf('b1'), backends: [] }] });
    const error = await hosts.do('b1', 'relay', { what: 'set without nft', plans: [planOf()] });
    assert.match(String(error), /nft/);
    assert.deepEqual(await probe(), {
      declined: `${b1.address} accepts no new connections for ${vip}`,
    });
    await install();
    assert.equal(await probe(), null);
  });

  test(`${vip}: fails if this host's MTU is smaller by one byte`, async () => {
    await install();
    run('ip link set eth0 mtu 1499');
    const outcome = await probe();
    run('ip link set eth0 mtu 1500');
    assert.match(String(outcome), /eth0 has MTU 1499 but backend \S+ has MTU 1500/);
  });

  test(`${vip}: only a host with a relay returns packets, and its static entry stays`, async () => {
    const returns = (): Promise<boolean> =>
      selfTest.returnsPackets(b1.address, { vip, port: PORT, link: 'eth0' });
    await install();
    assert.equal(await returns(), true);
    await hosts.do('b1', 'relay', { what: 'clear' });
    assert.equal(await returns(), false);
    assert.match(run(`ip neigh show ${b1.address}`), /PERMANENT/);
  });

  test(`${vip}: fails if the member has no relay`, async () => {
    await install();
    await hosts.do('b1', 'relay', { what: 'clear' });
    assert.match(String(await probe()), /did not return from|does not run on \S+13|relayed to/);
  });
}
