/**
 * The IPVS self-test: its verdict on this host's rules must match what VIP clients see. Runs only
 * in the test VM.
 */
import assert from 'node:assert/strict';
import { after, before, suite, test } from 'node:test';
import { systemClock } from '../../src/base/clock.ts';
import { prng } from '../../src/base/prng.ts';
import type { SelfTest } from '../../src/lb/ports.ts';
import { IpvsForwarder } from '../../src/linux/ipvs/forwarder.ts';
import { watchRules } from '../../src/linux/netlink/kernel-events.ts';
import { querySocket, rulesetNumber } from '../../src/linux/nftables/nft.ts';
import { TunSelfTest } from '../../src/linux/packets/self-test.ts';
import { run } from '../conformance/netns.ts';
import { lasting } from '../lab/harness/clock.ts';
import { assertInside } from './inside.ts';
import { createScene, type IpvsScene, nets, PORT } from './ipvs-scene.ts';

assertInside();
run('modprobe -a ip_vs tun');

/** The timeout when no reply is expected. */
const SILENT_MS = 2_000;

let scene: IpvsScene;
let selfTest: SelfTest;
const forwarder = new IpvsForwarder();

before(() => {
  scene = createScene();
  // It belongs to the namespace in which it is made.
  selfTest = new TunSelfTest({ clock: systemClock(), random: prng(5), virtualServers: forwarder });
});
after(async () => {
  await selfTest.close();
  await forwarder.clear();
  scene.close();
  assert.equal(`${run('ipvsadm -Sn')}${run('nft list tables')}`.trim(), '');
});

/** A third-party firewall with one chain. */
function protect(hook: string, policy: string, rule: string): void {
  run('nft add table inet theirs');
  const base = `type filter hook ${hook} priority 0 ; policy ${policy} ;`;
  run(`nft add chain inet theirs guard { ${base} }`);
  run(`nft add rule inet theirs guard ${rule}`);
}

const firewalls = [
  { what: 'drops what is passed on', hook: 'forward', policy: 'accept', rule: 'drop' },
  {
    what: "drops what arrives at the VIP's port",
    hook: 'input',
    policy: 'accept',
    rule: `tcp dport ${PORT} drop`,
  },
] as const;

for (const net of nets) {
  suite(`IPv${net.family}`, () => {
    const attempt = (): Promise<string | null> =>
      selfTest.run({ address: scene.address(net, 'b1'), port: PORT }, { kind: 'ipvs', port: PORT });
    const ask = async (): Promise<string> => (await scene.ask('client', net)).split(' ')[0] ?? '';

    before(async () => {
      await forwarder.set([scene.plan(net, [scene.backend(net, 'b2')])]);
    });

    test('succeeds if nothing blocks it', async () => {
      assert.equal(await attempt(), null);
      assert.equal(await ask(), 'b2');
    });

    test('does not count as a rule change, which would trigger a rerun', async (context) => {
      let changes = 0;
      const watch = watchRules(systemClock(), () => changes++);
      context.after(() => watch.close());
      assert.equal(await attempt(), null);
      await lasting(500);
      assert.equal(changes, 0);
    });

    test('repeats without a transaction, and reaches the backend that it names', async () => {
      const probe = (host: 'b1' | 'b3', to: number, from: number): Promise<string | null> =>
        selfTest.run({ address: scene.address(net, host), port: to }, { kind: 'ipvs', port: from });
      const round = async (): Promise<void> => {
        assert.equal(await probe('b1', PORT, 80), null);
        assert.match((await probe('b3', PORT + 1, 80)) ?? '', /rejects/);
        assert.equal(await probe('b3', PORT, 7443), null);
      };
      await round();
      const generation = rulesetNumber(querySocket());
      await round();
      assert.equal(rulesetNumber(querySocket()), generation);
    });

    test('needs no transaction for the ports of the other frontends', async () => {
      const plan = scene.plan(net, [scene.backend(net, 'b2')]);
      const ports = [9_001, 9_002, 9_003];
      await forwarder.set([plan, ...ports.map((at) => ({ ...plan, name: `f${at}`, port: at }))]);
      const generations = new Set<number>();
      for (const from of ports) {
        const backend = { address: scene.address(net, 'b1'), port: PORT };
        assert.equal(await selfTest.run(backend, { kind: 'ipvs', port: from }), null);
        generations.add(rulesetNumber(querySocket()));
      }
      await forwarder.set([plan]);
      assert.equal(generations.size, 1);
    });

    test('is not DNATed by the self-test of nftables', async () => {
      const closed = { address: scene.address(net, 'b1'), port: PORT + 1 };
      assert.match((await selfTest.run(closed, { kind: 'nftables', port: PORT })) ?? '', /rejects/);
      for (const low of [1, 2]) {
        assert.equal(
          await selfTest.run({ ...closed, port: PORT }, { kind: 'ipvs', port: low }),
          null,
        );
      }
    });

    for (const { what, hook, policy, rule } of firewalls) {
      test(`fails while a firewall ${what}`, async () => {
        protect(hook, policy, rule);
        assert.match((await attempt()) ?? '', /drops forwarded packets/);
        assert.equal(await scene.ask('client', net, SILENT_MS), 'silent');

        run('nft delete table inet theirs');
        assert.equal(await attempt(), null);
        assert.equal(await ask(), 'b2');
      });
    }

    test('succeeds where only established connections are forwarded', async () => {
      protect('forward', 'drop', 'ct state established,related accept');
      assert.equal(await attempt(), null);
      assert.equal(await ask(), 'b2');
      run('nft delete table inet theirs');
    });
  });
}
