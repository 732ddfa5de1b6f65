/**
 * No exception of the Service control loop may excuse a total outage. Each exception has a written
 * situation here, in which it applies. In that situation, a Service's client then fails for 115 s,
 * and a rule must fire. An exception without a situation fails its test.
 *
 * No agent runs. The test writes what the agents would decide: the addresses, the holders, the
 * drained members and `status`.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Millis } from '../../src/base/clock.ts';
import type { StatusDocument } from '../../src/cluster/status/document.ts';
import { type Client, Clients } from './loop/clients.ts';
import { exceptions, excusesOf, type Situation } from './loop/exceptions.ts';
import {
  allowedMs,
  lastingAlarms,
  type Rule,
  unserved,
  untruths,
  type Wrong,
} from './loop/rules.ts';
import {
  type Desired,
  type Fault,
  keyOf,
  namespaces,
  type PoolPlan,
  type ServicePlan,
} from './loop/scenario.ts';
import { buildSite } from './loop/site.ts';
import { type ActiveFault, noop, Steps } from './loop/steps.ts';
import { World } from './world.ts';

const TICK_MS: Millis = 1_000;
const OUTAGE_MS: Millis = 115_000;
const [WEB, SHOP] = ['10.0.0.120', '10.0.0.140'];

const pool: PoolPlan = {
  name: 'main',
  subnet: 0,
  first: 120,
  interface: null,
  onQuorumLoss: 'keep',
  isSelective: false,
};
const web: ServicePlan = {
  name: 'web',
  namespace: 'red',
  policy: 'Local',
  pods: ['n2', 'n3'],
  address: null,
  pool: 'main',
};
/** Another Service, in a pool of its own, that no situation touches. */
const shop: ServicePlan = { ...web, name: 'shop', pods: ['n4'], pool: 'other' };

function desiredWith(service: Partial<ServicePlan> = {}, own: Partial<PoolPlan> = {}): Desired {
  return {
    pools: [
      { ...pool, ...own },
      { ...pool, name: 'other', first: 140 },
    ],
    services: [{ ...web, ...service }, shop],
    labeled: namespaces,
    vips: [],
  };
}

/** A cluster of the voter n1 and the speakers n2 to n4. At first, n2 holds the VIP of `web`. */
class Written {
  readonly situation: Situation;
  readonly holders = new Map([
    [WEB, ['n2']],
    [SHOP, ['n4']],
  ]);
  readonly drained = new Set<string>();
  /** The VIPs whose holder drops every connection. */
  readonly dropped = new Set<string>();
  /** What n1 says. */
  status = statusOf('healthy');
  #clients: readonly Client[] = [];

  constructor(desired: Desired) {
    const hosts = ['n1', 'n2', 'n3', 'n4'].map((name) => {
      const role = name === 'n1' ? 'voter' : 'speaker';
      return { name, role, isNode: true, hasSecondLink: name === 'n4' } as const;
    });
    const rest = { marksDeadPods: false, lagMs: 5, steps: [], quietMs: 0, takenVip: undefined };
    const site = buildSite(new World(1), { hosts, desired, ...rest });
    const { machines, network, kubernetes } = site;
    const steps = new Steps(site, desired);
    this.situation = { ...site, steps, clients: new Clients(site, steps) };
    steps.isDrained = (name) => this.drained.has(name);
    network.holdersOf = (address) =>
      machines.filter(({ name }) => this.holders.get(address)?.includes(name));
    const endpointsOf = kubernetes.endpointsOf.bind(kubernetes);
    kubernetes.endpointsOf = (service, node) =>
      this.dropped.has(kubernetes.addressOf(keyOf(service.plan)) ?? '')
        ? []
        : endpointsOf(service, node);
  }

  /** Both Services are served for 15 s. */
  static async of(desired: Desired): Promise<Written> {
    const it = new Written(desired);
    await it.commit(desired);
    it.allocate(keyOf(web), WEB);
    it.allocate(keyOf(shop), SHOP);
    await it.pass(15_000);
    return it;
  }

  async commit(desired: Desired): Promise<void> {
    await this.situation.steps.operate({ kind: 'commit', title: '', desired });
    await this.pass(TICK_MS);
  }

  allocate(key: string, ip: string): void {
    const status = { loadBalancer: { ingress: [{ ip }] } };
    this.situation.kubernetes.api.apply('services', key, { status });
  }

  begin(kind: Fault['kind'], target: string): ActiveFault {
    return this.situation.steps.begin({ kind, target, lastsSteps: 0 }) ?? assert.fail(kind);
  }

