/**
 * Each table gets its rules back after another program has removed them, and is left alone
 * otherwise. Needs root.
 */
import assert from 'node:assert/strict';
import { afterEach, beforeEach, suite, type TestContext, test } from 'node:test';
import { systemClock } from '../../src/base/clock.ts';
import { silentLogger } from '../../src/base/log.ts';
import { prng } from '../../src/base/prng.ts';
import { atOnce } from '../../src/base/slices.ts';
import { slotsOf } from '../../src/lb/kernel/slots.ts';
import { Avoidance } from '../../src/linux/avoidance/avoidance.ts';
import { createFence } from '../../src/linux/fence/create-fence.ts';
import type { HostFence } from '../../src/linux/fence/host-fence.ts';
import { GATEWAY_TABLE, gatewayScript } from '../../src/linux/gateway/rules.ts';
import { IpvsForwarder } from '../../src/linux/ipvs/forwarder.ts';
import { ipvsTableCheck, readInstalled } from '../../src/linux/ipvs/installed.ts';
import { resetRules } from '../../src/linux/ipvs/reset-rules.ts';
import { ipvsElements } from '../../src/linux/ipvs/rules.ts';
import { ipvsTransactions } from '../../src/linux/ipvs/transactions.ts';
import { createAddressTable } from '../../src/linux/netlink/address-table.ts';
import { NetlinkSocket } from '../../src/linux/netlink/socket.ts';
import { NftFence } from '../../src/linux/nftables/fence.ts';
import { NftForwarder } from '../../src/linux/nftables/forwarder.ts';
import { type ForwardTable, forwardTable } from '../../src/linux/nftables/forwarding-rules.ts';
import { nft } from '../../src/linux/nftables/nft.ts';
import { createSourceFilter } from '../../src/linux/nftables/source-filter.ts';
import { createNftSteering } from '../../src/linux/nftables/steering.ts';
import { keepTable } from '../../src/linux/nftables/table-keeper.ts';
import { createPacketLink } from '../../src/linux/packets/packet-link.ts';
import { TunSelfTest } from '../../src/linux/packets/self-test.ts';
import { rawNow } from '../../src/linux/process/clock.ts';
import { relayTable } from '../../src/linux/relay/rules.ts';
import { NftEgress } from '../../src/linux/responder/egress.ts';
import { VipController } from '../../src/vip/controller.ts';
import { probeCodec } from '../../src/vip/frames.ts';
import { lasting, until } from '../lab/harness/clock.ts';
import { nftProgram, nftVersions, pathWithNft } from '../lab/harness/nft-versions.ts';
import {
  avoidanceRules,
  egressRules,
  gatewayRoutes,
  hosted,
  layoutOf,
  links,
  plansOf,
} from './every-table.ts';
import { enterFreshNamespace, run } from './netns.ts';

const LEASE_MS = 600_000;
const { PATH } = process.env;
const clock = systemClock(rawNow);
const otherNft = nftProgram('1.1.3');

/** What the agent does periodically. Resolves when nothing is being written. */
type Tick = () => Promise<unknown>;

interface Holder {
  readonly controller: VipController;
  readonly tick: Tick;
  hold(vipsPerFamily: number): void;
}

function updated(fence: HostFence): Promise<unknown> {
  return until(() => fence.lags?.('192.0.2.1') === false, { what: 'the updates to end' });
}

function holderWith(t: TestContext, fence: HostFence): Holder {
  const table = createAddressTable(clock);
  const link = createPacketLink(clock, probeCodec);
  const deps = { clock, table, fence, link, log: silentLogger, marginMs: 60 };
  const controller = new VipController(deps);
  const hold = (vipsPerFamily: number): void =>
    controller.set({
      vips: layoutOf(vipsPerFamily).places,
      hold: { epoch: 1, deadline: rawNow() + LEASE_MS },
      reason: 'leader',
    });
  const tick = (): Promise<unknown> => {
    controller.renew(rawNow() + LEASE_MS);
    if (fence.hasSavedCopy?.() === true) fence.verify?.();
    controller.check();
    return updated(fence);
  };
  t.after(() => {
    controller.stop();
    table.close();
  });
  controller.start();
  hold(2);
  return { controller, tick, hold };
}

function forwarding(table: ForwardTable): Tick {
  const forwarder = new NftForwarder(slotsOf, table);
  return () => forwarder.set(plansOf().map(hosted));
}

function gateway(family: 'inet' | 'arp'): Tick {
  const keep = keepTable(family, GATEWAY_TABLE);
  return () => keep(gatewayScript(family, gatewayRoutes()));
}

