/** The contenders of the relay benchmark. Both run on the same hosts. */
import { existsSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { carriedBy } from '../../test/lab/harness/agent-view.ts';
import { apiServerPort } from '../../test/lab/harness/api-server.ts';
import type { Child } from '../../test/lab/harness/children.ts';
import { lasting, patienceMs, until } from '../../test/lab/harness/clock.ts';
import { Cluster } from '../../test/lab/harness/cluster.ts';
import { startHaproxy } from '../../test/lab/harness/haproxy.ts';
import type { Host } from '../../test/lab/harness/host.ts';
import { startKeepalived } from '../../test/lab/harness/keepalived.ts';
import type { Lab } from '../../test/lab/harness/lab.ts';
import { failure, must, run } from '../../test/lab/harness/shell.ts';
import { changeSpec } from '../../test/lab/harness/spec.ts';

export interface Contender {
  readonly name: string;
  /** The address that clients connect to. */
  readonly address: string;
  readonly port: number;
  /** The host that has the address, once everything is in its place. */
  holder(): Promise<Host>;
  /** Makes the holder hand the address over. */
  handOver(holder: Host): Promise<void>;
  /** Takes the host out of service as its manual says, does the work, and puts the host back. */
  maintain(host: Host, work: () => Promise<void>): Promise<void>;
  /** Stops the contender's programs on the host, as systemd does. */
  stop(host: Host): Promise<void>;
  /** Sends SIGKILL, and resolves after the restarts that each unit would make. */
  kill(host: Host): Promise<void>;
  /** Removes the kernel state that a power loss would. */
  loseKernelState(host: Host): Promise<void>;
  /** Starts on the host what does not run there. */
  start(host: Host): Promise<void>;
}

/** RestartSec= of the unit of Holdfast, and of the one of HAProxy, which does not name any. */
const HOLDFAST_RESTART_MS = 500;
const HAPROXY_RESTART_MS = 100;
/** How long an API server keeps serving its clients during maintenance. */
const LEAVING_SECONDS = 2;

export async function holdfast(lab: Lab): Promise<Contender> {
  const cluster = await Cluster.form(lab, { timing: 'auto' });
  await changeSpec({ lab, cluster }, (spec) => {
    for (const frontend of spec.frontends as { dataPath: string }[]) frontend.dataPath = 'relay';
  });
  const start = async (host: Host): Promise<void> => {
    if (!host.agentRuns) await host.startAgent();
  };
  return {
    name: 'Holdfast',
    address: lab.vip,
    port: apiServerPort,
    async holder() {
      const { self } = await cluster.settled();
      for (const host of lab.hosts) await carriedBy(host, 'relay');
      return lab.host(self.name);
    },
    async handOver(holder) {
      await holder.must(['transfer']);
    },
    async maintain(host, work) {
      const [begun, done] = [join(host.directory, 'begun'), join(host.directory, 'done')];
      const waiting = `touch ${begun}; until test -e ${done}; do sleep 0.05; done`;
      const how = ['--data-dir', host.dataDir, '--wait', `${LEAVING_SECONDS}s`];
      const maintained = host.exec(
        [host.program, 'maintain', host.name, ...how, '--', 'sh', '-c', waiting],
        { timeoutMs: 5 * patienceMs },
      );
      await until(() => existsSync(begun), { what: `work on ${host.name}` });
      await work();
      writeFileSync(done, '');
      const outcome = await maintained;
      if (outcome.code !== 0) throw new Error(failure(outcome));
      for (const file of [begun, done]) rmSync(file);
    },
    async stop(host) {
      await host.stopAgent();
      await host.must(['cleanup']);
    },
    async kill(host) {
      await host.killAgent();
      await host.must(['cleanup']);
      await lasting(HOLDFAST_RESTART_MS);
      await start(host);
    },
    async loseKernelState(host) {
      await host.must(['cleanup', '--host']);
    },
    start,
  };
}

/** Separate from Holdfast's VIP and port. */
const peersVip = '10.77.0.200';
const PEERS_PORT = 8_443;

/** Debian's packages, as kubeadm's guide puts them on the hosts of a control plane. */
export function keepalivedAndHaproxy(lab: Lab): Contender {
  const [vrrp, proxies] = [new Map<Host, Child>(), new Map<Host, Child>()];
  const startProxy = (host: Host): void => {
    proxies.set(host, startHaproxy(lab.hosts, host, PEERS_PORT));
  };
  const hasAddress = async (host: Host): Promise<boolean> => {
    const addresses = await must(['ip', '-n', host.namespace, '-o', 'addr', 'show', 'dev', 'eth0']);
    return addresses.includes(` ${peersVip}/`);
  };
  const loseKernelState = async (host: Host): Promise<void> => {
    await run(['ip', '-n', host.namespace, 'addr', 'del', `${peersVip}/24`, 'dev', 'eth0']);
  };
  return {
    name: 'keepalived and HAProxy',
    address: peersVip,
    port: PEERS_PORT,
    holder: () =>
      until(
        async () => {
          const having = await Promise.all(lab.hosts.map(hasAddress));
          const holders = lab.hosts.filter((_, at) => having[at]);
          return holders.length === 1 ? holders[0] : undefined;
        },
        { what: 'one host to have the address' },
      ),
    // keepalived has no handover command, but resigns when it is stopped.
    async handOver(holder) {
      await vrrp.get(holder)?.stop();
    },
    async maintain(host, work) {
      await vrrp.get(host)?.stop();
      await lasting(LEAVING_SECONDS * 1_000);
      await work();
      await this.start(host);
    },
    async stop(host) {
      for (const daemons of [vrrp, proxies]) await daemons.get(host)?.stop();
    },
    async kill(host) {
      for (const daemons of [vrrp, proxies]) daemons.get(host)?.signalGroup('SIGKILL');
      await lasting(HAPROXY_RESTART_MS);
      // The unit of keepalived says nothing about restarts.
      startProxy(host);
    },
    loseKernelState,
    async start(host) {
      if (proxies.get(host)?.alive !== true) startProxy(host);
      if (vrrp.get(host)?.alive === true) return;
      // Killed, it has left the address behind.
      await loseKernelState(host);
      const firstPriority = 150 - 10 * lab.hosts.indexOf(host);
      const options = { vip: peersVip, advertSeconds: 1, firstPriority };
      for (const child of startKeepalived([host], options).values()) vrrp.set(host, child);
    },
  };
}
