/**
 * The hosts of one setup: the members, whose agents have the unit's capabilities, and two more
 * servers. Every host runs a backend. The DNS name of the backends stands for n1 and for the first
 * non-member, so that the holder has both a local and a remote backend. The second non-member is
 * the spare, which joins and leaves. Its address sorts before all others.
 */
import { cpSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { parseSpecDocument } from '../../../../src/cluster/spec/parse.ts';
import { apiVersion } from '../../../../src/cluster/spec/schema.ts';
import type { Spec } from '../../../../src/cluster/spec/spec.ts';
import type { StatusDocument } from '../../../../src/cluster/status/document.ts';
import { inNamespace } from '../../../conformance/netns.ts';
import { prepareCluster } from '../../../vm/prepared-cluster.ts';
import { withAgentOf } from '../../harness/agent-view.ts';
import { assertUnitRights, asUnit } from '../../harness/as-unit.ts';
import { patienceMs, until } from '../../harness/clock.ts';
import { DnsServer } from '../../harness/dns.ts';
import type { Host } from '../../harness/host.ts';
import { createLab, type Lab } from '../../harness/lab.ts';
import { must } from '../../harness/shell.ts';
import { type Frontend, nameOf, type Setup, usesMembers } from './cases.ts';
import type { Target } from './conversation.ts';
import { activePath } from './promises.ts';
import { backendPorts, Server } from './server.ts';

/** What has to be slower in the test VM. */
export interface Pace {
  readonly timing: Spec['timing'];
  /** The interval and timeout of the health checks. */
  readonly check: string;
  /** How often each client sends. */
  readonly tickMs: number;
  /** How often each member's `status` is read. */
  readonly pollMs: number;
  /** How long a backend that has left goes on accepting clients. */
  readonly stopDelayMs: number;
}

const BACKENDS = 'backends.test';
const FIRST_PORT = 53;
const spareAddresses = { 4: '10.77.0.10', 6: 'fd77::10' } as const;
/** An agent may look up a name only after 10 s, and gives up a silent host after about as long. */
export const LONG_WAIT_MS = patienceMs + 20_000;

export class Site {
  readonly setup: Setup;
  readonly pace: Pace;
  readonly lab: Lab;
  readonly members: readonly Host[];
  readonly spare: Host;
  readonly #dns: DnsServer;
  readonly #servers: ReadonlyMap<Host, Server>;
  #forwards = false;
  #hasSpare = false;

  private constructor(setup: Setup, pace: Pace, lab: Lab, dns: DnsServer) {
    this.setup = setup;
    this.pace = pace;
    this.lab = lab;
    this.members = lab.hosts.slice(0, setup.voters);
    this.spare = lab.host(`n${setup.voters + 2}`);
    this.#dns = dns;
    this.#servers = new Map(lab.hosts.map((host) => [host, new Server(host)]));
  }

  /** Makes the hosts and the members' data directories. Starts no agent. */
  static async create(setup: Setup, pace: Pace): Promise<Site> {
    const lab = await createLab({ hosts: setup.voters + 2, ipv6: true, forwards: false });
    const site = new Site(setup, pace, lab, await DnsServer.start(lab));
    await site.#install();
    return site;
  }

  async close(): Promise<void> {
    for (const server of this.#servers.values()) server.stop();
    await this.lab.close();
  }

  /** Starts the agents that do not run. */
  async startAgents(): Promise<void> {
    const stopped = this.members.filter(({ agentRuns }) => !agentRuns);
    await Promise.all(stopped.map((host) => host.startAgent()));
    for (const host of stopped) assertUnitRights(host);
  }

  /** On every member, and without a process, which would take seconds in the test VM. */
  setForwarding(forwards: boolean): void {
    const name = this.setup.family === 4 ? 'ipv4/ip_forward' : 'ipv6/conf/all/forwarding';
    for (const { namespace } of this.members) {
      inNamespace(namespace, () => writeFileSync(`/proc/sys/net/${name}`, forwards ? '1' : '0'));
    }
    this.#forwards = forwards;
  }

  /** Sets whether the backends' DNS name has the spare's address. */
  listSpare(isListed: boolean): void {
    this.#hasSpare = isListed;
    this.#dns.set(BACKENDS, ...this.#namedHosts().map((host) => this.#addressOf(host)));
  }

  serverOn(host: Host): Server {
    return this.#servers.get(host) ?? new Server(host);
  }

  /** The hosts that are the frontend's backends now. */
  backendsOf(frontend: Frontend): readonly Host[] {
    return usesMembers(this.setup, frontend) ? this.members : this.#namedHosts();
  }

  targetOf(frontend: Frontend): Target {
    const { namespace } = this.lab.client;
    const address = this.lab.vips[this.setup.family === 4 ? 0 : 1] ?? '';
    const port = FIRST_PORT + this.setup.frontends.indexOf(frontend);
    return { namespace, protocol: frontend.protocol, address, port };
  }

  statusOf(host: Host): Promise<StatusDocument> {
    return withAgentOf(host, (agent) => agent.status({ linearizable: false }), patienceMs);
  }

  /** Requests transfers until the host holds the VIP. */
  async moveTo(host: Host): Promise<void> {
    const holds = async (): Promise<boolean> => {
      const { cluster, vips } = await this.statusOf(host);
      if (cluster.leader !== null && cluster.leader !== host.name) {
        await withAgentOf(this.lab.host(cluster.leader), (agent) => agent.transfer(host.name));
      }
      return vips.every(({ heldHere }) => heldHere);
    };
    await until(holds, { what: `${host.name} to hold the VIP`, everyMs: this.pace.tickMs });
  }

  /** Waits until every member is HEALTHY, and shows the data paths and backends that it should. */
  async settle(): Promise<void> {
    let odd: readonly string[] = [];
    const isSettled = async (): Promise<boolean> => {
      const statuses = await Promise.all(this.members.map((host) => this.statusOf(host)));
      odd = statuses.flatMap((status) => this.#oddities(status));
      return odd.length === 0;
    };
    const options = { everyMs: this.pace.pollMs, timeoutMs: LONG_WAIT_MS, saw: () => odd };
    await until(isSettled, { what: 'every status to be as promised', ...options });
  }

  #oddities({ self, verdict, warnings, frontends }: StatusDocument): readonly string[] {
    const odd = verdict === 'healthy' ? [] : [`${verdict}: ${warnings.join('; ')}`];
    for (const frontend of this.setup.frontends) {
      const name = nameOf(frontend);
      const shown = frontends.find((each) => each.name === name);
      if (shown?.dataPath !== activePath(this.setup, frontend, this.#forwards)) {
        odd.push(`${name} uses ${shown?.dataPath} (${shown?.dataPathReason})`);
      }
      const states = shown?.backends.map(({ address, state }) => `${address} ${state}`) ?? [];
      const wanted = this.backendsOf(frontend).map((host) => `${this.#addressOf(host)} up`);
      if (states.sort().join() !== wanted.sort().join()) odd.push(`${name} has ${states}`);
    }
    return odd.map((each) => `${self.name}: ${each}`);
  }

  #namedHosts(): readonly Host[] {
    const always = [this.lab.host('n1'), this.lab.host(`n${this.setup.voters + 1}`)];
    return this.#hasSpare ? [...always, this.spare] : always;
  }

  #addressOf(host: Host): string {
    const { family } = this.setup;
    if (host === this.spare) return spareAddresses[family];
    return family === 4 ? host.address : `${host.address6}`;
  }

  async #install(): Promise<void> {
    const { lab, members, spare } = this;
    const lines = [
      'addr flush dev eth0 scope global',
      `addr add ${spareAddresses[4]}/24 dev eth0`,
      `addr add ${spareAddresses[6]}/64 dev eth0 nodad`,
    ];
    await must(['ip', '-n', spare.namespace, '-batch', '-'], { input: `${lines.join('\n')}\n` });
    for (const server of this.#servers.values()) server.listen();
    this.listSpare(false);
    const prepared = join(lab.directory, 'prepared');
    await prepareCluster(
      prepared,
      this.#spec(),
      members.map((host) => ({ name: host.name, mac: host.mac, address: this.#addressOf(host) })),
    );
    for (const host of members) {
      cpSync(join(prepared, host.name), host.dataDir, { recursive: true });
      host.agentWrapper = asUnit([host.directory]);
      this.#dns.configure(host);
      if (!this.setup.firewall) continue;
      await must(['ip', 'netns', 'exec', host.namespace, 'nft', '-f', '-'], {
        input: this.#firewall(),
      });
    }
  }

  #spec(): Spec {
    const { check, timing } = this.pace;
    const frontends = this.setup.frontends.map((frontend) => {
      const { protocol, address: vip, port } = this.targetOf(frontend);
      const backend = { port: backendPorts[protocol] };
      return {
        name: nameOf(frontend),
        vip,
        port,
        protocol: protocol === 'udp' ? 'udp' : 'tcp',
        dataPath: frontend.dataPath,
        backends: usesMembers(this.setup, frontend)
          ? { members: backend }
          : { static: [{ address: BACKENDS, ...backend }] },
        healthCheck: {
          ...(protocol === 'http' ? { type: 'http', path: '/' } : { type: 'tcp' }),
          interval: check,
          timeout: check,
        },
      };
    });
    const vips = [{ address: frontends[0]?.vip }];
    const { spec } = parseSpecDocument({ apiVersion, kind: 'Cluster', spec: { vips, frontends } });
    return { ...spec, timing };
  }

  /** Admits only what "Ports" and "Firewall" in docs/reference/requirements.md list. */
  #firewall(): string {
    const frontendRules = this.setup.frontends.map((frontend) => {
      const { protocol, port } = this.targetOf(frontend);
      return `${protocol === 'udp' ? 'udp' : 'tcp'} dport ${port} accept`;
    });
    return `table inet firewall {
      chain input {
        type filter hook input priority filter; policy drop;
        ct state established,related accept
        iif lo accept
        icmp type echo-request accept
        icmpv6 type { echo-request, nd-neighbor-solicit, nd-neighbor-advert } accept
        tcp dport { 7443, ${backendPorts.tcp}, ${backendPorts.http} } accept
        udp dport ${backendPorts.udp} accept
        ${frontendRules.join('\n')}
      }
      chain forward {
        type filter hook forward priority filter; policy drop;
        ct status snat,dnat accept
      }
    }\n`;
  }
}
