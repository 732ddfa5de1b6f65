/**
 * The agent's side of the Service probe, which sends SYNs for Service VIPs through each node as a
 * client would. This file implements the probe operations that other members call. On the leader,
 * it also runs the monitor, which schedules the probes.
 */
import type { Alarm } from '../../base/alarm.ts';
import { type Millis, within } from '../../base/clock.ts';
import { OperatingError } from '../../base/errors.ts';
import { ipFamily } from '../../base/ip.ts';
import type { Grantor } from '../../cluster/grants/grantor.ts';
import type { ClusterNode } from '../../cluster/node/node.ts';
import type { Operations } from '../../cluster/operations.ts';
import { notLeader } from '../../cluster/refusals.ts';
import {
  type AddressReply,
  MAX_PROBES_PER_REQUEST,
  type ProbeReply,
  type ProbeRequest,
  probeOutcomes,
  type ServiceCheck,
  type ServiceDescription,
  type ServiceProbeOperations,
} from '../../cluster/service-probes.ts';
import { poolContains } from '../../cluster/spec/pools.ts';
import { noServices } from '../../cluster/state/services.ts';
import { statesFrom } from '../../cluster/state/serving.ts';
import type { NodeId, Term } from '../../raft/types.ts';
import type { AnnounceLink } from '../../vip/ports.ts';
import { Answerers } from './answerers.ts';
import { type AnswersDeps, findAnswers } from './answers.ts';
import { checkOf } from './check.ts';
import { ConfiguredAddresses, type ConfiguredDeps } from './configured.ts';
import { type EvidenceDeps, gatherEvidence } from './evidence.ts';
import { type ProbedVip, type Snapshot, tcpPortsOf } from './groups.ts';
import { Monitor } from './monitor.ts';
import { Prober, type ProberDeps } from './prober.ts';
import { SecondAnswers, type SecondAnswersDeps } from './second-answers.ts';
import type { RunProbes } from './trials.ts';

const REPLY_TIMEOUT_MS: Millis = 2_000;
/**
 * How long another member has to report who answers for a list of addresses. The time is long
 * because its probes may have to wait for its rate limit on ARP and NDP packets.
 */
const ANSWERS_TIMEOUT_MS: Millis = 10_000;
const STATUS_TIMEOUT_MS: Millis = 4_000;
/**
 * How many runs of `holdfast service check` may be in progress at once. There is a limit because
 * any member may ask for a check, and each check sends packets.
 */
const MAX_CONCURRENT_CHECKS = 4;
const macPattern = /^([0-9a-f]{2}:){5}[0-9a-f]{2}$/;

export interface ServiceProbesDeps
  extends Omit<ProberDeps, 'state' | 'link' | 'places'>,
    AnswersDeps,
    ConfiguredDeps,
    Pick<SecondAnswersDeps, 'isGranted' | 'lacksStrictArp'>,
    Pick<Snapshot, 'isSilent'>,
    Pick<EvidenceDeps, 'describe'> {
  readonly link: AnnounceLink;
  readonly node: Pick<ClusterNode, 'view' | 'onView' | 'propose'>;
  readonly grantor: Pick<Grantor, 'hosts'>;
  readonly operationsOf: (id: NodeId) => Pick<Operations, 'probeServices' | 'status'>;
}

export class ServiceProbes implements ServiceProbeOperations {
  readonly #deps: ServiceProbesDeps;
  readonly #prober: Prober;
  readonly #answerers: Answerers;
  readonly #configured: ConfiguredAddresses;
  readonly #secondAnswers: SecondAnswers;
  #current: { readonly term: Term; readonly monitor: Monitor } | null = null;
  #unsubscribe: (() => void) | null = null;
  #checks = 0;
  /**
   * Addresses on a link that this host is not attached to are probed by another member. This is the
   * member that did so last time, and it is asked first next time.
   */
  #lastHelper: NodeId | null = null;

  constructor(deps: ServiceProbesDeps) {
    this.#deps = deps;
    this.#prober = new Prober({ ...deps, state: () => deps.node.view().state });
    this.#answerers = new Answerers(deps);
    this.#configured = new ConfiguredAddresses(deps);
    this.#secondAnswers = new SecondAnswers({ ...deps, state: () => deps.node.view().state });
  }

  start(): void {
    this.#unsubscribe = this.#deps.node.onView(() => this.#update());
    this.#update();
  }

  stop(): void {
    this.#unsubscribe?.();
    this.#unsubscribe = null;
    this.#current?.monitor.stop();
    this.#prober.close();
    this.#secondAnswers.stop();
  }