  async pass(ms: Millis): Promise<void> {
    const { world, kubernetes, clients } = this.situation;
    for (let left = ms; left > 0; left -= TICK_MS) {
      await world.run(world.now + TICK_MS, noop);
      kubernetes.tick();
      this.#clients = clients.observe();
    }
  }

  /** What the rules find now, before exceptions. */
  get wrongs(): Wrong[] {
    const [status, clients] = [this.status, this.#clients];
    const ofStatus = [...untruths(status, clients), ...lastingAlarms(status, clients)];
    return [...clients.flatMap(unserved), ...ofStatus];
  }

  /** The rules that fire for a Service, if nothing changes for 115 s. */
  async rulesBrokenFor(name: string): Promise<Rule[]> {
    const broken = new Set<Rule>();
    let lasting = new Map<Rule, Millis>();
    for (let left = OUTAGE_MS; left > 0; left -= TICK_MS) {
      await this.pass(TICK_MS);
      const open = this.wrongs.filter(
        (it) => it.client?.service?.name === name && excusesOf(it, this.situation).length === 0,
      );
      const before = lasting;
      lasting = new Map(open.map(({ rule }) => [rule, (before.get(rule) ?? 0) + TICK_MS]));
      for (const wrong of open) {
        const forMs = lasting.get(wrong.rule) ?? 0;
        if (forMs > allowedMs({ ...wrong, forMs })) broken.add(wrong.rule);
      }
    }
    return [...broken].sort();
  }
}

/** @param state of the VIP of `web`, which `message` is about */
function statusOf(verdict: string, code = '', message = '', state = 'held'): StatusDocument {
  const findings = code === '' ? [] : [{ code, subject: '', message }];
  const services = { vips: [{ address: WEB, state }] };
  const fields = { verdict, findings, warnings: [message], services, self: { name: 'n1' } };
  return fields as unknown as StatusDocument;
}

const alarm = (state: string): StatusDocument =>
  statusOf('degraded', `service-${state}`, WEB, state);

type Outage = 'no holder' | 'the holder drops all';

interface Case {
  readonly desired?: Desired;
  /** Brings about the situation in which the exception applies. */
  readonly enter: (it: Written) => unknown;
  /** No load balancer could serve `web` there, so the outage is that of the other Service. */
  readonly isUnservable?: true;
  /**
   * The outage that the exception is about, and that MetalLB would have too. Only `served` may let
   * it pass: a `status` that hides it must still break the rule `verdict`.
   */
  readonly admits?: Outage;
}

const loseHolder = (it: Written): unknown => it.holders.delete(WEB);

function killWithOnlyDrainedLeft(it: Written): void {
  it.drained.add('n3');
  it.begin('power', 'n2');
  loseHolder(it);
}

/** By the name of the exception. */
const cases: Readonly<Record<string, Case>> = {
  'A Service waits for the address of a deleted Service of another namespace': {
    enter: (it) => {
      loseHolder(it);
      return it.commit(desiredWith({ namespace: 'blue', address: WEB }));
    },
  },
  'The Service probe cannot compare a holder that does not forward with another node': {
    enter: (it) => [it.drained.add('n3'), it.begin('no-forwarding', 'n2')],
    admits: 'the holder drops all',
  },
  'A holder that the Service probe cannot compare causes at most a warning': {
    enter: (it) => {
      it.begin('probe-policy', '');
      it.begin('no-forwarding', 'n2');
      it.status = statusOf('healthy', 'service-silent', WEB);
    },
    admits: 'the holder drops all',
  },
  "Without a quorum, kube-proxy sends a share of the connections to a dead node's pod": {
    desired: desiredWith({ policy: 'Cluster', pods: ['n1', 'n3'] }),
    enter: (it) => it.begin('power', 'n1'),
  },
  'A drained member does not stand in for a member that has a fault': {
    enter: killWithOnlyDrainedLeft,
    admits: 'no holder',
  },
  'A device blocks the failover of a Service VIP that no agent has seen served': {
    enter: (it) => [it.begin('stray-device', WEB), it.begin('power', 'n2'), loseHolder(it)],
    admits: 'no holder',
  },
  'A retained address that no member can hold is kept while its link may only be away': {
    enter: (it) => it.allocate(keyOf(web), '10.0.1.120'),
    admits: 'no holder',
  },
  'A Service without a ready endpoint does not change the verdict': {
    desired: desiredWith({ pods: ['n2'] }),
    enter: (it) => [it.begin('power', 'n2'), loseHolder(it), it.pass(45_000)].at(-1),
    isUnservable: true,
  },
  "A pool names an interface, and no router sends the pool's range there": {
    desired: desiredWith({}, { subnet: 9, interface: 'eth0' }),
    enter: (it) => it.allocate(keyOf(web), '10.0.9.120'),
    isUnservable: true,
  },
  "A member that cannot reach a holder's agent calls its VIP unserved": {
    enter: (it) => {
      it.begin('filtered-ports', 'n2');
      it.status = alarm('no-holder');
    },
  },
  "A new Service gets an address for which a stopped agent's kernel still answers": {
    enter: async (it) => {
      it.begin('killed-agent', 'n2');
      await it.commit(desiredWith({ namespace: 'blue' }));
      it.allocate('blue/web', WEB);
      it.status = alarm('no-holder');
    },
  },
  'A holder that has failed the probe stays blamed while no other member can probe it': {
    enter: (it) => {
      for (const host of ['n1', 'n3', 'n4']) it.begin('killed-agent', host);
      it.status = alarm('not-forwarded');
    },
  },
  'An address conflict, or a node that was down, is still reported for a minute': {
    enter: (it) => {
      it.begin('stray-device', WEB).heal();
      it.status = statusOf('degraded', 'service-vip-conflict', `${WEB} is also in use by a device`);
    },
  },
};

for (const exception of exceptions) {
  test(`a total outage breaks a rule, although: ${exception.name}`, async () => {
    const given = cases[exception.name];
    assert.ok(given !== undefined, 'add the situation of this exception to `cases` in this file');
    for (const outage of ['no holder', 'the holder drops all'] as const) {
      const it = await Written.of(given.desired ?? desiredWith());
      await given.enter(it);
      await it.pass(TICK_MS);
      const excuses = it.wrongs.flatMap((wrong) => excusesOf(wrong, it.situation));
      assert.ok(excuses.includes(exception), 'the exception does not apply in its situation');

      const name: string = given.isUnservable ? 'shop' : 'web';
      const { kubernetes, steps } = it.situation;
      const key = steps.desired.services.filter((each) => each.name === name).map(keyOf)[0] ?? '';
      // A Service that still waits for its address has the outage at the address that it requests.
      const address = kubernetes.addressOf(key) ?? WEB;
      it.dropped.add(address);
      it.holders.set(address, outage === 'no holder' ? [] : (it.holders.get(address) ?? ['n3']));
      it.status = statusOf('healthy');
      const expected: Rule[] = outage === given.admits ? ['verdict'] : ['served', 'verdict'];
      assert.deepEqual(await it.rulesBrokenFor(name), expected, outage);
    }
  });
}

test('each situation belongs to an exception', () => {
  assert.deepEqual(Object.keys(cases).sort(), exceptions.map(({ name }) => name).sort());
});

/** Whether the rule `served` fires if the VIP of `web` has no holder after `enter`. */
async function mustBeServed(enter: Case['enter'], desired = desiredWith()): Promise<boolean> {
  const it = await Written.of(desired);
  await enter(it);
  loseHolder(it);
  return (await it.rulesBrokenFor('web')).includes('served');
}

test('a drained member is excused only from standing in for a silent member', async () => {
  const afterDrainOf =
    (drained: readonly string[], kind: Fault['kind'], host: string) => (it: Written) => {
      for (const name of drained) it.drained.add(name);
      it.begin(kind, host);
    };
  assert.ok(!(await mustBeServed(afterDrainOf(['n3'], 'power', 'n2'))));
  assert.ok(await mustBeServed(afterDrainOf(['n2'], 'power', 'n3')), 'it held the VIP');
  assert.ok(await mustBeServed(afterDrainOf(['n3'], 'no-forwarding', 'n2')), 'n2 can hold it');
  assert.ok(await mustBeServed(afterDrainOf(['n2', 'n3'], 'power', 'n4')), 'n4 has no pod');
});

test('without a quorum, a VIP of a `keep` pool must stay up and fail over', async () => {
  const without =
    (...hosts: string[]) =>
    (it: Written) => {
      for (const host of hosts) it.begin('power', host);
    };
  assert.ok(await mustBeServed(without('n1')));
  assert.ok(await mustBeServed(without('n1', 'n2')));
  assert.ok(await mustBeServed(without('n1', 'n3', 'n4')), 'its holder is left alone');
  assert.ok(!(await mustBeServed(without('n1', 'n2', 'n4'))), 'n3 hears no other host');
  assert.ok(!(await mustBeServed(without('n1', 'n2', 'n3'))), 'no pod is left');
  assert.ok(!(await mustBeServed(without('n1'), desiredWith({}, { onQuorumLoss: 'release' }))));
  const edited = (it: Written): Promise<void> => {
    it.begin('power', 'n1');
    return it.commit(desiredWith({ pods: ['n3'] }));
  };
  assert.ok(!(await mustBeServed(edited)), 'an edit waits for the quorum');
});
