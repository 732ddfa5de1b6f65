/** Services and pools, run through the controller and the replicated state. */
import assert from 'node:assert/strict';
import { isDeepStrictEqual } from 'node:util';
import type { V1ServiceSpec } from '@kubernetes/client-node';
import { defined } from '../../../src/base/assert.ts';
import type { Labels } from '../../../src/cluster/spec/label-selector.ts';
import type { PoolSpec } from '../../../src/cluster/spec/spec.ts';
import { commandFormat } from '../../../src/cluster/state/command-format.ts';
import { noFindings } from '../../../src/cluster/state/controller-findings.ts';
import { planRelease } from '../../../src/cluster/state/release.ts';
import {
  noServices,
  type SetAllocations,
  withAllocations,
} from '../../../src/cluster/state/services.ts';
import {
  servicesFromProto,
  servicesToProto,
  setAllocationsFromProto,
  setAllocationsToProto,
} from '../../../src/cluster/state/services-codec.ts';
import { FORMAT_VERSION } from '../../../src/cluster/state/state.ts';
import type { ControllerConfig } from '../../../src/services/controller/protocol.ts';
import { type Reconciled, reconcile } from '../../../src/services/controller/reconcile.ts';
import { type Service, summarizeService } from '../../../src/services/controller/service.ts';
import { planResources } from '../../../src/services/resources/plan.ts';

export interface Options extends V1ServiceSpec {
  readonly annotations?: Record<string, string>;
  readonly namespace?: string;
  readonly labels?: Labels;
  readonly uid?: string;
  readonly port?: number;
}

/** The specs of AddressPools, by name. */
export type Pools = Readonly<Record<string, Record<string, unknown>>>;

const connection: ControllerConfig['connection'] = {
  id: 'c',
  server: '',
  serverName: '',
  caCertificate: '',
  tokenHash: '',
  loadBalancerClass: 'holdfast',
  isDefault: true,
  addsBackends: false,
  apiServers: [],
  nonMemberNodes: [],
};
const fixed = {
  connection,
  token: '',
  servers: [],
  members: [],
  vips: [],
  backends: [],
  excludedIds: [],
  nodeIds: [],
};

export function service(name: string, options: Options = {}): Service {
  const { annotations = {}, namespace = 'default', uid = name, port = 80, ...rest } = options;
  const { labels = {}, ...spec } = rest;
  const object = {
    metadata: { name, uid, namespace, annotations, labels },
    spec: { type: 'LoadBalancer', ports: [{ port }], selector: { app: 'web' }, ...spec },
  };
  return defined(summarizeService(object, connection) ?? undefined, 'a Service');
}

export const low = { addresses: ['10.0.0.1-10.0.0.3'] };
export const high = { addresses: ['10.0.0.11-10.0.0.13'] };

/** Nothing but the replicated state passes from one reconciliation to the next. */
export class World {
  state = noServices;
  /** The AddressPools that are in effect. */
  pools: readonly PoolSpec[] = [];
  specPools: readonly PoolSpec[] = [];
  readonly namespaces = new Map<string, Labels>();
  wallNowMs = 0;
  format = FORMAT_VERSION;
  /** If set, the next controller dies after this many commits, before it writes any status. */
  commitsBeforeCrash: number | undefined;
  unserved: ControllerConfig['unserved'];
  deadNodes: ControllerConfig['deadNodes'];
  last: Reconciled | undefined;
  #ingress = new Map<string, readonly string[]>();

  /** `holdfast pool release`. Returns the Services that lose an address. */
  release(target: string): readonly string[] {
    const pools = [...this.specPools, ...this.pools];
    const { command, services } = planRelease(this.state, pools, target, this.wallNowMs);
    this.#commit(command);
    return services;
  }

  #commit(command: SetAllocations): void {
    assert.ok(commandFormat(command) <= this.format);
    const decoded = setAllocationsFromProto(setAllocationsToProto(command));
    this.state = withAllocations(this.state, decoded);
  }

  /** Reconciles until nothing changes. Returns the last byte of each address, and any problem. */
  settle(wanted: readonly Service[], pools: Pools = { low }): string {
    for (let round = 0; round < 10; round++) {
      const { allocations, formerAddresses: former, findings = noFindings } = this.state;
      this.pools = planResources({
        pools: Object.entries(pools).map(([name, spec]) => ({ name, spec, created: '' })),
        peers: [],
        current: { pools: this.pools, peers: [] },
        taken: { pools: this.specPools, peers: [], vips: [] },
        usedPools: [...allocations.values()].map(({ pool }) => pool),
        secretProblem: () => null,
      }).resources.pools;
      const services = wanted.map((it) => ({
        ...it,
        ingress: this.#ingress.get(it.uid) ?? [],
        wroteIngress: true,
      }));
      const { format, namespaces, wallNowMs, commitsBeforeCrash, unserved } = this;
      const config = {
        ...fixed,
        pools: [...this.specPools, ...this.pools],
        format,
        findings,
        unserved,
        deadNodes: this.deadNodes,
      };
      const observed = { services, nodes: [], slices: [], former, namespaces, wallNowMs };
      this.last = reconcile(config, allocations, observed);
      const { changes, outcomes } = this.last;
      for (const change of changes.slice(0, commitsBeforeCrash)) {
        assert.ok(change.type === 'set-allocations');
        this.#commit(change);
      }
      this.state = servicesFromProto(servicesToProto(this.state));
      this.commitsBeforeCrash = undefined;
      if (commitsBeforeCrash !== undefined) continue;
      const before = this.#ingress;
      this.#ingress = new Map(outcomes.map((it) => [it.service.uid, it.addresses]));
      if (changes.length > 0 || !isDeepStrictEqual(before, this.#ingress)) continue;
      return outcomes
        .map(
          ({ addresses, problem }) =>
            `${addresses[0]?.split('.')[3] ?? ''}${problem?.reason ?? ''}`,
        )
        .join(' ');
    }
    return assert.fail('the controller does not converge');
  }
}
