/** Cuts a node's power while clients on the LAN and in a pod open connections to a Service. */
import assert from 'node:assert/strict';
import { readdirSync, readlinkSync } from 'node:fs';
import { defined } from '../../src/base/assert.ts';
import { monotonicMs, patienceMs } from '../lab/harness/clock.ts';
import type { Lab } from '../lab/harness/lab.ts';
import { type Attempt, failuresIn, PatientClient } from '../lab/harness/patient-client.ts';
import { must } from '../lab/harness/shell.ts';
import { ports } from './exposed-pods.ts';
import type { KubernetesNode } from './node.ts';

export interface PowerLoss {
  readonly lab: Lab;
  readonly victim: KubernetesNode;
  /** Its pod of service-pod.ts is the client inside the cluster. */
  readonly witness: KubernetesNode;
  readonly vip: string;
  readonly clusterIp: string;
  /** The cluster IP of a Service for the same pods, on UDP port 53. */
  readonly dnsIp: string;
  /** How long each connection waits. */
  readonly timeoutMs: number;
  /** The clients go on until this resolves. */
  readonly during: (clients: readonly PatientClient[]) => Promise<unknown>;
}

/** The attempts that started after the power was cut, by where they came from. */
export interface PowerLossReport {
  readonly lan: readonly Attempt[];
  readonly pod: readonly Attempt[];
  /** From then on, the victim has sent nothing. */
  readonly faultAt: number;
}

/** The arguments of kubectl that create such a Service and print its address. */
export function exposeDns(pod: string, selector: string): readonly string[] {
  const port = ['--port=53', `--target-port=${ports.udp}`, '--protocol=UDP'];
  const output = '--output=jsonpath={.spec.clusterIP}';
  return ['expose', 'pod', pod, '--name=dns', `--selector=${selector}`, ...port, output];
}

/** A process of this machine that is in the network namespace of the pod with this command. */
export async function pidInPod(
  { system, name }: KubernetesNode,
  command = `service-pod[.]mts ${name} `,
): Promise<string> {
  const pod = `$(pgrep -o -f '${command}')`;
  const wanted = (await system.sh(`readlink /proc/${pod}/ns/net`)).trim();
  const isInside = (pid: string): boolean => {
    try {
      return readlinkSync(`/proc/${pid}/ns/net`) === wanted;
    } catch {
      return false;
    }
  };
  const pids = readdirSync('/proc').filter((entry) => /^\d+$/.test(entry));
  return defined(pids.find(isInside), `a process in the pod on ${name}`);
}

export async function cutPower(plan: PowerLoss): Promise<PowerLossReport> {
  const { lab, victim, witness, vip, clusterIp, dnsIp, timeoutMs } = plan;
  const { directory, namespace } = witness.host;
  const adopt = witness.host.adopt.bind(witness.host);
  const pod = { name: `a pod on ${witness.name}`, namespace: `${namespace}pod`, directory, adopt };
  await must(['ip', 'netns', 'attach', pod.namespace, await pidInPod(witness)]);
  try {
    await using lan = await PatientClient.create(lab.client, { everyMs: 100, timeoutMs });
    await using inside = await PatientClient.create(pod, { everyMs: 100, timeoutMs });
    await lan.start([{ address: vip, port: ports.tcp, protocol: 'tcp' }]);
    await inside.start([
      { address: clusterIp, port: ports.tcp, protocol: 'tcp' },
      { address: dnsIp, port: 53, protocol: 'udp' },
    ]);
    for (const client of [lan, inside]) await client.untilReplies(40);
    const reached = (await lan.attempts()).some(({ node }) => node === victim.name);
    assert.ok(reached, `the pod on ${victim.name} gets no connections`);

    const cutAt = monotonicMs();
    await lab.switch.unplug(victim.name);
    const faultAt = monotonicMs();
    await victim.powerOff();
    await plan.during([lan, inside]);
    const [fromLan, fromPod] = await Promise.all([lan.finish(), inside.finish()]);
    const isAfter = ({ startedAt }: Attempt): boolean => startedAt >= cutAt;
    return { lan: fromLan.filter(isAfter), pod: fromPod.filter(isAfter), faultAt };
  } finally {
    await must(['ip', 'netns', 'del', pod.namespace]);
  }
}

/** By host. The conntrack entry of a connection that has timed out shows where its SYNs went. */
async function unfinishedHandshakes(lab: Lab): Promise<Record<string, readonly string[]>> {
  const found: Record<string, readonly string[]> = {};
  for (const host of lab.hosts) {
    const { stdout } = await host.exec(['cat', '/proc/net/nf_conntrack']);
    const isToPod = (line: string): boolean => line.includes(`dport=${ports.tcp} `);
    found[host.name] = stdout.split('\n').filter((line) => line.includes('SYN_') && isToPod(line));
  }
  return found;
}

/**
 * Checks that no new connection fails. Kubernetes would remove the endpoints by itself in the end,
 * so the clients give up before that can happen, and must have had many replies by then.
 */
export async function assertNoneFails(
  plan: Omit<PowerLoss, 'timeoutMs' | 'during'>,
): Promise<string> {
  const { lan, pod, faultAt } = await cutPower({
    ...plan,
    timeoutMs: patienceMs / 4,
    during: (clients) => Promise.all(clients.map((client) => client.untilReplies(100))),
  });
  const failures = failuresIn([...lan, ...pod], faultAt);
  if (failures.length > 0) {
    const handshakes = await unfinishedHandshakes(plan.lab);
    assert.fail(JSON.stringify({ faultAt, failures, handshakes }, null, 1));
  }
  const slowest = Math.max(
    ...[...lan, ...pod].map(({ startedAt, endedAt, error }) =>
      error === null ? (endedAt ?? 0) - startedAt : 0,
    ),
  );
  const counts = `${lan.length} connections from the LAN and ${pod.length} from a pod`;
  return `${plan.victim.name} off: ${counts}, none failed, slowest ${Math.round(slowest)} ms`;
}
