/** The contenders of the failover benchmark. Each is restored after every fault. */
import { stringify } from 'yaml';
import type { TimingProfile } from '../../src/cluster/spec/spec.ts';
import type { Child } from '../../test/lab/harness/children.ts';
import { until } from '../../test/lab/harness/clock.ts';
import { Cluster } from '../../test/lab/harness/cluster.ts';
import { startKeepalived } from '../../test/lab/harness/keepalived.ts';
import type { Lab } from '../../test/lab/harness/lab.ts';
import { buildRelease, type Release } from '../../test/lab/harness/released-build.ts';
import { run } from '../../test/lab/harness/shell.ts';

/**
 * What happens to the holder. `unplug` pulls its cable, so that it sees its link go down; `cut`
 * loses its frames in the switch, which it cannot see. `transfer` is the command, where there is
 * one.
 */
export const faultKinds = ['SIGTERM', 'transfer', 'unplug', 'cut', 'SIGKILL', 'SIGSTOP'] as const;
export type FaultKind = (typeof faultKinds)[number];

export interface Contender {
  readonly name: string;
  /** The faults of one round. */
  readonly faults: readonly FaultKind[];
  start(lab: Lab): Promise<Contestants>;
}

export interface Contestants {
  /** The processes that own the VIP on this host: signals go to all of them at once. */
  daemon(host: string): Child;
  transfer(from: string): Promise<void>;
  /** Ends the fault and resolves when the host takes part again. */
  recover(kind: FaultKind, host: string): Promise<void>;
}

/** `auto` begins as `balanced`, and is measured where it settles on a quiet network. */
const autoSettlesAt: TimingProfile = 'lan';
/** Each slowdown doubles the wait of `auto` for a faster profile, up to 640 s. */
const SPEEDUP_MS = 900_000;

export function holdfast(timing: TimingProfile): Contender {
  return {
    name: `holdfast, ${timing}`,
    faults: faultKinds,
    async start(lab) {
      const cluster = await Cluster.form(lab, { timing: 'auto' });
      await retime(cluster, timing);
      return {
        daemon: (host) => lab.host(host).agent,
        async transfer(from) {
          await lab.host(from).must(['transfer']);
        },
        async recover(kind, host) {
          if (kind === 'unplug' || kind === 'cut') await lab.switch.heal();
          else if (kind === 'SIGSTOP') lab.host(host).resumeAgent();
          else if (kind !== 'transfer') {
            await lab.host(host).agent.ended;
            await lab.host(host).startAgent();
          }
          await cluster.settled();
          await hasSettledAt(cluster, timing);
        },
      };
    },
  };
}

/** An earlier version, with the default timing. */
export function released(release: Release): Contender {
  return {
    name: `holdfast ${release.version}, auto`,
    faults: faultKinds,
    async start(lab) {
      const program = await buildRelease(release);
      for (const host of lab.hosts) host.program = program;
      return holdfast('auto').start(lab);
    },
  };
}

export async function retime(cluster: Cluster, timing: TimingProfile): Promise<void> {
  const leader = cluster.lab.host((await cluster.settled()).self.name);
  const document = (await leader.json(['get', 'spec'])) as { spec: Record<string, unknown> };
  const changed = { ...document, spec: { ...document.spec, timing } };
  await leader.must(['apply', '-f', '-'], { input: stringify(changed) });
  // A new leader knows nothing of how slow everything was while three agents started.
  if (timing === 'auto') await leader.must(['transfer']);
  await hasSettledAt(cluster, timing);
}

async function hasSettledAt(cluster: Cluster, timing: TimingProfile): Promise<void> {
  const wanted = timing === 'auto' ? `auto (${autoSettlesAt})` : timing;
  await until(
    async () => {
      const leader = await cluster.leader();
      if (leader === null) return false;
      return (await cluster.status(leader)).cluster.timing?.profile === wanted;
    },
    { everyMs: 250, timeoutMs: SPEEDUP_MS, what: `the timing to be ${wanted}` },
  );
}

export function keepalived(advertSeconds: number): Contender {
  return {
    name: `keepalived, ${advertSeconds} s`,
    faults: faultKinds.filter((kind) => kind !== 'transfer'),
    start: (lab) => Promise.resolve(keepalivedOn(lab, advertSeconds)),
  };
}

function keepalivedOn(lab: Lab, advertSeconds: number): Contestants {
  const options = { vip: lab.vip, advertSeconds };
  const daemons = new Map(startKeepalived(lab.hosts, options));
  const daemon = (host: string): Child => {
    const child = daemons.get(host);
    if (child === undefined) throw new Error(`no keepalived on ${host}`);
    return child;
  };
  return {
    daemon,
    transfer: () => Promise.reject(new Error('keepalived has no command to hand over')),
    async recover(kind, host) {
      if (kind === 'unplug' || kind === 'cut') {
        await lab.switch.heal();
        // When one of two masters yields, the other does not announce itself again: a client would
        // keep sending to the wrong host until its neighbour entry expires.
        await run(['ip', '-n', lab.client.namespace, 'neigh', 'flush', 'all']);
        return;
      }
      if (kind === 'SIGSTOP') return daemon(host).signalGroup('SIGCONT');
      // When killed, it leaves the address behind for an operator to remove.
      const where = ['ip', '-n', lab.host(host).namespace, 'addr', 'del', `${lab.vip}/24`];
      await run([...where, 'dev', 'eth0']);
      for (const [name, child] of startKeepalived([lab.host(host)], {
        ...options,
        firstPriority: 150 - 10 * lab.hosts.findIndex((other) => other.name === host),
      })) {
        daemons.set(name, child);
      }
    },
  };
}
