/**
 * How long the largest specs keep the agents' lease threads from running, with the fastest timing.
 * The exit status is 1 if a lease or a grant was lost, or if a running agent waited for a program.
 * Expired routes are only reported.
 *
 *   node bench/large-spec/main.ts [SPEC…]   names from specs.ts; default: all
 *   MEMBERS=3                               each needs a CPU, or they delay each other
 */
import assert from 'node:assert/strict';
import { existsSync } from 'node:fs';
import { release } from 'node:os';
import { defined } from '../../src/base/assert.ts';
import type { Allocation } from '../../src/cluster/state/services.ts';
import { DEFAULT_HTTP_PORT } from '../../src/config/endpoint.ts';
import { RENEWAL_ADDRESS } from '../../src/linux/nftables/fence-rules.ts';
import { asUnit } from '../../test/lab/harness/as-unit.ts';
import { arping } from '../../test/lab/harness/client-view.ts';
import { lasting, until } from '../../test/lab/harness/clock.ts';
import type { Host } from '../../test/lab/harness/host.ts';
import { createLab } from '../../test/lab/harness/lab.ts';
import { formSeeded } from '../../test/lab/harness/seeded-services.ts';
import { type EditableSpec, SpecDraft } from '../../test/lab/harness/spec.ts';
import {
  addVip,
  FIRST_PORT,
  fill,
  type LargeSpec,
  SERVER_NETWORK,
  SERVER_PORT,
  specs,
  vipOf,
} from './specs.ts';

const SERVE = `for (let at = 0; at < 16; at++) require('node:net')
  .createServer((socket) => socket.on('error', () => undefined).end('served'))
  .listen(${SERVER_PORT} + at)`;
/** For work that an operation leaves behind. */
const SETTLE_MS = 1_500;
/** As on a host with many VLANs. */
const LINKS = 16;
const BY_HAND = '10.77.0.150';
const BLOCK_RENEWALS = `table ip firewall {
  chain out { type filter hook output priority 0; ip daddr ${RENEWAL_ADDRESS} drop; }
}`;

const members = Number(process.env.MEMBERS ?? 3);
const hasTcx = release().localeCompare('6.6', 'en', { numeric: true }) >= 0;
const meter = new URL('turn-meter.mjs', import.meta.url);
process.env.HOLDFAST_NODE_OPTIONS = `${process.env.HOLDFAST_NODE_OPTIONS ?? ''} --import=${meter}`;

function allocationsOf({ services = 0 }: LargeSpec): readonly Allocation[] {
  return Array.from({ length: services }, (_, at) => ({
    address: `10.78.${at >> 7}.${(at & 127) + 1}`,
    pool: `p${at >> 8}`,
    services: [{ key: `shop/web-${at}`, uid: `${at}`, ports: [{ protocol: 'tcp', port: 80 }] }],
    sharingKey: '',
    localMembers: null,
  }));
}

function linkOf(at: number): string {
  return `vlan${at % LINKS}`;
}

function peerOf(link: string): string {
  return `${link}-peer`;
}

function url(path: string): string {
  return `http://127.0.0.1:${DEFAULT_HTTP_PORT}${path}`;
}

function longest(log: string, pattern: RegExp): string {
  const ms = Math.max(0, ...[...log.matchAll(pattern)].map(([, value]) => Number(value)));
  return (ms === 0 ? '<10' : `${ms}`).padStart(4);
}

/** The nft process that owns the second table of this host's fence. */
async function killKeeper(host: Host): Promise<void> {
  const find = 'exec pgrep --ns $$ --nslist net -f "^nft -i -I /holdfast/keeper"';
  const { stdout } = await host.exec(['sh', '-c', find]);
  assert.match(stdout, /^\d+\n$/);
  process.kill(Number(stdout), 'SIGKILL');
  await lasting(SETTLE_MS);
}