const writers: Readonly<Record<string, (t: TestContext) => Tick>> = {
  'netdev holdfast': (t) => holderWith(t, createFence().fence).tick,
  'arp holdfast': (t) => holderWith(t, createFence().fence).tick,
  [`inet ${forwardTable.name}`]: () => forwarding(forwardTable),
  'inet holdfast_relay': () => forwarding(relayTable),
  'inet holdfast_gateway': () => gateway('inet'),
  'arp holdfast_gateway': () => gateway('arp'),
  'inet holdfast': () => {
    const steering = createNftSteering();
    return () => steering.set(plansOf().map((plan) => ({ ...plan, toPort: 7000 })));
  },
  'inet holdfast_access': () => {
    const filter = createSourceFilter();
    return () => filter(plansOf().map((plan) => ({ ...plan, allowedSources: [plan.address] })));
  },
  'inet holdfast_trial': (t) => {
    const virtualServers = new IpvsForwarder();
    const selfTest = new TunSelfTest({ clock, random: prng(1), virtualServers });
    t.after(() => selfTest.close());
    return async () => assert.equal(await selfTest.keepsOut?.('10.1.0.1', 6443), null);
  },
  // The forwarder itself needs a kernel with IPVS: see vm/ipvs.test.ts.
  'inet holdfast_ipvs': () => {
    const check = ipvsTableCheck();
    const end = { address: '10.1.0.1', port: 6443 };
    return async () => {
      const before = readInstalled(check, null);
      await nft(atOnce(ipvsTransactions(before, atOnce(ipvsElements([])))).join(''));
      check.noteHandle();
      if (before !== 'unknown') await nft(resetRules(4, [{ client: end, to: end }]));
    };
  },
  'inet holdfast_egress': () => {
    const egress = new NftEgress({ setReplies: () => undefined });
    return () => {
      egress.set(egressRules());
      return until(() => !egress.isBusy(), { what: 'the egress table' });
    };
  },
  'inet holdfast_avoid': () => {
    const [avoidance, rules] = [new Avoidance(), avoidanceRules()];
    return () => avoidance.apply(rules, LEASE_MS);
  },
};

interface Entry {
  readonly table?: { readonly handle: number };
  readonly rule?: { readonly chain: string; readonly handle: number };
}

function list(table: string): readonly Entry[] {
  return JSON.parse(run(`${otherNft} --json list table ${table}`)).nftables;
}

/** The chain of each rule. */
function rulesOf(table: string): string[] {
  return list(table)
    .flatMap(({ rule }) => rule?.chain ?? [])
    .sort();
}

/** The table's, then those of its rules. Whatever is written again gets a new one. */
function handlesOf(table: string): number[] {
  return list(table).flatMap((entry) => (entry.table ?? entry.rule)?.handle ?? []);
}

function changeOtherTable(): void {
  run(`${otherNft} add table ip other ; add chain ip other rules ; delete table ip other`);
}

beforeEach(() => {
  enterFreshNamespace();
  run(`ip link add ${links[0]} type veth peer name ${links[1]}`);
  for (const link of links) run(`ip link set ${link} up`);
});
afterEach(() => {
  process.env.PATH = PATH;
});

for (const version of nftVersions) {
  suite(`nft ${version}`, () => {
    for (const [table, start] of Object.entries(writers)) {
      test(`${table} is restored after a flush, and after the loss of one rule`, async (t) => {
        process.env.PATH = pathWithNft(version);
        const tick = start(t);
        await tick();
        const rules = rulesOf(table);
        const isRestored = async (): Promise<boolean> => {
          await tick();
          return rulesOf(table).join() === rules.join();
        };

        run(`${otherNft} flush table ${table}`);
        await until(isRestored, { what: 'the flushed rules' });
        const rule = list(table).findLast((entry) => entry.rule)?.rule;
        run(`${otherNft} delete rule ${table} ${rule?.chain} handle ${rule?.handle}`);
        await until(isRestored, { what: 'the deleted rule' });

        const handles = handlesOf(table);
        changeOtherTable();
        await tick();
        assert.deepEqual(handlesOf(table), handles);
      });

      test(`${table} is restored after a saved copy with other addresses is loaded`, async (t) => {
        process.env.PATH = pathWithNft(version);
        const tick = start(t);
        await tick();
        const rules = rulesOf(table);
        const copy = run('nft list ruleset')
          .replaceAll('10.1.0.', '10.9.0.')
          .replaceAll(/ (?:accept|drop|return|0\.0\.0\.0)$/gm, '$& comment "saved"');
        assert.match(copy, /saved/);
        const isRestored = async (): Promise<boolean> => {
          await tick();
          const isStale = /saved|10\.9\.0\./.test(run(`nft list table ${table}`));
          return !isStale && rulesOf(table).join() === rules.join();
        };
        for (const flush of ['flush ruleset\n', '']) {
          await nft(flush + copy);
          await until(isRestored, { what: `the copy to be replaced after "${flush}"` });
        }
      });
    }

    test('the fence does not take its own changes for damage', async (t) => {
      process.env.PATH = pathWithNft(version);
      const { tick, hold } = holderWith(t, createFence().fence);
      const tables = (): unknown[] => ['netdev', 'arp'].map((it) => handlesOf(`${it} holdfast`)[0]);
      const before = tables();
      // A known issue: nft 0.9.8 crashes on an update to more than 32 VIPs, which causes a rebuild.
      const many = version === '0.9.8' ? 16 : 30;
      for (const [step, vips] of [1, many, 3, many, 2, many, 1, many, 2].entries()) {
        hold(vips);
        changeOtherTable();
        await (step % 3 === 2 ? tick() : lasting(10));
      }
      assert.deepEqual(tables(), before);
    });
  });
}

