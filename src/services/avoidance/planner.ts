/**
 * Turns a member's verdicts on nodes and its copy of the endpoint map into rules that avoid dead
 * endpoints, and reports what the rules do not cover. It decodes the map only while a node is
 * suspected to be down, and plans only when an input has changed.
 */
import type { Millis } from '../../base/clock.ts';
import { sameData } from '../../base/same-data.ts';
import type { Work } from '../../base/slices.ts';
import { count } from '../../base/words.ts';
import type { MemberKubelet, Rules, Target, Translation } from '../../cluster/avoidance.ts';
import { type DeadEndpoint, deadEndpoints, hasExpired, isJustVacated } from './dead-endpoints.ts';
import { apiService, type EndpointMap, type NodeAddresses } from './endpoint-map.ts';
import { decodeMap } from './map-codec.ts';
import { isDown, type Verdict } from './node-watch.ts';
import { planAvoidance } from './plan.ts';
import type { ProxySettings } from './proxy-settings.ts';

/**
 * Connections are steered only while the endpoint map is younger than this, because an older map
 * could send them to pods that no longer exist. The time is long enough for steering to continue
 * through a change of leader, until the new controller has listed the endpoints.
 */
const STEER_AGE_MS: Millis = 20_000;
/**
 * A map of this age is not even used to drop packets to dead endpoints, because new pods may have
 * their addresses by now.
 */
const DROP_AGE_MS: Millis = 5 * 60_000;
const emptyMap: EndpointMap = { routes: [], nodes: [] };

/** This host's service proxy. */
export interface LocalProxy {
  /** `rules`: kube-proxy in its iptables or nftables mode. */
  readonly kind: 'rules' | 'ipvs' | 'none';
  readonly hasCilium: boolean;
  /** kube-proxy's settings; null if they cannot be read. */
  readonly settings: ProxySettings | null;
}

export interface PlannerInput {
  readonly verdicts: readonly Verdict[];
  /** Undefined if this member is no Node. */
  readonly self: MemberKubelet | undefined;
  readonly proxy: LocalProxy;
  /** False if the avoidance of dead nodes is turned off. */
  readonly avoids: boolean;
}

export interface Suspect extends Verdict {
  /** Whether service proxies may still send connections to dead endpoints on this node. */
  readonly affectsClients: boolean;
  readonly addresses: NodeAddresses | undefined;
  readonly avoided: readonly Translation[];
  /**
   * The addresses that this node's pods had before a reboot, if those pods have just restarted with
   * new addresses.
   */
  readonly vacated: readonly string[];
  /**
   * How many Services keep using this node, because they have session affinity or no other
   * endpoint.
   */
  readonly keptServices: number;
  /**
   * Why this host's rules do not avoid all of the node's endpoints, apart from the Services counted
   * in `keptServices`. Empty if there is no such reason.
   */
  readonly problem: string;
}

export interface Outcome extends Pick<Rules, 'steered' | 'hairpins'> {
  readonly suspects: readonly Suspect[];
  readonly apiServers: readonly Target[];
}

export const noOutcome: Outcome = { suspects: [], steered: [], hairpins: [], apiServers: [] };

type Freshness = 'steers' | 'drops' | 'unusable';

/** An instance lives from the first suspicion of a node until all nodes are alive again. */
export class Planner {
  #bytes: Uint8Array | null = null;
  #map = emptyMap;
  #dead: readonly DeadEndpoint[] = [];
  #vacated: readonly DeadEndpoint[] = [];
  #basis: unknown;
  #outcome = noOutcome;

  /** Returns the same object for as long as nothing changes. Runs must not overlap. */
  *plan(input: PlannerInput, bytes: Uint8Array | null, ageMs: Millis, now: Millis): Work<Outcome> {
    let freshness: Freshness = ageMs < STEER_AGE_MS ? 'steers' : 'drops';
    if (bytes === null || ageMs >= DROP_AGE_MS) freshness = 'unusable';
    const isSame = bytes === this.#bytes && sameData(this.#basis, { input, freshness });
    const isOutdated =
      this.#dead.some((it) => hasExpired(it, now)) ||
      this.#vacated.some((it) => !isJustVacated(it, now));
    if (isSame && !isOutdated) return this.#outcome;
    if (bytes !== this.#bytes) this.#map = bytes === null ? emptyMap : decodeMap(bytes);
    this.#bytes = bytes;
    this.#basis = { input, freshness };
    yield;
    this.#outcome = yield* this.#build(input, freshness, now);
    return this.#outcome;
  }

  *#build(input: PlannerInput, freshness: Freshness, now: Millis): Work<Outcome> {
    const { verdicts, self, proxy, avoids } = input;
    const map = this.#map;
    const down = verdicts.flatMap((it) => (isDown(it) ? it.kubelet.node : []));
    const returning = verdicts.flatMap((it) => (isDown(it) ? [] : it.kubelet.node));
    this.#dead = yield* deadEndpoints(this.#dead, map, { down, returning }, now);
    const steers = freshness === 'steers';
    const dead = avoids && freshness !== 'unusable' ? this.#dead : [];
    this.#vacated = dead.filter((it) => steers && isJustVacated(it, now));
    const plan = yield* planAvoidance({
      map,
      dead,
      returning,
      self,
      proxy: proxy.settings,
      steers,
    });
    const suspects = verdicts.map((verdict): Suspect => {
      const { node } = verdict.kubelet;
      const addresses = map.nodes.find((it) => it.node === node);
      const { avoided = [], kept, omitted, unsteered } = plan.nodes.get(node) ?? {};
      const excess = (omitted?.size ?? 0) + (addresses?.omitted ?? 0);
      const own = this.#dead.filter((it) => it.node === node);
      return {
        ...verdict,
        affectsClients: isDown(verdict)
          ? own.length + excess > 0
          : own.some(({ removedAt, pod }) => removedAt === null && pod !== undefined),
        addresses: freshness === 'unusable' ? undefined : addresses,
        avoided,
        vacated: [...new Set(this.#vacated.flatMap((it) => (it.node === node ? it.address : [])))],
        keptServices: kept?.size ?? 0,
        problem: problemOf(input, freshness, excess, unsteered?.size ?? 0),
      };
    });
    const apiServers = map.routes
      .flatMap(({ service, endpoints }) => (service === apiService ? endpoints : []))
      .flatMap(({ address, port }) => (port === undefined ? [] : { address, port }));
    return { suspects, steered: plan.steered, hairpins: plan.hairpins, apiServers };
  }
}

function problemOf(
  { avoids, self, proxy }: PlannerInput,
  freshness: Freshness,
  excess: number,
  unsteered: number,
): string {
  if (!avoids) return '--no-avoid-dead-nodes is set';
  if (freshness === 'unusable') return 'the agent has no current list of the endpoints';
  if (excess > 0) return `the size limit leaves out ${count(excess, 'Service')}`;
  if (self === undefined) return '';
  if (proxy.hasCilium) return 'Cilium translates the connections of pods itself';
  if (proxy.kind === 'none') return 'kube-proxy has no iptables, nftables or IPVS rules';
  if (freshness === 'drops') return 'the list of the endpoints may be out of date';
  if (unsteered === 0) return '';
  if (proxy.settings === null) return 'kube-proxy does not serve its settings on port 10249';
  // A Service that is not steered is a problem only in IPVS mode. In kube-proxy's other modes, our
  // rules drop a first packet that is sent to a dead endpoint, and kube-proxy chooses again when
  // the client retransmits.
  return proxy.settings.isIpvs ? `IPVS still chooses for ${count(unsteered, 'Service')}` : '';
}