  alarms(): readonly Alarm<'service-vip-answered-twice' | 'service-address-on-host'>[] {
    return [...this.#secondAnswers.alarms(), ...this.#configured.alarms()];
  }

  async probeServices({ probes }: ProbeRequest): Promise<ProbeReply> {
    if (this.#unsubscribe === null) return { outcomes: [], details: [] };
    const admitted = probes.slice(0, MAX_PROBES_PER_REQUEST);
    const kind = admitted[0]?.kind;
    if (kind !== 'foreign' && kind !== 'configured')
      return { outcomes: await this.#prober.run(admitted), details: [] };
    const addresses = admitted.map(({ address }) => address);
    const inPools = new Set(addresses.filter((it) => this.#poolOf(it) !== undefined));
    if (kind === 'configured') {
      const details = this.#configured.find(addresses, (it) => inPools.has(it));
      return { outcomes: details.map((it) => (it === '' ? 'silent' : 'answered')), details };
    }
    const found = await findAnswers(this.#deps, [...inPools], this.#poolOf);
    const replies = addresses.map((it) => found.get(it) ?? 'unknown');
    return {
      outcomes: replies.map((it) => (typeof it === 'object' ? 'answered' : it)),
      details: replies.map((it) => (typeof it === 'object' ? it.mac : '')),
    };
  }

  /**
   * Finds out which host answers ARP or NDP for each address. If this host is not attached to an
   * address's link, it asks other members to probe the address.
   */
  async findAnswers(addresses: readonly string[]): Promise<readonly AddressReply[]> {
    const { clock, node, operationsOf } = this.#deps;
    const { state, selfId } = node.view();
    const found = await findAnswers(this.#deps, addresses, this.#poolOf);
    const others = state.members.map(({ id }) => id).filter((id) => id !== selfId);
    for (const id of new Set([...others.filter((it) => it === this.#lastHelper), ...others])) {
      const probes = addresses
        .filter((it) => !found.has(it) && this.#poolOf(it) !== undefined)
        .slice(0, MAX_PROBES_PER_REQUEST)
        .map((address) => ({ kind: 'foreign', address, port: 0, target: id }));
      if (probes.length === 0) break;
      const request = operationsOf(id).probeServices({ probes });
      const reply = await within(clock, ANSWERS_TIMEOUT_MS, request);
      for (const [at, { address }] of probes.entries()) {
        const outcome = reply?.outcomes[at];
        if (outcome !== 'answered' && outcome !== 'silent') continue;
        const mac = macPattern.exec(reply?.details[at] ?? '')?.[0] ?? '';
        found.set(address, outcome === 'silent' ? outcome : { mac });
        this.#lastHelper = id;
      }
    }
    await this.#answerers.identify(found, state.members);
    return addresses.map((it) => found.get(it) ?? 'unknown');
  }

  readonly #poolOf = (address: string): string | undefined =>
    this.#deps.node.view().state.spec.pools?.find((it) => !it.deleted && poolContains(it, address))
      ?.name;

  async checkService({ name }: { readonly name: string }): Promise<ServiceCheck> {
    const { clock, node, describe, operationsOf } = this.#deps;
    const snapshot = this.#snapshot();
    if (snapshot === null) throw notLeader(node.view().state, null);
    if (this.#checks >= MAX_CONCURRENT_CHECKS) {
      throw new OperatingError({
        code: 'busy',
        message: 'too many Services are being checked at once',
        hint: 'try again',
      });
    }
    const statusOf: EvidenceDeps['statusOf'] = async (id, allServices) => {
      const reply = operationsOf(id).status({ linearizable: false, allServices });
      return (await within(clock, STATUS_TIMEOUT_MS, reply))?.services;
    };
    this.#checks++;
    try {
      const [evidence, own] = await Promise.all([
        gatherEvidence({ run: this.#run, describe, statusOf }, snapshot, name),
        within(
          clock,
          STATUS_TIMEOUT_MS,
          operationsOf(snapshot.selfId).status({ linearizable: false, brief: true }),
        ),
      ]);
      return checkOf({ ...evidence, findings: own?.findings ?? [] });
    } finally {
      this.#checks--;
    }
  }

  #update(): void {
    const { clock, log, node } = this.#deps;
    const { state, term, ownTermApplied } = node.view();
    this.#secondAnswers.update();
    const isNeeded = ownTermApplied && Monitor.isNeeded(state);
    if (isNeeded && this.#current?.term === term) return;
    this.#current?.monitor.stop();
    this.#current = null;
    if (!isNeeded) return;
    const monitor = new Monitor({
      clock,
      log,
      run: this.#run,
      snapshot: () => this.#snapshot(),
      shouldAnswer: (vip) => this.#shouldAnswer(vip),
      soleMemberOf: async (vip) => (await this.#describe(vip))?.[0]?.soleMember,
      commit: (probes) =>
        node.propose({ type: 'place-vips', revoke: [], assign: [], grantMs: null, probes }),
    });
    this.#current = { term, monitor };
  }

  #snapshot(): Snapshot | null {
    const { node, grantor, isSilent } = this.#deps;
    const view = node.view();
    const hosts = grantor.hosts(view);
    if (hosts === null) return null;
    const statesOf = statesFrom(view.state.services ?? noServices, hosts);
    return { state: view.state, selfId: view.selfId, hosts, statesOf, isSilent };
  }

  readonly #run: RunProbes = async (prober, probes) => {
    if (probes.length === 0) return [];
    const { clock, operationsOf } = this.#deps;
    const reply = await within(
      clock,
      REPLY_TIMEOUT_MS,
      operationsOf(prober).probeServices({ probes }),
    );
    return probes.map((probe, at) => {
      const outcome = probeOutcomes.find((it) => it === reply?.outcomes[at]) ?? 'unknown';
      return { ...probe, prober, outcome };
    });
  };

  #describe({ services, port }: ProbedVip): Promise<readonly ServiceDescription[] | null> {
    const use = services.find((it) => tcpPortsOf({ services: [it] }).includes(port));
    return this.#deps.describe(use?.key ?? '');
  }

  async #shouldAnswer(vip: ProbedVip): Promise<boolean | null> {
    const found = await this.#describe(vip);
    if (found === null) return null;
    return found.some(
      (it) => !it.hasSourceRanges && it.readyTypes.includes(`IPv${ipFamily(vip.address)}`),
    );
  }
}