test('without eBPF, a holder releases its VIPs until the flushed fence is back', async (t) => {
  const fence = new NftFence();
  const { controller, tick } = holderWith(t, fence);
  const rules = rulesOf('netdev holdfast');
  const seen = new Set<string>();
  controller.onChange(({ held }) => seen.add(`${held} ${fence.gaps().map(({ guard }) => guard)}`));

  run('nft flush table netdev holdfast');
  await until(() => tick().then(() => seen.size > 1), { what: 'a release and a claim' });

  assert.deepEqual([...seen], ['false fence-nft', 'true ']);
  assert.deepEqual(rulesOf('netdev holdfast'), rules);
  assert.equal(controller.counters().fenceLosses, 1);
});

test('a saved copy of the fence costs no VIP, and is closed on a follower', async (t) => {
  const { fence } = createFence();
  const { controller, tick } = holderWith(t, fence);
  await tick();
  const reload = `flush ruleset\n${run('nft --stateless list ruleset')}`;
  await nft(reload);
  await until(() => tick().then(() => fence.hasSavedCopy?.() === false), { what: 'the fence' });
  assert.equal(controller.counters().fenceLosses, 0);

  controller.set({ vips: layoutOf(2).places, hold: null, reason: 'follower' });
  await nft(reload);
  fence.verify?.();
  assert.doesNotMatch(run('nft list set netdev holdfast lease'), /elements/);
});

test('a trace rule in the fence costs no VIP', async (t) => {
  const fence = new NftFence();
  const { controller, tick } = holderWith(t, fence);
  run('nft insert rule netdev holdfast ingress0 meta nftrace set 1');
  // As after a large transaction of kube-proxy, whose events overflow the socket.
  fence.verify();
  await tick();
  assert.equal(controller.counters().fenceLosses, 0);
});

test('the chains that go with a deleted interface are no damage', async (t) => {
  const fence = new NftFence();
  t.after(() => fence.disarm());
  const { places } = layoutOf(1);
  run('ip link add eth2 type veth');
  fence.arm(
    places,
    places.map((place) => ({ ...place, interface: 'eth2' })),
  );
  // As older kernels do by themselves.
  run('nft flush chain netdev holdfast ingress1 ; delete chain netdev holdfast ingress1');
  run('ip link delete eth2');

  fence.verify();
  assert.equal(fence.intact(), true);
  fence.arm(places);
  await updated(fence);
  assert.equal(fence.intact(), true);
  run('nft flush chain netdev holdfast ingress0');
  fence.verify();
  assert.equal(fence.intact(), false);
});

test('a flush during an update of the fence is repaired', async (t) => {
  const { tick, hold } = holderWith(t, createFence().fence);
  const rules = rulesOf('netdev holdfast');
  hold(3);
  run('nft flush table netdev holdfast');
  await tick();
  assert.deepEqual(rulesOf('netdev holdfast'), rules);
});

test('renewals and changes of other tables make the fence list no rules', async (t) => {
  const { tick } = holderWith(t, createFence().fence);
  const { mock } = t.mock.method(NetlinkSocket.prototype, 'dumpAs');
  const dumps = (): number =>
    mock.calls.filter((call) => call.arguments[0]?.what.includes('rules of holdfast')).length;
  await until(() => dumps() > 0, { what: 'the check after the installation' });
  await lasting(100);
  mock.resetCalls();
  for (let round = 0; round < 10; round++) {
    changeOtherTable();
    await lasting(25);
    await tick();
  }
  assert.equal(dumps(), 0);
});
