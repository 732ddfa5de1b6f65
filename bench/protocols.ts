/**
 * The second part of `make bench-lb`: UDP frontends compared with nginx, and HTTP frontends
 * compared with HAProxy. All contenders run at once and take turns, so only the ratios within a
 * round matter. Exits with 1 if a target is missed.
 *
 *     ROUNDS=20 SECONDS=1 node bench/protocols.ts
 */
import { defined } from '../src/base/assert.ts';
import { quantile } from '../test/lab/harness/gaps.ts';
import { table } from '../test/lab/harness/story.ts';
import { spread } from './balancing/comparison.ts';
import { type Contender, direct, haproxyHttp, nginxHttpAndUdp } from './balancing/contenders.ts';
import { queries, startDnsServer } from './balancing/dns.ts';
import { holdfast } from './balancing/holdfast.ts';
import { requests } from './balancing/load.ts';
import { createScenes, type Scene } from './balancing/scene.ts';
import { setting } from './balancing/turns.ts';
import { sharesOf } from './brief.ts';
import { peerVersion } from './peer-version.ts';

const WARM_SECONDS = 3;
const rounds = setting('ROUNDS', 20);
const seconds = setting('SECONDS', 1);

const nftables = holdfast('nftables', ['tcp', 'udp']);
const proxy = holdfast('proxy', ['tcp', 'udp']);
const contenders = [direct, haproxyHttp, nginxHttpAndUdp, holdfast('http'), nftables, proxy];

interface Turn {
  readonly perSecond: number;
  readonly failed: number;
}

interface Load {
  readonly title: string;
  readonly peer: Contender;
  readonly among: readonly Contender[];
  /** The least median ratio to the peer. */
  readonly targets?: ReadonlyMap<Contender, number>;
  run(scene: Scene, address: string, seconds: number): Promise<Turn>;
}

const httpLoad = (title: string, anew: boolean): Load => ({
  title,
  peer: haproxyHttp,
  among: contenders,
  async run({ lab }, address, forSeconds) {
    const { perSecond, errors } = await requests(lab.client, address, forSeconds, { anew });
    return { perSecond, failed: errors };
  },
});

const loads: readonly Load[] = [
  {
    title: 'DNS queries over UDP',
    peer: nginxHttpAndUdp,
    among: [direct, nginxHttpAndUdp, nftables, proxy],
    targets: new Map([
      [nftables, 1.5],
      [proxy, 0.5],
    ]),
    async run({ lab }, address, forSeconds) {
      const { perSecond, lost } = await queries(lab.client, address, forSeconds);
      return { perSecond, failed: lost };
    },
  },
  httpLoad('HTTP requests on keep-alive connections', false),
  httpLoad('HTTP requests on new connections', true),
];

/** For each load, each contender's turns in the order of the rounds. */
const results = new Map(
  loads.map((load) => [load, new Map(load.among.map((it) => [it, [] as Turn[]]))]),
);

async function measure(scenes: readonly Scene[]): Promise<void> {
  for (const server of scenes[0]?.servers ?? []) startDnsServer(server);
  const turns: ((load: Load, seconds: number) => Promise<Turn>)[] = [];
  for (const [at, contender] of contenders.entries()) {
    const scene = defined(scenes[at], 'a scene for each contender');
    const { address } = await contender.start(scene);
    turns.push((load, forSeconds) => load.run(scene, address, forSeconds));
  }
  const turnOf = (it: Contender) => defined(turns[contenders.indexOf(it)], 'a started contender');
  for (const load of loads.slice(0, 2)) {
    for (const it of load.among) await turnOf(it)(load, WARM_SECONDS);
  }
  for (let round = 1; round <= rounds; round++) {
    for (const [load, byContender] of results) {
      // Alternate the direction, so that no contender always follows the same one.
      for (const it of round % 2 === 1 ? load.among : load.among.toReversed()) {
        byContender.get(it)?.push(await turnOf(it)(load, seconds));
      }
    }
    console.error(`round ${round} of ${rounds}`);
  }
}

function print(load: Load, byContender: ReadonlyMap<Contender, readonly Turn[]>): void {
  const rates = (it: Contender): number[] =>
    (byContender.get(it) ?? []).map(({ perSecond }) => perSecond / 1e3);
  const rows = [...byContender].map(([it, turns]) => {
    const shares = sharesOf(rates(it), rates(load.peer));
    const failed = turns.reduce((sum, turn) => sum + turn.failed, 0);
    const target = load.targets?.get(it);
    const isMet = quantile(shares, 0.5) >= (target ?? 0);
    if (!isMet) process.exitCode = 1;
    const verdict = target === undefined ? '' : `${target}: ${isMet ? 'met' : 'missed'}`;
    return [it.name, spread(rates(it), 1), spread(shares, 2), `${failed}`, verdict];
  });
  console.log(`\n${load.title}\n`);
  console.log(table([['who', 'k/s', `ratio to ${load.peer.name}`, 'failed', 'target'], ...rows]));
}

const scenes = await createScenes(contenders);
try {
  await measure(scenes);
} finally {
  await scenes[0]?.lab.close();
}
const versions = `${peerVersion('haproxy')}, ${peerVersion('nginx')}`;
console.log(`${rounds} rounds of ${seconds} s each, with ${versions}: median (lowest–highest)`);
for (const [load, byContender] of results) print(load, byContender);