async function run(name: string, size: LargeSpec): Promise<void> {
  await using lab = await createLab({ hosts: members + 1, bpf: size.bpf ?? true });
  const [hosts, server] = [lab.hosts.slice(0, -1), defined(lab.hosts.at(-1), 'a server')];
  const ip = async (host: Host | typeof lab.client, words: string): Promise<void> => {
    assert.equal((await host.exec(['ip', ...words.split(' ')])).code, 0, `ip ${words}`);
  };
  await ip(server, `route add local ${SERVER_NETWORK} dev lo`);
  await ip(lab.client, 'route add 10.80.0.0/16 dev eth0');
  for (const host of hosts) await ip(host, `route add ${SERVER_NETWORK} via ${server.address}`);
  const servers = (size.backends === undefined ? hosts : [server]).map((host) =>
    host.spawn([process.execPath, '-e', SERVE], { log: `servers-${host.name}` }),
  );
  for (const host of hosts) host.agentWrapper = [...asUnit([host.directory]), ...host.agentWrapper];
  const allocations = allocationsOf(size);
  const pools = Array.from({ length: Math.ceil(allocations.length / 256) }, (_, at) => ({
    name: `p${at}`,
    addresses: [`10.78.${2 * at}.0/23`],
    interface: 'eth0',
    namespaces: [],
    autoAssign: true,
    // Only such pools log a lost grant.
    onQuorumLoss: 'keep' as const,
  }));
  // An unused routed pool keeps the route process running. While it starts, the leader hands over.
  const unused = { name: 'unused', addresses: ['10.81.0.0/24'], interface: 'eth0', namespaces: [] };
  const routedPools = size.isRouted
    ? [{ ...unused, autoAssign: false, announce: 'route' as const }]
    : [];
  const seed = { timing: 'lan', pools: [...pools, ...routedPools], allocations } as const;
  const cluster = await formSeeded(lab, seed, hosts.slice(1));
  const draft = await SpecDraft.read({ lab, cluster });
  const host = defined(await cluster.leader(), 'a leader');
  const other = hosts.find((each) => each !== host);
  // The second of two members would stay a learner, for which no renewal waits.
  if (members === 2 && other !== undefined) await host.must(['member', 'promote', other.name]);

  async function measure(
    what: string,
    act: () => Promise<unknown>,
    moves = 0,
    except?: Host,
  ): Promise<void> {
    const watched = hosts.filter((each) => each !== except);
    const offsets = watched.map(({ agent }) => agent.log().length);
    const began = performance.now();
    await act();
    const seconds = ((performance.now() - began) / 1_000).toFixed(1).padStart(5);
    await lasting(SETTLE_MS);
    const log = watched.map(({ agent }, at) => agent.log().slice(offsets[at])).join('');
    const lost = log.split(`vip.withdrawn`).filter((rest) => rest.includes(`=${lab.vip} term`));
    const isLost = lost.length > moves || /lease has expired|fence-expired|grant-lost/.test(log);
    const waits = new Set(log.match(/^waits for .*/gm));
    if (isLost || waits.size > 0) process.exitCode = 1;
    const [cpu, wall] = [longest(log, /^turn cpu=(\d+)/gm), longest(log, /^turn .*wall=(\d+)/gm)];
    const turn = `longest turn in ms: CPU ${cpu}, wall ${wall}`;
    const columns = [name.padEnd(12), what.padEnd(18), `${seconds} s`, turn];
    // The route process removes the addresses with the routes, and the agent restores them.
    const notes = [isLost && 'VIP LOST', log.includes(' vip.repaired ') && 'ROUTES EXPIRED'];
    console.log([...columns, ...waits, ...notes.filter(Boolean)].join('  '));
  }

  const last = size.frontends - 1;
  const ask = `timeout 2 cat < /dev/tcp/${vipOf(lab, size, last)}/${FIRST_PORT + last}`;
  const served = (): Promise<unknown> =>
    until(async () => (await lab.client.exec(['bash', '-c', ask])).stdout === 'served', {
      what: 'the last frontend',
      everyMs: 500,
      saw: () => host.agent.log().slice(-2_000),
    });
  const apply = (what: LargeSpec, lastWeight = 1): Promise<void> =>
    draft.change((spec) => fill(spec, lab, what, lastWeight));
  const get = async (path: string): Promise<void> => {
    assert.equal((await host.exec(['curl', '-fsS', '-o', '/dev/null', url(path)])).code, 0);
  };

  await lasting(3 * SETTLE_MS);
  const routed = async (): Promise<void> => {
    if (size.isRouted !== true) return;
    const count = async (): Promise<number> =>
      (await host.exec(['ip', 'route'])).stdout.split(' dev holdfast-vip ').length - 1;
    const wait = { what: 'the routes', everyMs: 500 };
    await until(async () => (await count()) === (size.vips ?? 0) - 2, wait);
  };
  await measure('apply', () => apply(size).then(served).then(routed));
  if (size.awaitsSelfTests === true) {
    const passed = (): number => host.agent.log().split(' lb.kernel-trusted ').length - 1;
    const wait = { what: 'the self-tests', everyMs: 1_000, saw: passed };
    await measure('self-tests', () => until(() => passed() >= size.frontends, wait));
  }
  await measure('apply one change', () => apply(size, 2));
  await measure('a second interface', async () => {
    // It is in the subnet of most VIPs, so it needs a fence too.
    const [prefix, length] = size.vips === undefined ? ['10.77.0', 24] : ['10.80.255', 16];
    for (const [at, each] of hosts.entries()) {
      await ip(each, 'link add eth8 type veth peer name eth9');
      await ip(each, `address add ${prefix}.${200 + at}/${length} dev eth8 noprefixroute`);
    }
    await served();
  });
  await measure('status, get spec', () =>
    host.cli(['status']).then(() => host.cli(['get', 'spec'])),
  );
  // Compacting the log encodes the state in the same way.
  await measure('snapshot save', () => host.must(['snapshot', 'save', `${host.directory}/saved`]));
  await measure('metrics, page', () => get('/metrics').then(() => get('/')));
  if (other !== undefined) {
    await measure('transfer', () => host.must(['transfer', other.name]).then(served), 1);
    await measure('drain', () => other.must(['member', 'drain', host.name]).then(served));
  }
  if (members > 2 && other !== undefined) {
    await other.must(['member', 'undrain', host.name]);
    await measure('the leader dies', () => other.killAgent().then(served));
    // A starting agent has no lease and makes no promise, so its own turns do not count.
    await measure('it starts again', () => other.startAgent().then(() => lasting(5_000)), 0, other);
    const leads = async (): Promise<boolean> =>
      (await other.cli(['transfer', other.name])).code === 0;
    const transfer = (): Promise<unknown> =>
      until(leads, { what: `a transfer to ${other.name}`, everyMs: 2_000 }).then(served);
    await measure('it leads again', transfer, 1);
    await other.must(['member', 'drain', host.name]);
  }
  const holder = other ?? host;
  const nft = async (script: string): Promise<void> => {
    assert.equal((await holder.exec(['nft', script])).code, 0, script);
    await served();
  };
  const removeFence = (): Promise<void> =>
    nft('delete table netdev holdfast; delete table arp holdfast');
  // Without two eBPF lines the holder must release its VIPs.
  const releases = size.bpf === false || !hasTcx ? 1 : 0;
  await measure('fence removed', removeFence, releases);
  await measure('ARP rule removed', () => nft('delete table arp holdfast'));
  if (size.bpf === false)
    await measure('the keeper dies', () => killKeeper(holder).then(served), 1);
  else {
    await measure('a firewall reloads', async () => {
      await nft(BLOCK_RENEWALS);
      await lasting(SETTLE_MS);
      await nft('delete table ip firewall');
      const isBack = async (): Promise<boolean> =>
        (await holder.exec(['nft', 'list chain netdev holdfast ingress0'])).code === 0;
      await until(isBack, { what: 'the nftables fence', everyMs: 500 });
    });
  }
  await measure('a VIP set by hand', async () => {
    for (const each of hosts) await ip(each, `address add ${BY_HAND}/32 dev eth0`);
    await draft.change((spec) => addVip(spec, BY_HAND));
    const isAlone = async (): Promise<boolean> =>
      (await arping(lab.client, BY_HAND)).join() === holder.mac;
    await until(isAlone, { what: 'the holder to answer alone', everyMs: 500 });
  });
  await measure('all backends fail', async () => {
    await Promise.all(servers.map((each) => each.stop()));
    await lasting(10_000);
  });
  const third = hosts.find((each) => each !== host && each !== other);
  if (other !== undefined && third !== undefined) {
    await measure('a follower dies', async () => {
      await third.killAgent();
      const isMoved = async (): Promise<boolean> => {
        const { stdout } = await other.exec(['curl', '-fsS', url('/metrics')]);
        return stdout.includes(`\nholdfast_service_vips_held ${allocations.length}\n`);
      };
      if (allocations.length > 0) await until(isMoved, { what: 'the Service VIPs', everyMs: 500 });
    });
  }
  if (size.vips !== undefined || pools.length > 0) {
    for (const each of hosts) {
      for (let at = 0; at < LINKS; at++) {
        await ip(each, `link add ${linkOf(at)} up type veth peer name ${peerOf(linkOf(at))}`);
        await ip(each, `link set ${peerOf(linkOf(at))} up`);
      }
    }
    const hasArrived = async ({ vips, pools = [] }: EditableSpec): Promise<boolean> => {
      const { stdout } = await holder.exec(['ip', '-o', '-4', 'address']);
      const placed = [...stdout.matchAll(/(\S+) +inet ([\d.]+)/g)];
      const linkByAddress = new Map(placed.map(([, link, address]) => [address, link]));
      if (!vips.every((vip) => linkByAddress.get(vip.address) === vip.interface)) return false;
      const probes = pools
        .slice(0, allocations.length / 256)
        .map(({ interface: link = '' }, at) => {
          const [from, device] = link === 'eth0' ? [lab.client, link] : [holder, peerOf(link)];
          const { address } = defined(allocations[256 * at + 255], 'the last address of the pool');
          return from.exec(['arping', '-D', '-c', '1', '-I', device, address]);
        });
      return (await Promise.all(probes)).every(({ stdout }) => stdout.includes('reply from'));
    };
    const move = async (to: (at: number) => string): Promise<void> => {
      let moved: EditableSpec = { vips: [], frontends: [] };
      await draft.change((spec) => {
        for (const [at, each] of [...spec.vips.slice(1), ...(spec.pools ?? [])].entries()) {
          each.interface = to(at);
        }
        moved = spec;
      });
      await until(() => hasArrived(moved), { what: 'the VIPs to arrive', everyMs: 1_000 });
      // eBPF programs leave the former interfaces one by one.
      await lasting(10_000);
    };
    await measure(`to ${LINKS} interfaces`, () => move(linkOf));
    await measure('back to one', () => move(() => 'eth0'));
  }
  const removeAll = (): Promise<void> =>
    apply({ ...size, frontends: 0, vips: 0 }).then(() => lasting(5_000));
  await measure('remove all', removeAll, 1);
  if (other !== undefined && third !== undefined) {
    // This agent has never installed a fence.
    await third.startAgent();
    await lasting(5_000);
  }
  await measure('the first VIPs', () => apply(size).then(() => lasting(10_000)));
  const { stdout } = await holder.exec(['curl', '-fsS', url('/metrics')]);
  const renewals = /^holdfast_standby_renewals_total (\d+)/m.exec(stdout)?.[1];
  console.log(`${name.padEnd(12)}  renewals by the standby thread of ${holder.name}: ${renewals}`);
}

const names = process.argv.length > 2 ? process.argv.slice(2) : Object.keys(specs);
for (const name of names) {
  if (name === 'ipvs' && !existsSync('/proc/net/ip_vs')) {
    // A computed path keeps esbuild and QEMU out of the bundle that runs in the guest.
    const { runEmulated }: typeof import('./emulated.ts') = await import(
      `${import.meta.dirname}/emulated.ts`
    );
    await runEmulated([name]);
  } else await run(name, defined(specs[name], `a spec named ${name}`));
}
